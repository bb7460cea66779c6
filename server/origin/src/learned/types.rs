//! The built-in types that a client can give its parameters. Their oids are the same on all servers.

/// Each type's oid, the oid of its arrays, and its name in `pg_catalog`.
const TYPES: [(u32, u32, &str); 29] = [
    (16, 1000, "bool"),
    (17, 1001, "bytea"),
    (20, 1016, "int8"),
    (21, 1005, "int2"),
    (23, 1007, "int4"),
    (25, 1009, "text"),
    (114, 199, "json"),
    (650, 651, "cidr"),
    (700, 1021, "float4"),
    (701, 1022, "float8"),
    (829, 1040, "macaddr"),
    (869, 1041, "inet"),
    (1042, 1014, "bpchar"),
    (1043, 1015, "varchar"),
    (1082, 1182, "date"),
    (1083, 1183, "time"),
    (1114, 1115, "timestamp"),
    (1184, 1185, "timestamptz"),
    (1186, 1187, "interval"),
    (1266, 1270, "timetz"),
    (1700, 1231, "numeric"),
    (2950, 2951, "uuid"),
    (3802, 3807, "jsonb"),
    (3904, 3905, "int4range"),
    (3906, 3907, "numrange"),
    (3908, 3909, "tsrange"),
    (3910, 3911, "tstzrange"),
    (3912, 3913, "daterange"),
    (3926, 3927, "int8range"),
];

/// The oid of the type `unknown`. Like 0, it lets Postgres infer the type.
const UNKNOWN: u32 = 705;

/// The types of the `IN` lists that become arrays. `IN` converts its values to the type of the
/// column, and `= ANY` does not. So `4.1` would miss a `real`.
const FOLDED: &str = "int2 int4 int8 smallint int integer bigint text varchar uuid bool boolean bytea date";

/// The type that a client has given a parameter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum GivenType {
    Inferred,
    Scalar(&'static str),
    Array(&'static str),
}

impl GivenType {
    pub(super) fn of(oid: u32) -> Option<GivenType> {
        match TYPES.iter().find(|(scalar, array, _)| oid == *scalar || oid == *array) {
            Some((scalar, _, name)) if oid == *scalar => Some(GivenType::Scalar(name)),
            Some((.., name)) => Some(GivenType::Array(name)),
            None => [0, UNKNOWN].contains(&oid).then_some(GivenType::Inferred),
        }
    }

    /// The type of an array with these values. Drivers choose an integer's type by its size, so
    /// integers may differ.
    pub(super) fn of_list(elements: &[GivenType]) -> Option<GivenType> {
        let are_among =
            |names: &[&'static str]| elements.iter().all(|it| names.iter().any(|name| *it == Self::Scalar(name)));
        match *elements.first()? {
            _ if are_among(&["int2", "int4"]) => Some(GivenType::Array("int4")),
            _ if are_among(&["int2", "int4", "int8"]) => Some(GivenType::Array("int8")),
            GivenType::Scalar(name) if is_folded(name) && are_among(&[name]) => Some(GivenType::Array(name)),
            _ => elements.iter().all(|it| *it == GivenType::Inferred).then_some(GivenType::Inferred),
        }
    }

    /// The placeholder with this number and type.
    pub(super) fn placeholder(self, number: usize) -> String {
        match self {
            GivenType::Inferred => format!("${number}"),
            GivenType::Scalar(name) => format!("(${number}::{name})"),
            GivenType::Array(name) => format!("(${number}::{name}[])"),
        }
    }
}

pub(super) fn is_folded(name: &str) -> bool {
    FOLDED.split(' ').any(|known| known.eq_ignore_ascii_case(name))
}

/// True if a learned query can have a parameter of this type.
pub fn is_common_type(oid: u32) -> bool {
    GivenType::of(oid).is_some()
}

/// The type of the elements, for the arrays of a common type.
pub fn element_type(oid: u32) -> Option<u32> {
    TYPES.iter().find(|(_, array, _)| *array == oid).map(|(scalar, ..)| *scalar)
}
