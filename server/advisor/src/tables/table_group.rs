//! The group of a table, such as `users:{id}` with `SELECT * FROM public.users WHERE id = $1`.

use forebay_origin::internals::Spelling;
use forebay_origin::{
    Diagnostic, GroupConfig, GroupKind, Invalidation, KeyPattern, KeyTypes, PatternError, Shape, TableName,
};
use serde::{Deserialize, Serialize};

use super::relation::{Column, OWN_GROUP, Relation};
use super::{PLACE, UNFOLLOWED_TTL};

/// Types whose values never contain a `:`. A key pattern ends in `{id}` for these types. It ends in
/// `{id*}`, which also matches colons, for all others.
const TYPES_WITHOUT_COLONS: [&str; 12] =
    ["int2", "int4", "int8", "float4", "float8", "numeric", "bool", "uuid", "date", "int", "integer", "bigint"];

/// Types that can be compared with a capture (the part of a key that `{id}` matches) without a
/// cast. Enums need no cast either. For any other type, the query casts the capture.
const COMPARABLE_TYPES: [&str; 16] = [
    "int2",
    "int4",
    "int8",
    "float4",
    "float8",
    "numeric",
    "bool",
    "uuid",
    "text",
    "varchar",
    "bpchar",
    "name",
    "bytea",
    "date",
    "timestamp",
    "timestamptz",
];

/// A table with the group that serves it.
#[derive(Debug, Clone)]
pub(super) struct TableGroup {
    pub(super) relation: Relation,
    pub(super) group: GroupConfig,
    /// True if its policies depend on something whose changes no feed reports.
    pub(super) has_blind_spots: bool,
}

/// A table that `--tables` selects, but does not serve. Reads of its rows fail, because nil would
/// say that they do not exist.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WithheldTable {
    /// The name with which its keys begin.
    pub name: String,
    /// The pattern of its keys.
    pub key: String,
    pub key_types: KeyTypes,
    /// The reason, and a remedy.
    pub reason: String,
}

impl WithheldTable {
    pub fn new(group: &GroupConfig, reason: String) -> WithheldTable {
        let (name, key_types) = (group.name.clone(), group.key_types.clone().unwrap_or_default());
        WithheldTable { name, key: group.key.to_string(), key_types, reason }
    }

    /// `None` if no key can name a row of the table.
    pub(super) fn of(relation: &Relation, Diagnostic { problem, hint, .. }: &Diagnostic) -> Option<WithheldTable> {
        let group = group(relation, &[]).ok().filter(|_| !relation.key().is_empty())?;
        Some(WithheldTable::new(&group, format!("{problem}; {hint}")))
    }
}

/// The groups of tables. `own` has the groups that the user has configured. A table gets no group
/// if one of these has the same name or the same keys, or if no key can begin with the table's
/// name. The reason is then added to `passed_over`.
pub(super) fn groups_of(
    tables: Vec<Relation>,
    own: &[GroupConfig],
    passed_over: &mut Vec<Diagnostic>,
) -> Vec<TableGroup> {
    let mut groups = Vec::with_capacity(tables.len());
    for relation in tables {
        match group(&relation, own) {
            Ok(group) => groups.push(TableGroup { relation, group, has_blind_spots: false }),
            Err(obstacle) => passed_over.push(obstacle),
        }
    }
    groups
}

fn group(relation: &Relation, own: &[GroupConfig]) -> Result<GroupConfig, Diagnostic> {
    let table = relation.table_name();
    let name = name(relation);
    let refuse = |what: String, hint: &str| Diagnostic::unplaced(PLACE, format!("`{table}` {what}"), hint);
    let unusable = |error: PatternError| refuse(format!("has a name that no key can begin with: {error}"), OWN_GROUP);
    // This pattern has no `*`. So a user's group with the keys `pages:{url}` replaces the table's
    // group `pages:{url*}`, although only the latter matches URLs that contain a `:`.
    let plain = KeyPattern::parse(&key(&name, &relation.key(), false)).map_err(unusable)?;
    if let Some(winner) = own.iter().find(|group| group.name == name || group.key.covers(&plain)) {
        return Err(refuse(format!("is left to your group \"{}\" with the keys `{}`", winner.name, winner.key), ""));
    }
    let key = KeyPattern::parse(&key(&name, &relation.key(), true)).map_err(unusable)?;
    let mut group = GroupConfig::new(name, key, load(relation, &relation.key(), false), Shape::Json);
    group.qualified_load = Some(load(relation, &relation.key(), true)).filter(|load| *load != group.load);
    let heirs = relation.heirs.iter().cloned().map(|(schema, name)| TableName { schema: Some(schema), name });
    let tables = [table].into_iter().chain(heirs);
    group.invalidated_by = tables.map(|table| Invalidation { table, ..rule(relation) }).collect();
    (group.kind, group.is_secured) = (GroupKind::Table, relation.is_secured);
    group.key_types = Some(KeyTypes::of(relation.key().iter().map(|column| column.type_name.as_str())));
    Ok(group)
}

