//! Checks that the role of each query from the Postgres port could run that query itself.
//!
//! **Invariant.** *A feed covers a query with a [`Profile`] only if its last catalog snapshot has
//! found all [needed privileges](Need), and the same search path for the role as for Forebay's
//! login.* The [watch](super::watch) causes a catalog snapshot after each change of these facts.

use std::collections::{BTreeMap, BTreeSet};

use forebay_origin::{GroupConfig, Profile};
use sqlx::postgres::PgConnection;

use super::derived::{Deriver, Need};

/// The existing schemas of the search paths, for the roles `$1` and the names `$2`: their numbers
/// in these arrays, their oids, and whether the role and Forebay's login may use them.
const SCHEMAS: &str = "
    SELECT n, s.oid::int8, has_schema_privilege(r.oid, s.oid, 'USAGE') IS TRUE, has_schema_privilege(to_regrole(quote_ident(
        coalesce(nullif(current_setting('forebay.role_of_queries', true), ''), nullif(current_setting('forebay.role_of_loads', true), ''),
            current_user::text))), s.oid, 'USAGE') IS TRUE
    FROM unnest($1::text[], $2::text[]) WITH ORDINALITY asked(role, name, n)
    JOIN pg_catalog.pg_namespace s ON s.nspname = asked.name::name LEFT JOIN pg_catalog.pg_roles r ON r.rolname = asked.role::name";

/// The numbers of the [`Asked`] privileges that are missing, each with the reason in words.
const MISSING: &str = "
    SELECT n, CASE WHEN r.oid IS NULL THEN format('there is no role %I', asked.role)
        ELSE format('the role %s may not %s', coalesce(owner::oid, r.oid)::regrole, CASE kind WHEN 'read' THEN 'read ' || object::oid::regclass
            WHEN 'call' THEN 'call ' || object::oid::regproc ELSE format('use the schema %I', schema) END) END
    FROM unnest($1::text[], $2::text[], $3::int8[], $4::int4[], $5::int8[], $6::text[])
        WITH ORDINALITY asked(role, kind, object, attribute, owner, schema, n)
    LEFT JOIN pg_catalog.pg_roles r ON r.rolname = asked.role::name
    WHERE r.oid IS NULL OR CASE
        WHEN kind = 'use' THEN NOT EXISTS (SELECT FROM pg_catalog.pg_namespace s
            WHERE nspname = schema::name AND NOT has_schema_privilege(r.oid, s.oid, 'USAGE'))
        WHEN kind = 'be' THEN true
        WHEN kind = 'call' THEN has_function_privilege(r.oid, object::oid, 'EXECUTE')
        WHEN attribute IS NULL THEN has_any_column_privilege(coalesce(owner::oid, r.oid), object::oid, 'SELECT')
        ELSE has_column_privilege(coalesce(owner::oid, r.oid), object::oid, attribute::int2, 'SELECT') END IS NOT TRUE";

/// The findings about one query with a profile.
#[derive(Debug, Clone, Default)]
pub(crate) struct CheckedProfile {
    pub(crate) role: String,
    /// The schemas of the search path that exist and that the role may use, with their oids.
    pub(crate) path: Vec<(String, i64)>,
    pub(crate) needs: BTreeSet<Need>,
    /// The reason why the query must not be cached.
    pub(crate) refusal: Option<String>,
}

/// The parameters of [`MISSING`].
#[derive(Default)]
struct Asked<'a> {
    roles: Vec<&'a str>,
    kinds: Vec<&'static str>,
    objects: Vec<Option<i64>>,
    columns: Vec<Option<i32>>,
    owners: Vec<Option<i64>>,
    schemas: Vec<Option<&'a str>>,
}

