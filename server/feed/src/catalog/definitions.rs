//! Finds the tables, views, functions, types and roles on which a group's values depend, and sums up their
//! definitions. No feed reports a change of a definition, although it can change every value:
//! `ALTER TYPE … RENAME VALUE`, `ALTER COLUMN … USING`, `CREATE OR REPLACE VIEW`.
//!
//! Postgres records no dependencies of a query or of a function's body. So each word of these texts
//! counts as a possible name. A word that names an object by chance costs additional loads when
//! that object is altered, but it leaves no outdated value.
//!
//! The queries read only the catalog and lock no table, so they never wait for a migration.

use std::collections::{BTreeMap, BTreeSet};

use crc::{CRC_64_XZ, Crc};
use forebay_origin::schemas_of_loads;
use sqlx::Row;
use sqlx::postgres::{PgConnection, PgRow};
use sqlx::types::Json;

use super::derived::Need;
use super::profiles::CheckedProfile;
use super::storage::{Storage, empty_among};

/// Computes the sums of definitions.
pub(crate) const SUM: Crc<u64> = Crc::<u64>::new(&CRC_64_XZ);

/// The oid of `pg_class`, the catalog of tables and views.
const RELATIONS: i64 = 1259;

/// The oid of `pg_authid`, the catalog of roles.
const ROLES: i64 = 1260;

/// The object that every group uses. It stands for the role of the loads, and for the operators and
/// casts of users, which a query does not name.
const DATABASE: Object = Object(0);

/// The objects of users that have one of the names in `$1`. Postgres' own objects have oids below
/// 16384, and of these, only the configurations of text search are altered in practice. A function
/// of text search stands for all configurations of users, because a parameter can name any of them.
const NAMED: &str = concat!(
    "SELECT (o.catalog::oid::int8 << 32) + o.oid::int8, o.name::text, s.nspname::text, s.nspname = ANY ('pg_catalog'::name || ",
    schemas_of_loads!(),
    ")
    FROM (
        SELECT tableoid AS catalog, oid, relname AS name, relnamespace AS schema FROM pg_catalog.pg_class
        WHERE relname = ANY ($1::text[]::name[]) AND relkind IN ('r', 'p', 'v', 'm', 'f', 'c') AND relpersistence <> 't'
        UNION ALL SELECT tableoid, oid, proname, pronamespace FROM pg_catalog.pg_proc WHERE proname = ANY ($1::text[]::name[])
        UNION ALL SELECT tableoid, oid, typname, typnamespace FROM pg_catalog.pg_type
        WHERE typname = ANY ($1::text[]::name[]) AND typtype IN ('e', 'd')
        UNION ALL SELECT tableoid, oid, collname, collnamespace FROM pg_catalog.pg_collation WHERE collname = ANY ($1::text[]::name[])
        UNION ALL SELECT tableoid, oid, cfgname, cfgnamespace FROM pg_catalog.pg_ts_config WHERE cfgname = ANY ($1::text[]::name[])
        UNION ALL SELECT c.tableoid, c.oid, word, 11 FROM pg_catalog.pg_ts_config c, unnest($1::text[]::name[]) word
        WHERE c.oid >= 16384 AND word ~ 'to_ts(query|vector)$|^ts_headline$'
        UNION ALL SELECT tableoid, oid, dictname, dictnamespace FROM pg_catalog.pg_ts_dict WHERE dictname = ANY ($1::text[]::name[])
    ) o JOIN pg_catalog.pg_namespace s ON s.oid = o.schema WHERE o.oid >= 16384 OR o.catalog = 3602"
);

