//! Random schemas, queries, writes and migrations, for the test of `invalidated_by = "auto"`.
//!
//! Every table, view and subquery has the columns `id`, `a`, `b`, `s` and `v`, so that any of them
//! can stand for any other. The columns have few values, so that joins and keys find rows. Tables
//! also have `c`, `p` and `n`, whose equalities ignore case or spaces, and the array `l`.

mod query;
pub mod tenants;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use query::{Captures, Writer};

const TABLES: usize = 4;
const VIEWS: usize = 2;

/// The types, and the role of the loads. It owns the tables, and their policies apply to it.
pub const ROLE: &str = "CREATE ROLE app LOGIN REPLICATION; GRANT ALL ON DATABASE postgres TO app; CREATE EXTENSION citext; \
    CREATE COLLATION caseless (provider = icu, locale = 'und-u-ks-level2', deterministic = false)";

/// A schema of its own, with its groups.
pub struct World {
    schema: String,
    random: StdRng,
    pub groups: Vec<Group>,
}

/// A group with a random query, whose value is a text.
pub struct Group {
    pub name: String,
    pub load: String,
    captures: Captures,
    has_array: bool,
}

impl World {
    pub fn new(seed: u64, number: usize, groups: usize) -> World {
        let random = StdRng::seed_from_u64(seed.wrapping_add(number as u64));
        let mut world = World { schema: format!("w{number}"), random, groups: Vec::new() };
        for place in 0..groups {
            let kinds = [
                Captures::Integer,
                Captures::Integer,
                Captures::TwoIntegers,
                Captures::Text,
                Captures::Text,
                Captures::List,
            ];
            let captures = *kinds.choose(&mut world.random).expect("a kind");
            let load = world.writer(VIEWS, captures).load();
            world.groups.push(Group { name: format!("w{number}g{place}"), load, captures, has_array: false });
        }
        world
    }

    /// Gives every third group keys with an array, whose parameters can also be NULL.
    pub fn with_arrays(mut self) -> World {
        for group in self.groups.iter_mut().step_by(3) {
            group.has_array = true;
        }
        self
    }

    /// The SQL that creates and fills the tables. A superuser runs it.
    pub fn creation(&mut self) -> String {
        let schema = self.schema.clone();
        let mut sql = format!("CREATE SCHEMA {schema} AUTHORIZATION app; SET ROLE app; CREATE PUBLICATION {schema};");
        for number in 0..TABLES {
            let table = format!("{schema}.t{number}");
            sql += &format!(
                "CREATE TABLE {table} (id int PRIMARY KEY, a int, b bigint, s varchar(9), v int, c citext, p char(2), n text COLLATE caseless, l int[])"
            );
            let mut tables = vec![table.clone()];
            match self.random.random_range(0..6) {
                0 => {
                    sql += " PARTITION BY HASH (id);";
                    for part in 0..2 {
                        tables.push(format!("{table}_{part}"));
                        sql += &format!(
                            "CREATE TABLE {table}_{part} PARTITION OF {table} FOR VALUES WITH (MODULUS 2, REMAINDER {part});"
                        );
                    }
                }
                1 => {
                    tables.push(format!("{table}_child"));
                    sql += &format!("; CREATE TABLE {table}_child (PRIMARY KEY (id)) INHERITS ({table});");
                    sql += &format!("INSERT INTO {table}_child VALUES {};", self.row());
                }
                _ => sql += ";",
            }
            match self.random.random_range(0..4) {
                0 => sql.extend(tables.iter().map(|table| format!("ALTER TABLE {table} REPLICA IDENTITY FULL;"))),
                // The feed leaves the default identity of such a table as it is.
                1 => sql += &format!("ALTER PUBLICATION {schema} ADD TABLE {table};"),
                _ => {}
            }
            let rows: Vec<String> = (0..7).map(|_| self.row()).collect();
            sql += &format!("INSERT INTO {table} VALUES {} ON CONFLICT DO NOTHING;", rows.join(", "));
        }
        sql += &self.function();
        sql.extend((0..VIEWS).map(|number| self.view(number)));
        if self.random.random_bool(0.5) {
            sql += &self.policy();
        }
        sql + "RESET ROLE"
    }

    /// A query for the number of rows in the largest view.
    pub fn largest_view(&self) -> String {
        let counts: Vec<_> = (0..VIEWS).map(|view| format!("(SELECT count(*) FROM {}.v{view})", self.schema)).collect();
        format!("SELECT greatest({})", counts.join(", "))
    }

    pub fn removal(&self) -> String {
        format!("DROP SCHEMA {0} CASCADE; DROP PUBLICATION {0}", self.schema)
    }

    /// The groups as a file.
    pub fn toml(&self, feed: &str) -> String {
        let table = |Group { name, load, captures, has_array }: &Group| {
            let keys = if *has_array { ["{[x]}", "{[x, y]}"] } else { ["{x}", "{x}:{y}"] };
            let key = keys[usize::from(*captures == Captures::TwoIntegers)];
            format!(
                "[[group]]\nname = '{name}'\nkey = '{name}:{key}'\nload = '''{load} '''\nas = 'string'\nabsent_ttl = '1h'\n\
                 invalidated_by = 'auto'\nfeed = '{feed}'\n"
            )
        };
        self.groups.iter().map(table).collect()
    }

    /// Some transactions. A few of them fail, because they repeat a primary key.
    pub fn writes(&mut self) -> String {
        let mut sql = String::new();
        for _ in 0..self.random.random_range(1..3) {
            sql += "BEGIN;";
            sql.extend((0..self.random.random_range(1..3)).map(|_| self.write()));
            sql += "COMMIT;";
        }
        sql
    }

