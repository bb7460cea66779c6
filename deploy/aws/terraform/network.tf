# A new VPC. Everything runs in its private subnets. The public subnets have only the NAT gateways:
# one in each zone, so that the other zones can start tasks when a zone fails.

locals {
  creates_vpc = var.existing_vpc == null
  new_zones   = local.creates_vpc ? { for index, zone in var.zones : zone => index } : {}
  vpc_id      = local.creates_vpc ? aws_vpc.this[0].id : var.existing_vpc.id
  subnet_ids  = [for zone in var.zones : local.creates_vpc ? aws_subnet.private[zone].id : var.existing_vpc.subnet_ids[zone]]
}

resource "aws_vpc" "this" {
  count                = local.creates_vpc ? 1 : 0
  cidr_block           = var.vpc_cidr
  enable_dns_hostnames = true
  tags                 = { Name = var.name }
}

resource "aws_subnet" "private" {
  for_each          = local.new_zones
  vpc_id            = local.vpc_id
  availability_zone = each.key
  cidr_block        = cidrsubnet(var.vpc_cidr, 3, each.value)
  tags              = { Name = "${var.name}-private-${each.key}" }
}

resource "aws_subnet" "public" {
  for_each          = local.new_zones
  vpc_id            = local.vpc_id
  availability_zone = each.key
  cidr_block        = cidrsubnet(var.vpc_cidr, 3, each.value + 3)
  tags              = { Name = "${var.name}-public-${each.key}" }
}

resource "aws_internet_gateway" "this" {
  count  = local.creates_vpc ? 1 : 0
  vpc_id = local.vpc_id
}

resource "aws_route_table" "public" {
  count  = local.creates_vpc ? 1 : 0
  vpc_id = local.vpc_id
}

resource "aws_route" "public" {
  count                  = local.creates_vpc ? 1 : 0
  route_table_id         = aws_route_table.public[0].id
  destination_cidr_block = "0.0.0.0/0"
  gateway_id             = aws_internet_gateway.this[0].id
}

resource "aws_route_table_association" "public" {
  for_each       = local.new_zones
  subnet_id      = aws_subnet.public[each.key].id
  route_table_id = aws_route_table.public[0].id
}

resource "aws_eip" "nat" {
  for_each = local.new_zones
  domain   = "vpc"
}

resource "aws_nat_gateway" "this" {
  for_each      = local.new_zones
  subnet_id     = aws_subnet.public[each.key].id
  allocation_id = aws_eip.nat[each.key].id
  depends_on    = [aws_route.public, aws_route_table_association.public]
}

resource "aws_route_table" "private" {
  for_each = local.new_zones
  vpc_id   = local.vpc_id
}

resource "aws_route" "private" {
  for_each               = local.new_zones
  route_table_id         = aws_route_table.private[each.key].id
  destination_cidr_block = "0.0.0.0/0"
  nat_gateway_id         = aws_nat_gateway.this[each.key].id
}

resource "aws_route_table_association" "private" {
  for_each       = local.new_zones
  subnet_id      = aws_subnet.private[each.key].id
  route_table_id = aws_route_table.private[each.key].id
}