/// A column such as a time has several spellings. So the other columns name the keys, if there are any.
fn rule(relation: &Relation) -> Invalidation {
    let key = relation.key();
    let is_exact = |column: &&Column| Spelling::of(&column.type_name, column.is_enum).is_exact();
    let has_exact = key.iter().any(is_exact);
    let is_open = |index: &usize| has_exact && !is_exact(&key[*index]);
    let columns = (0..key.len()).filter(|index| !is_open(index)).map(|index| key[index].name.clone());
    Invalidation {
        open: (0..key.len()).filter(is_open).collect(),
        ..Invalidation::of(relation.table_name(), columns.collect())
    }
}

/// The table's group for a groups file, and a group for each of its unique and foreign keys.
pub(super) fn suggested(TableGroup { relation, group, has_blind_spots }: &TableGroup) -> Vec<GroupConfig> {
    let mut own = group.clone();
    // Only SQLite ignores the case of names. Its derived rules are coarser than the list.
    if group.change_feed().is_some() && !relation.ignores_case && (group.is_auto || !group.is_secured) {
        (own.is_auto, own.invalidated_by) = (true, Vec::new());
        own.ttl = has_blind_spots.then_some(UNFOLLOWED_TTL);
    }
    let mut groups = vec![own];
    for (is_unique, names) in &relation.other_keys {
        let other = by_other_key(relation, &groups[0], *is_unique, names);
        groups.extend(other.filter(|other| groups.iter().all(|known| known.name != other.name)));
    }
    groups
}

/// `None` if the columns cannot be a key, or are the primary key.
fn by_other_key(relation: &Relation, own: &GroupConfig, is_unique: bool, names: &[String]) -> Option<GroupConfig> {
    let is_fit = |column: &&Column| !column.is_left_out && !column.always_has_colons();
    let column = |name: &String| relation.columns.iter().find(|column| column.name == *name).filter(is_fit);
    let (columns, primary) = (names.iter().map(column).collect::<Option<Vec<&Column>>>()?, relation.key());
    if primary.iter().all(|column| names.contains(&column.name)) {
        return None;
    }
    let name = format!("{}_by_{}", own.name, names.join("_"));
    let (key, mut load) = (KeyPattern::parse(&key(&name, &columns, true)).ok()?, load(relation, &columns, false));
    if !is_unique {
        load += &format!(" ORDER BY {}", primary.iter().map(|column| &*column.sql_name).collect::<Vec<_>>().join(", "));
    }
    let as_ = if is_unique { Shape::Json } else { Shape::JsonArray };
    let invalidated_by =
        own.invalidated_by.iter().map(|rule| Invalidation::of(rule.table.clone(), names.to_vec())).collect();
    Some(GroupConfig { name, key, load, as_, invalidated_by, key_types: None, qualified_load: None, ..own.clone() })
}

/// The name of the group. Its keys begin with this name.
fn name(relation: &Relation) -> String {
    if relation.is_in_first_schema() { relation.name.clone() } else { format!("{}.{}", relation.schema, relation.name) }
}

/// The pattern of the table's keys. If `takes_colons` is true and values of the last column can
/// contain a `:`, the pattern ends in `{column*}`, which matches the rest of the key.
fn key(name: &str, columns: &[&Column], takes_colons: bool) -> String {
    // Captures have names of letters, digits and `_`.
    let is_plain = |column: &&Column| {
        let capture = KeyPattern::parse(&format!("{{{}}}", column.name));
        capture.is_ok_and(|capture| capture.names().eq([column.name.as_str()]))
    };
    let are_plain = columns.iter().all(is_plain);
    let mut key = name.replace('{', "{{").replace('}', "}}");
    for (column, place) in columns.iter().zip(1..) {
        let name = if are_plain { column.name.clone() } else { format!("key{place}") };
        let is_last = place == columns.len();
        let rest = if takes_colons && is_last && column.may_have_colons() { "*" } else { "" };
        key.push_str(&format!(":{{{name}{rest}}}"));
    }
    key
}

/// The query for the rows with the captures in these columns.
fn load(relation: &Relation, key: &[&Column], is_qualified: bool) -> String {
    let conditions = key.iter().zip(1..).map(|(column, number)| {
        let cast = if column.is_comparable() { String::new() } else { format!("::text::{}", column.sql_type) };
        let schema = column.operator_schema.as_ref().filter(|_| is_qualified);
        let equals = schema.map_or("=".to_owned(), |schema| format!("OPERATOR({schema}.=)"));
        format!("{} {equals} ${number}{cast}", column.sql_name)
    });
    let conditions: Vec<String> = conditions.collect();
    format!("SELECT {} FROM {} WHERE {}", columns(relation), relation.sql_name, conditions.join(" AND "))
}