    pub fn migration(&mut self) -> String {
        let (table, view) = (self.table(), self.random.random_range(0..VIEWS));
        let change = match self.random.random_range(0..8) {
            0 | 1 => self.view(view),
            2 | 3 => self.policy(),
            4 => format!("ALTER TABLE {table} ADD COLUMN IF NOT EXISTS extra int DEFAULT 1, REPLICA IDENTITY DEFAULT;"),
            5 => self.function(),
            6 => format!("ALTER TABLE {table} ALTER v SET DEFAULT 1, ALTER a SET STATISTICS 9;"),
            _ => format!("TRUNCATE {table}; INSERT INTO {table} VALUES {};", self.row()),
        };
        format!("SET ROLE app; {change} RESET ROLE")
    }

    fn write(&mut self) -> String {
        let (table, id, number) = (self.table(), self.random.random_range(0..6), self.number());
        match self.random.random_range(0..9) {
            0 | 1 => format!("INSERT INTO {table} VALUES {} ON CONFLICT DO NOTHING;", self.row()),
            2 => format!("DELETE FROM {table} WHERE id = {id};"),
            3 => format!("UPDATE {table} SET s = {0}, c = {0}, p = {0}, n = {0} WHERE id = {id};", self.text()),
            5 => format!("UPDATE {table} SET l = {} WHERE id = {id};", self.array()),
            4 => format!("UPDATE {table} SET v = v + 1 WHERE id = {id};"),
            _ => format!("UPDATE {table} SET {} = {number} WHERE id = {id};", self.pick(&["a", "a", "b", "b", "id"])),
        }
    }

    fn view(&mut self, number: usize) -> String {
        let query = self.writer(number, Captures::None).select(1);
        let columns = "id::int, a::int, b::bigint, s::text, v::int";
        format!("CREATE OR REPLACE VIEW {}.v{number} AS SELECT {columns} FROM ({query}) q;", self.schema)
    }

    fn function(&mut self) -> String {
        let (table, column) = (self.table(), self.pick(&["id", "a", "b"]));
        format!(
            "CREATE OR REPLACE FUNCTION {}.f(bigint) RETURNS int STABLE LANGUAGE sql \
             AS 'SELECT sum(v + 1)::int FROM {table} WHERE {column} = $1';",
            self.schema
        )
    }

    /// A policy that reads a later table, because policies must not form a cycle.
    fn policy(&mut self) -> String {
        let (number, column) = (self.random.random_range(0..TABLES - 1), self.pick(&["id", "a", "b"]));
        let (schema, other) = (&self.schema, self.random.random_range(number + 1..TABLES));
        format!(
            "ALTER TABLE {schema}.t{number} ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY; \
             DROP POLICY IF EXISTS p ON {schema}.t{number}; \
             CREATE POLICY p ON {schema}.t{number} USING (EXISTS (SELECT FROM {schema}.t{other} o WHERE o.{column} = t{number}.id)) \
             WITH CHECK (true);"
        )
    }

    fn writer(&mut self, views: usize, captures: Captures) -> Writer<'_> {
        Writer::new(&mut self.random, &self.schema, views, captures)
    }

    fn table(&mut self) -> String {
        format!("{}.t{}", self.schema, self.random.random_range(0..TABLES))
    }

    fn row(&mut self) -> String {
        format!(
            "({}, {}, {}, {3}, 0, {3}, {3}, {3}, {4})",
            self.random.random_range(0..6),
            self.number(),
            self.number(),
            self.text(),
            self.array()
        )
    }

    fn array(&mut self) -> &'static str {
        self.pick(&["'{0,1}'", "'{1,NULL}'", "'{2}'", "'{{0},{3}}'", "'{}'", "NULL"])
    }

    fn number(&mut self) -> &'static str {
        self.pick(&["0", "0", "1", "1", "2", "2", "3", "NULL"])
    }

    fn text(&mut self) -> &'static str {
        self.pick(&["'x'", "'X'", "'y'", "'Y'", "'1'", "'x '", "'ｘ'", "NULL"])
    }

    fn pick(&mut self, among: &[&'static str]) -> &'static str {
        among.choose(&mut self.random).expect("a choice")
    }
}

impl Group {
    /// The keys to compare, including other spellings.
    pub fn keys(&self) -> Vec<String> {
        let key =
            |captures| format!("{}:{}", self.name, if self.has_array { array(captures) } else { captures.to_owned() });
        self.values().into_iter().map(key).collect()
    }

    /// The values of [`Self::keys`] for `FOREBAY.QUERY`.
    pub fn parameters(&self) -> Vec<String> {
        self.values().into_iter().map(array).collect()
    }

    fn values(&self) -> Vec<&'static str> {
        let nulls: &[&str] = if self.captures == Captures::TwoIntegers { &["null:1", "1:null"] } else { &["null"] };
        [self.captures.values(), if self.has_array { nulls } else { &[] }].concat()
    }

    /// The statements for the values of [`Self::keys`]. Each key has its own, because Postgres can
    /// mix up the keys of a join.
    pub fn executions(&self) -> String {
        self.values().iter().map(|captures| format!("EXECUTE {}('{captures}');", self.name)).collect()
    }

    /// The query to prepare under the group's name. An absent key is `nil`.
    pub fn truth(&self) -> String {
        let of = if matches!(self.captures, Captures::Text | Captures::List) { "text" } else { "int" };
        let load = self
            .load
            .replace("$1", &format!("nullif(split_part($1, ':', 1), 'null')::{of}"))
            .replace("$2", "nullif(split_part($1, ':', 2), 'null')");
        format!("SELECT coalesce(({load}), 'nil')")
    }
}

/// The captures of a key as a JSON array.
fn array(captures: &str) -> String {
    format!("[\"{}\"]", captures.replace(':', "\", \"")).replace("\"null\"", "null")
}
