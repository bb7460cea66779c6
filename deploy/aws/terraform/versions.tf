# There is no provider block, so that this directory works both as a root module and as a module.
# As a root module, it takes the region from AWS_REGION.

terraform {
  # Write-only arguments, which keep passwords out of the state, need 1.11.
  required_version = ">= 1.11"

  required_providers {
    aws    = { source = "hashicorp/aws", version = "~> 6.46" }
    random = { source = "hashicorp/random", version = "~> 3.7" }
  }
}