/// Returns a finding for each group that has a profile.
pub(crate) async fn check(
    connection: &mut PgConnection,
    groups: &[&GroupConfig],
    deriver: &Deriver,
) -> Result<Vec<Option<CheckedProfile>>, sqlx::Error> {
    let profiled = || groups.iter().filter_map(|group| Some((*group, group.profile.as_deref()?)));
    let of_path = |(_, profile)| schemas_of(profile).into_iter().map(move |name| (&*profile.role, name));
    let schemas = schemas(connection, profiled().flat_map(of_path).collect()).await?;
    let needs = profiled().flat_map(|(group, profile)| deriver.needs(group).map(|need| (&*profile.role, need)));
    let missing = missing(connection, needs.collect()).await?;
    let check = |group: &&GroupConfig| {
        let profile = group.profile.as_deref()?;
        let role = &*profile.role;
        let mut checked = CheckedProfile {
            role: role.to_owned(),
            path: Vec::new(),
            needs: deriver.needs(group).cloned().collect(),
            refusal: deriver.needs(group).find_map(|need| missing.get(&(role, need)).cloned()),
        };
        for name in schemas_of(profile) {
            let Some(&(oid, of_role, of_login)) = schemas.get(&(role, name.clone())) else { continue };
            if of_role != of_login {
                let reason = format!(
                    "only one of the role {role} and Forebay's login may use the schema {name} in the search path"
                );
                checked.refusal.get_or_insert(reason);
            }
            checked.path.extend(of_login.then_some((name, oid)));
        }
        Some(checked)
    };
    Ok(groups.iter().map(check).collect())
}

/// The names in the profile's search path, as Postgres reads them.
pub(crate) fn schemas_of(profile: &Profile) -> Vec<String> {
    let mut is_quoted = false;
    let path = profile.settings.get("search_path").map_or("", String::as_str).split(|sign| {
        is_quoted ^= sign == '"';
        sign == ',' && !is_quoted
    });
    let name = |item: &str| match item.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) {
        Some(quoted) => quoted.replace("\"\"", "\""),
        None => item.to_ascii_lowercase(),
    };
    path.map(|item| name(item.trim_ascii())).filter(|name| !name.is_empty()).collect()
}

/// The rows of [`SCHEMAS`], by role and name.
async fn schemas<'a>(
    connection: &mut PgConnection,
    asked: BTreeSet<(&'a str, String)>,
) -> Result<BTreeMap<(&'a str, String), (i64, bool, bool)>, sqlx::Error> {
    if asked.is_empty() {
        return Ok(BTreeMap::new());
    }
    let (roles, names): (Vec<&str>, Vec<String>) = asked.into_iter().unzip();
    let rows: Vec<(i64, i64, bool, bool)> =
        sqlx::query_as(SCHEMAS).bind(&roles).bind(&names).fetch_all(connection).await?;
    let key = |number: i64| (roles[number as usize - 1], names[number as usize - 1].clone());
    Ok(rows.into_iter().map(|(number, oid, of_role, of_login)| (key(number), (oid, of_role, of_login))).collect())
}

/// The reason for each need that its role lacks.
async fn missing<'a>(
    connection: &mut PgConnection,
    needs: BTreeSet<(&'a str, &'a Need)>,
) -> Result<BTreeMap<(&'a str, &'a Need), String>, sqlx::Error> {
    if needs.is_empty() {
        return Ok(BTreeMap::new());
    }
    let (needs, mut asked) = (Vec::from_iter(needs), Asked::default());
    for (role, need) in &needs {
        asked.push(role, need);
    }
    let Asked { roles, kinds, objects, columns, owners, schemas } = asked;
    let query = sqlx::query_as(MISSING).bind(roles).bind(kinds).bind(objects).bind(columns).bind(owners).bind(schemas);
    let rows: Vec<(i64, String)> = query.fetch_all(connection).await?;
    Ok(rows.into_iter().map(|(number, reason)| (needs[number as usize - 1], reason)).collect())
}

impl<'a> Asked<'a> {
    fn push(&mut self, role: &'a str, need: &'a Need) {
        let (kind, object, column, owner, schema) = match need {
            Need::Select { table, column, owner } => ("read", Some(*table), *column, *owner, None),
            Need::Execute(function) => ("call", Some(*function), None, None, None),
            Need::Usage(schema) => ("use", None, None, None, Some(&**schema)),
            Need::Role(role) => ("be", Some(*role), None, None, None),
        };
        self.roles.push(role);
        self.kinds.push(kind);
        self.objects.push(object.map(i64::from));
        self.columns.push(column);
        self.owners.push(owner.map(i64::from));
        self.schemas.push(schema);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_path_has_plain_and_quoted_names() {
        let settings = [("search_path".to_owned(), r#" Shop ,"a, ""B""",, "" "#.to_owned())].into();
        assert_eq!(schemas_of(&Profile { settings, ..Profile::default() }), ["shop", r#"a, "B""#]);
    }
}