/// For each [`Object`] in `$1`: its stamp, the objects that it uses, the body and the settings of a
/// function, and the [`Storage`] of a table.
///
/// A stamp is made of the `xmin` of catalog rows, which changes with each change of the row. So the
/// stamp also shows a change that was undone before the next check. A table's own row in `pg_class`
/// is left out, because `GRANT` and `VACUUM FULL` change it. The stamp has its relevant values
/// instead, and its row in `pg_type` shows a new name. The stamp of a role leaves out its own oid,
/// because logins take turns.
const DESCRIBED: &str = "
    WITH asked AS (SELECT id, (id >> 32)::oid AS catalog, (id & 4294967295)::oid AS oid FROM unnest($1::int8[]) id),
    loads AS (SELECT coalesce(to_regrole(quote_ident(nullif(current_setting('forebay.role_of_loads', true), ''))),
        to_regrole(quote_ident(current_user)))::oid AS reader,
        to_regrole(quote_ident(nullif(current_setting('forebay.role_of_queries', true), '')))::oid AS of_queries)
    SELECT asked.id, concat_ws(' ', c.relrowsecurity, c.relforcerowsecurity,
            CASE WHEN c.relkind = 'm' OR c.relispartition THEN c.relfilenode END,
            (SELECT xmin FROM pg_catalog.pg_type WHERE oid = c.reltype),
            ARRAY(SELECT xmin FROM pg_catalog.pg_attribute WHERE attrelid = c.oid AND attnum > 0 ORDER BY attnum),
            ARRAY(SELECT xmin FROM pg_catalog.pg_rewrite WHERE ev_class = c.oid ORDER BY oid),
            ARRAY(SELECT xmin FROM pg_catalog.pg_policy WHERE polrelid = c.oid ORDER BY oid),
            ARRAY(SELECT xmin FROM pg_catalog.pg_inherits WHERE inhrelid = c.oid ORDER BY inhseqno),
            CASE WHEN c.relkind = 'v' THEN c.reloptions END, CASE WHEN c.relkind = 'v' OR c.relrowsecurity THEN c.relowner END,
            CASE WHEN NOT c.relispartition THEN has_table_privilege(reader, c.oid, 'SELECT') END,
        has_table_privilege(of_queries, c.oid, 'SELECT'), has_schema_privilege(of_queries, c.relnamespace, 'USAGE')),
        ARRAY(SELECT (1247::int8 << 32) + atttypid::int8 FROM pg_catalog.pg_attribute WHERE attrelid = c.oid AND atttypid >= 16384
            UNION SELECT (1259::int8 << 32) + inhrelid::int8 FROM pg_catalog.pg_inherits WHERE inhparent = c.oid
            UNION SELECT (1260::int8 << 32) + c.relowner::int8 WHERE c.relkind = 'v'
            UNION SELECT (d.refclassid::int8 << 32) + d.refobjid::int8
            FROM (SELECT tableoid AS catalog, oid FROM pg_catalog.pg_rewrite WHERE ev_class = c.oid
                UNION ALL SELECT tableoid, oid FROM pg_catalog.pg_policy WHERE polrelid = c.oid) part
            JOIN pg_catalog.pg_depend d ON d.classid = part.catalog AND d.objid = part.oid WHERE d.refobjid >= 16384 OR d.refclassid = 3602),
        NULL::bytea,
        jsonb_build_object('file', c.relfilenode::text, 'is_partitioned', c.relkind = 'p',
            'is_untouched_partition', c.relispartition AND c.relpersistence = 'p' AND (c.relkind = 'p' OR c.relfilenode = c.oid),
            'columns', ARRAY(SELECT jsonb_build_object('xmin', a.xmin::text,
                    'meaning', convert_to(ROW(attname, atttypid, atttypmod, attcollation, attacl,
                        CASE WHEN attgenerated <> '' THEN d.oid END)::text, 'SQL_ASCII'),
                    'tuning', ROW(attstattarget, d.oid, attnotnull, attstorage, attoptions, attidentity)::text)
                FROM pg_catalog.pg_attribute a LEFT JOIN pg_catalog.pg_attrdef d ON adrelid = attrelid AND adnum = attnum
                WHERE attrelid = c.oid AND attnum > 0 ORDER BY attnum))
    FROM loads, asked JOIN pg_catalog.pg_class c ON c.oid = asked.oid WHERE asked.catalog = 1259
    UNION ALL
    SELECT asked.id, p.xmin::text,
        ARRAY(SELECT (refclassid::int8 << 32) + refobjid::int8 FROM pg_catalog.pg_depend
            WHERE classid = 1255 AND objid = p.oid AND refobjid >= 16384
            UNION SELECT (1260::int8 << 32) + p.proowner::int8 WHERE p.prosecdef),
        convert_to(concat_ws(' ', p.prosrc, array_to_string(p.proconfig, ' ')), 'SQL_ASCII'), NULL
    FROM asked JOIN pg_catalog.pg_proc p ON p.oid = asked.oid WHERE asked.catalog = 1255
    UNION ALL
    SELECT asked.id, (ARRAY(SELECT xmin FROM pg_catalog.pg_enum WHERE enumtypid = t.oid ORDER BY oid)
            || ARRAY(SELECT xmin FROM pg_catalog.pg_constraint WHERE contypid = t.oid ORDER BY oid))::text,
        ARRAY(SELECT (catalog::int8 << 32) + oid::int8
            FROM (VALUES (1247, t.typelem), (1247, t.typbasetype), (1259, t.typrelid),
                (1247, (SELECT rngsubtype FROM pg_catalog.pg_range WHERE rngtypid = t.oid))) AS part(catalog, oid) WHERE oid >= 16384
            UNION SELECT (1255::int8 << 32) + refobjid::int8 FROM pg_catalog.pg_constraint k
            JOIN pg_catalog.pg_depend ON classid = k.tableoid AND objid = k.oid WHERE contypid = t.oid AND refclassid = 1255),
        NULL, NULL
    FROM asked JOIN pg_catalog.pg_type t ON t.oid = asked.oid WHERE asked.catalog = 1247
    UNION ALL
    SELECT asked.id, ARRAY(SELECT xmin FROM pg_catalog.pg_ts_config_map WHERE mapcfg = asked.oid ORDER BY maptokentype, mapseqno)::text,
        ARRAY(SELECT DISTINCT (3600::int8 << 32) + mapdict::int8 FROM pg_catalog.pg_ts_config_map WHERE mapcfg = asked.oid), NULL, NULL
    FROM asked WHERE asked.catalog = 3602
    UNION ALL
    SELECT asked.id, d.xmin::text, '{}', NULL, NULL FROM asked JOIN pg_catalog.pg_ts_dict d ON d.oid = asked.oid WHERE asked.catalog = 3600
    UNION ALL
    SELECT asked.id, concat_ws(' ', r.rolsuper, r.rolbypassrls,
            ARRAY(SELECT g.oid FROM pg_catalog.pg_roles g WHERE g.oid <> r.oid AND NOT r.rolsuper AND pg_has_role(r.oid, g.oid, 'USAGE') ORDER BY 1),
            ARRAY(SELECT xmin FROM pg_catalog.pg_operator WHERE oid >= 16384 AND asked.id = 0 ORDER BY oid),
            ARRAY(SELECT xmin FROM pg_catalog.pg_cast WHERE oid >= 16384 AND asked.id = 0 ORDER BY oid),
        (SELECT string_agg(g.oid::text, ' ' ORDER BY g.oid) FROM pg_catalog.pg_roles g
            WHERE asked.id = 0 AND NOT (SELECT rolsuper FROM pg_catalog.pg_roles WHERE oid = of_queries)
                AND g.oid <> of_queries AND pg_has_role(of_queries, g.oid, 'USAGE'))),
        ARRAY(SELECT (1255::int8 << 32) + oid::int8 FROM pg_catalog.pg_proc WHERE asked.id = 0 AND prolang NOT IN (12, 13) AND oid = ANY (ARRAY(
            SELECT oprcode::oid FROM pg_catalog.pg_operator WHERE oid >= 16384 UNION SELECT castfunc FROM pg_catalog.pg_cast WHERE oid >= 16384))),
        NULL, NULL
    FROM loads, asked, pg_catalog.pg_roles r WHERE r.oid = CASE asked.catalog WHEN 0 THEN reader WHEN 1260 THEN asked.oid END";