/// The selected columns: `*`, unless some are left out, or SQLite has to encode binary ones for JSON.
fn columns(relation: &Relation) -> String {
    if !relation.may_hide_columns && !relation.columns.iter().any(|column| column.is_left_out || column.is_blob()) {
        return "*".to_owned();
    }
    let columns = relation.columns.iter().filter(|column| !column.is_left_out).map(|column| {
        let name = &column.sql_name;
        if column.is_blob() {
            format!("CASE WHEN {name} IS NOT NULL THEN hex({name}) END AS {name}")
        } else {
            name.clone()
        }
    });
    columns.collect::<Vec<_>>().join(", ")
}

impl Column {
    fn may_have_colons(&self) -> bool {
        !TYPES_WITHOUT_COLONS.contains(&self.type_name.to_lowercase().as_str())
    }

    /// True if the capture needs no cast. SQLite's parameters have no types, so they need none.
    fn is_comparable(&self) -> bool {
        self.sql_type.is_empty() || self.is_enum || COMPARABLE_TYPES.contains(&self.type_name.as_str())
    }

    fn is_blob(&self) -> bool {
        self.type_name.eq_ignore_ascii_case("blob")
    }
}

#[cfg(test)]
mod tests {
    use super::super::relation::tests::{column, relation};
    use super::*;
    use forebay_origin::parse_groups;

    fn made(relation: &Relation) -> GroupConfig {
        group(relation, &[]).unwrap_or_else(|diagnostic| panic!("{diagnostic}"))
    }

    #[test]
    fn keys_contain_the_primary_key() {
        let group = made(&relation("users", &["id"]));
        assert_eq!((group.name.as_str(), group.key.to_string().as_str()), ("users", "users:{id}"));
        assert_eq!(group.load, "SELECT * FROM public.users WHERE id = $1");
        assert_eq!(group.invalidated_by[0].to_string(), "public.users(id)");
        let group = made(&relation("stock", &["shop", "id"]));
        assert_eq!(group.key.to_string(), "stock:{shop}:{id}");
        assert_eq!(group.load, "SELECT * FROM public.stock WHERE shop = $1 AND id = $2");
    }

    #[test]
    fn keys_of_a_table_in_another_schema_begin_with_the_schema() {
        let group = made(&Relation { path_place: Some(2), ..relation("users", &["id"]) });
        assert_eq!((group.name.as_str(), group.key.to_string().as_str()), ("public.users", "public.users:{id}"));
    }

    #[test]
    fn a_text_at_the_end_of_a_key_may_have_colons() {
        let mut pages = relation("pages", &["site", "url"]);
        (pages.columns[0].type_name, pages.columns[1].type_name) = ("text".into(), "text".into());
        assert_eq!(made(&pages).key.to_string(), "pages:{site}:{url*}");
    }

    #[test]
    fn names_may_contain_blanks_and_braces() {
        let mut odd = relation("Order {items}", &["Line no", "Line-no"]);
        odd.columns[0].sql_name = "\"Line no\"".into();
        let group = made(&odd);
        assert_eq!(group.key.to_string(), "Order {{items}}:{key1}:{key2}");
        assert!(group.key.matches(b"Order {items}:1:2").is_some());
        assert!(group.load.contains("\"Line no\" = $1"), "{}", group.load);
        let read = parse_groups(&group.to_toml(), "").expect("a groups file");
        assert_eq!(read[0].to_toml(), group.to_toml());
    }

    #[test]
    fn columns_are_cast_if_their_type_needs_it() {
        let mut hosts = relation("hosts", &["address"]);
        (hosts.columns[0].type_name, hosts.columns[0].sql_type) = ("inet".into(), "inet".into());
        hosts.columns.push(Column { is_left_out: true, ..column("password", "text") });
        let load = "SELECT address, name FROM public.hosts WHERE address = $1::text::inet";
        assert_eq!(made(&hosts).load, load);
    }

    #[test]
    fn a_table_gets_no_group_if_a_group_of_the_user_has_its_name_or_keys() {
        let own = "[[group]]\nname = 'users'\nkey = 'user:{id}'\nload = 'SELECT $1'\nas = 'string'\n\
                   [[group]]\nname = 'product'\nkey = 'products:{sku}'\nload = 'SELECT $1'\nas = 'string'\n";
        let own = parse_groups(own, "").expect("groups");
        let mut products = relation("products", &["id"]);
        products.columns[0].type_name = "text".into();
        let tables = vec![relation("users", &["id"]), products, relation("orders", &["id"])];
        let mut passed_over = Vec::new();
        let groups = groups_of(tables, &own, &mut passed_over);
        assert_eq!(groups.iter().map(|table| table.group.name.as_str()).collect::<Vec<_>>(), ["orders"]);
        let problems: Vec<&str> = passed_over.iter().map(|diagnostic| diagnostic.problem.as_str()).collect();
        assert_eq!(
            problems,
            [
                "`public.users` is left to your group \"users\" with the keys `user:{id}`",
                "`public.products` is left to your group \"product\" with the keys `products:{sku}`",
            ]
        );
    }
}