/// A row of a catalog: the catalog's oid in the upper half, and the row's oid in the lower half.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Object(i64);

/// The objects that a group, a view or a function uses directly.
#[derive(Debug, Clone, Default)]
pub(crate) struct Uses {
    pub(crate) objects: Vec<Object>,
    /// The possible names of further objects.
    pub(crate) words: BTreeSet<String>,
    /// Set for a query from the Postgres port. Its search path also applies to the functions that
    /// it calls.
    pub(crate) profile: Option<CheckedProfile>,
}

/// The objects that the groups of a feed use, directly or through other objects.
#[derive(Debug, Clone, Default)]
pub(crate) struct Definitions {
    /// Each word that was looked up, with the objects of that name.
    named: BTreeMap<String, Vec<Named>>,
    /// Each object that was looked up, with its stamp. The stamp is empty if the object is gone, or
    /// is of a kind that changes no value.
    described: BTreeMap<Object, (String, Uses)>,
    storages: BTreeMap<Object, Storage>,
    /// The roles of the profiles.
    pub(crate) roles: BTreeSet<String>,
    /// The oids of the schemas that follow another one in the search path of a profile.
    pub(crate) later_schemas: BTreeSet<i64>,
    /// The oids of the functions that these roles must be allowed to call, including Postgres' own.
    called: BTreeSet<i64>,
}

/// The objects whose changes have changed no value, each with its former stamp if it had one.
pub(crate) type HarmlessChanges = BTreeMap<Object, Option<String>>;

/// An object that has a word as its name.
#[derive(Debug, Clone)]
struct Named {
    object: Object,
    schema: String,
    is_in_path: bool,
}

impl Definitions {
    /// Looks up all objects that can be reached from `roots`.
    pub(crate) async fn look_up(connection: &mut PgConnection, roots: &[&Uses]) -> Result<Self, sqlx::Error> {
        let mut found = Definitions::default();
        let mut newest: Vec<Object> = Vec::new();
        for profile in roots.iter().filter_map(|root| root.profile.as_ref()) {
            found.add_profile(profile);
        }
        let path = roots.iter().flat_map(|root| root.path()).map(|(name, _)| name).collect();
        let mut roots = roots;
        loop {
            let words = found.uses(roots, &newest).flat_map(|uses| &uses.words);
            let words: BTreeSet<String> = words.filter(|word| !found.named.contains_key(*word)).cloned().collect();
            found.name(connection, words).await?;
            let objects = found.uses(roots, &newest).flat_map(|uses| found.resolve(uses, &path));
            let objects: BTreeSet<Object> = objects.filter(|object| !found.described.contains_key(object)).collect();
            if objects.is_empty() {
                return Ok(found);
            }
            (roots, newest) = (&[], objects.into_iter().collect());
            found.describe(connection, &newest).await?;
        }
    }

    /// Adds the objects that a later lookup has found.
    pub(crate) fn extend(&mut self, later: Definitions) {
        self.named.extend(later.named);
        self.described.extend(later.described);
        self.storages.extend(later.storages);
        self.roles.extend(later.roles);
        self.later_schemas.extend(later.later_schemas);
        self.called.extend(later.called);
    }

    /// True if `other` has all these objects.
    pub(crate) fn is_within(&self, other: &Definitions) -> bool {
        self.described.keys().all(|object| other.described.contains_key(object))
    }

    /// A number that changes when the definition of an object changes that `root` uses.
    pub(crate) fn sum(&self, root: &Uses) -> u64 {
        self.sum_before(root, &HarmlessChanges::new())
    }

    /// The sum without the harmless changes.
    pub(crate) fn sum_before(&self, root: &Uses, harmless: &HarmlessChanges) -> u64 {
        let mut sum = SUM.digest();
        for (_, schema) in root.path() {
            sum.update(&schema.to_be_bytes());
        }
        for (object, stamp) in self.reached_from(root) {
            let Some(stamp) = harmless.get(&object).map_or(Some(stamp), Option::as_ref) else { continue };
            sum.update(&object.0.to_be_bytes());
            sum.update(stamp.as_bytes());
        }
        sum.finalize()
    }

    /// The feed reports all rows that a partition gets after it was found empty.
    pub(crate) async fn harmless_since(&self, former: &Definitions, connection: &mut PgConnection) -> HarmlessChanges {
        let (mut harmless, mut partitions) = (HarmlessChanges::new(), Vec::new());
        for (object, (stamp, _)) in &self.described {
            match (self.storages.get(object), former.storages.get(object)) {
                (Some(new), None) if new.is_untouched_partition => partitions.push(object.oid()),
                (Some(new), Some(old)) => {
                    harmless
                        .extend(new.former_stamp(stamp, old).filter(|it| it != stamp).map(|it| (*object, Some(it))));
                }
                _ => {}
            }
        }
        harmless
            .extend(empty_among(connection, &partitions).await.into_iter().map(|oid| (Object::relation(oid), None)));
        harmless
    }

    /// The oids of the tables, views and composite types.
    pub(crate) fn relations(&self) -> impl Iterator<Item = i64> {
        self.storages.keys().map(|object| object.oid())
    }

    /// The oids of the partitioned tables.
    pub(crate) fn parents(&self) -> Vec<i64> {
        self.storages.iter().filter(|(_, it)| it.is_partitioned).map(|(object, _)| object.oid()).collect()
    }

    /// True if `root` uses a partitioned table.
    pub(crate) fn has_parent(&self, root: &Uses) -> bool {
        self.reached_from(root).keys().any(|object| self.storages.get(object).is_some_and(|it| it.is_partitioned))
    }

    /// The oids of all objects, without their catalogs.
    pub(crate) fn oids(&self) -> Vec<i64> {
        self.described.keys().map(|object| object.oid()).chain(self.called.iter().copied()).collect()
    }

    /// All words that were looked up.
    pub(crate) fn words(&self) -> Vec<String> {
        self.named.keys().cloned().collect()
    }

    /// The objects that `root` uses, directly or through other objects, with their stamps.
    fn reached_from(&self, root: &Uses) -> BTreeMap<Object, &String> {
        let path = root.path().iter().map(|(name, _)| name).collect();
        let (mut reached, mut next) = (BTreeMap::new(), self.resolve(root, &path).collect::<Vec<_>>());
        while let Some(object) = next.pop() {
            let Some((stamp, uses)) = self.described.get(&object) else { continue };
            if reached.insert(object, stamp).is_none() {
                next.extend(self.resolve(uses, &path));
            }
        }
        reached
    }

    fn add_profile(&mut self, profile: &CheckedProfile) {
        self.roles.insert(profile.role.clone());
        self.later_schemas.extend(profile.path.iter().skip(1).map(|(_, oid)| oid));
        let function = |need: &Need| if let Need::Execute(oid) = need { Some(i64::from(*oid)) } else { None };
        self.called.extend(profile.needs.iter().filter_map(function));
    }

    fn uses<'d>(&'d self, roots: &'d [&Uses], objects: &'d [Object]) -> impl Iterator<Item = &'d Uses> {
        let described = objects.iter().filter_map(|object| self.described.get(object));
        roots.iter().copied().chain(described.map(|(_, uses)| uses))
    }

    /// The objects of `uses`. A word stands for an object in the search path of the loads or in a
    /// profile's `path`, or in a schema that the same text names. Other schemas may have thousands
    /// of tables with the same name.
    fn resolve<'d>(&'d self, uses: &'d Uses, path: &'d BTreeSet<&String>) -> impl Iterator<Item = Object> {
        let named = uses.words.iter().filter_map(|word| self.named.get(word)).flatten();
        let named = named
            .filter(|named| named.is_in_path || path.contains(&named.schema) || uses.words.contains(&named.schema));
        named.map(|named| named.object).chain(uses.objects.iter().copied()).chain([DATABASE])
    }

    async fn name(&mut self, connection: &mut PgConnection, words: BTreeSet<String>) -> Result<(), sqlx::Error> {
        if words.is_empty() {
            return Ok(());
        }
        let words: Vec<String> = words.into_iter().collect();
        let rows = sqlx::query(NAMED).bind(&words).fetch_all(connection).await?;
        self.named.extend(words.into_iter().map(|word| (word, Vec::new())));
        for row in rows {
            let named = Named { object: Object(row.try_get(0)?), schema: row.try_get(2)?, is_in_path: row.try_get(3)? };
            self.named.entry(row.try_get(1)?).or_default().push(named);
        }
        Ok(())
    }

    async fn describe(&mut self, connection: &mut PgConnection, objects: &[Object]) -> Result<(), sqlx::Error> {
        let ids: Vec<i64> = objects.iter().map(|object| object.0).collect();
        let rows = sqlx::query(DESCRIBED).bind(ids).fetch_all(connection).await?;
        self.described.extend(objects.iter().map(|object| (*object, Default::default())));
        for row in rows {
            self.described.insert(Object(row.try_get(0)?), (row.try_get(1)?, Uses::read(&row)?));
            if let Some(Json(storage)) = row.try_get(4)? {
                self.storages.insert(Object(row.try_get(0)?), storage);
            }
        }
        Ok(())
    }
}

impl Object {
    /// The table or view with this oid.
    pub(crate) fn relation(oid: i64) -> Object {
        Object((RELATIONS << 32) + oid)
    }

    pub(crate) fn role(oid: u32) -> Object {
        Object((ROLES << 32) + i64::from(oid))
    }

    fn oid(self) -> i64 {
        self.0 & i64::from(u32::MAX)
    }
}

impl Uses {
    fn path(&self) -> &[(String, i64)] {
        self.profile.as_ref().map_or(&[], |profile| &profile.path)
    }

    fn read(row: &PgRow) -> Result<Uses, sqlx::Error> {
        let objects = row.try_get::<Vec<i64>, _>(2)?.into_iter().map(Object).collect();
        // The body comes as bytes, because a database in SQL_ASCII can have any bytes in it.
        let body: Vec<u8> = row.try_get::<Option<_>, _>(3)?.unwrap_or_default();
        let words = words_of(&String::from_utf8_lossy(&body));
        Ok(Uses {
            objects,
            words: words.into_iter().filter(|word| !word.contains(char::REPLACEMENT_CHARACTER)).collect(),
            profile: None,
        })
    }
}

/// The possible names in a text of SQL: its words in lower case, and its texts in double quotes.
pub(crate) fn words_of(sql: &str) -> BTreeSet<String> {
    let plain = sql.split(|sign: char| !sign.is_alphanumeric() && sign != '_' && sign != '$');
    let quoted = sql.split('"').skip(1).step_by(2).map(str::to_owned);
    plain.map(str::to_ascii_lowercase).chain(quoted).filter(|word| !word.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_and_quoted_names_are_words() {
        let words = words_of("SELECT Shop.price_of(id) FROM \"Order items\" WHERE id = $1");
        for name in ["shop", "price_of", "Order items"] {
            assert!(words.contains(name), "{name} is missing in {words:?}");
        }
    }
}
