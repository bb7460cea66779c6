//! Random policies, sessions and comparisons with the clock, for the Postgres port.
//!
//! The rows' times are whole seconds around the present, so that reads meet the ends of intervals.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

const TABLES: usize = 3;
const QUERIES: usize = 5;

/// The conditions of policies and views. The policies of the last table read no other table.
const OF_SESSION: [&str; 8] = [
    "tenant = nullif(current_setting('app.tenant', true), '')::int",
    "tenant::text = current_setting('app.tenant', true)",
    "current_setting('app.admin', true) = 'on'",
    "NOT current_setting('app.admin', true) = 'on'",
    "author = current_user",
    "a <> 1",
    "tenant = $schema.tenant()",
    "a IN (SELECT id FROM $schema.t2)",
];

/// A schema of its own. In its queries, `$1` stands for the current time.
pub struct TenantWorld {
    schema: String,
    random: StdRng,
    pub queries: Vec<String>,
}

impl TenantWorld {
    /// Clients log in as `app`.
    pub const ROLES: &str = "CREATE ROLE ann; CREATE ROLE bob; CREATE ROLE app LOGIN IN ROLE ann, bob";

    pub fn new(seed: u64, number: usize) -> TenantWorld {
        let random = StdRng::seed_from_u64(seed.wrapping_add(number as u64));
        let mut world = TenantWorld { schema: format!("w{number}"), random, queries: Vec::new() };
        world.queries = (0..QUERIES).map(|_| world.query()).collect();
        world
    }

    /// A superuser runs this SQL, and that of [`Self::change`] and [`Self::removal`].
    pub fn creation(&mut self) -> String {
        let mut sql = "CREATE SCHEMA $schema; GRANT USAGE ON SCHEMA $schema TO PUBLIC;
            CREATE FUNCTION $schema.tenant() RETURNS int STABLE LANGUAGE sql
                AS $$SELECT nullif(current_setting('app.tenant', true), '')::int$$;"
            .to_owned();
        for table in 0..TABLES {
            sql += &format!(
                "CREATE TABLE $schema.t{table} (id int PRIMARY KEY, a int, tenant int, author name, starts timestamptz, ends timestamp);
                INSERT INTO $schema.t{table} SELECT id, id % 3, id % 2, (ARRAY['ann', 'bob', 'app'])[1 + id % 3] FROM generate_series(0, 5) id;"
            );
            sql += self
                .pick(&["", "ALTER TABLE $schema.t# REPLICA IDENTITY FULL;"])
                .replace('#', &table.to_string())
                .as_str();
        }
        let [first, second, third] = [(); 3].map(|()| self.policy());
        let (condition, owner) = (self.pick(&OF_SESSION), self.pick(&["ann", "postgres"]));
        sql += &format!(
            "{first}{second}{third} CREATE VIEW $schema.t3 AS SELECT * FROM $schema.t0 WHERE {condition};
            ALTER VIEW $schema.t3 OWNER TO {owner}; GRANT SELECT ON ALL TABLES IN SCHEMA $schema TO PUBLIC"
        );
        sql.replace("$schema", &self.schema)
    }

    pub fn removal(&self) -> String {
        format!("DROP SCHEMA {} CASCADE", self.schema)
    }

    /// Moves rows to times around `now` and to other tenants. Sometimes it also changes a policy.
    pub fn change(&mut self, now: &str) -> String {
        let mut sql = if self.random.random_bool(0.2) { self.policy() } else { String::new() };
        for _ in 0..self.random.random_range(1..8) {
            let (table, id) = (self.random.random_range(0..TABLES), self.random.random_range(0..6));
            let change = match self.random.random_range(0..5) {
                0 | 1 => format!("starts = {}", self.second_near(now)),
                2 | 3 => format!("ends = {}", self.second_near(now)),
                _ => format!("{} = {}", self.pick(&["a", "tenant"]), self.pick(&["0", "1", "2", "NULL"])),
            };
            sql += &format!("UPDATE $schema.t{table} SET {change} WHERE id % 3 = {} AND id >= {};", id % 3, id / 3 * 3);
        }
        sql.replace("$schema", &self.schema)
    }

    /// A statement that changes the session.
    pub fn session(&mut self) -> String {
        let (scope, tenant) = (self.pick(&["", "", "LOCAL"]), self.pick(&["0", "0", "1", "1", "'01'", "''"]));
        match self.random.random_range(0..6) {
            0 => format!("SET ROLE {}", self.pick(&["ann", "app"])),
            1 => format!("SET app.admin = {}", self.pick(&["'on'", "'off'", "''"])),
            _ => format!("SET {scope} app.tenant = {tenant}"),
        }
    }

    /// An expression for the time of a read.
    pub fn time_near(&mut self, now: &str) -> String {
        format!("{} + '{} us'", self.second_near(now), self.pick(&["0", "1", "-1", "500000", "500000"]))
    }

    fn second_near(&mut self, now: &str) -> String {
        format!("timestamptz '{now}' + '{} s'", self.random.random_range(-2..5))
    }

    fn policy(&mut self) -> String {
        let table = self.random.random_range(0..TABLES);
        let condition = self.pick(&OF_SESSION[..OF_SESSION.len() - usize::from(table == TABLES - 1)]);
        let (name, kind) =
            self.pick(&[("p", "PERMISSIVE"), ("q", "PERMISSIVE"), ("q", "PERMISSIVE"), ("r", "RESTRICTIVE")]);
        format!(
            "ALTER TABLE $schema.t{table} ENABLE ROW LEVEL SECURITY; DROP POLICY IF EXISTS {name} ON $schema.t{table};
            CREATE POLICY {name} ON $schema.t{table} AS {kind} TO {} USING ({condition});",
            self.pick(&["PUBLIC", "PUBLIC", "ann", "bob"])
        )
    }

    fn query(&mut self) -> String {
        let (time, [left, right, inner]) =
            (self.pick(&["$1", "$1", "now()"]), [(); 3].map(|()| self.random.random_range(0..=TABLES)));
        let (join, column) = (self.pick(&["JOIN", "LEFT JOIN"]), self.pick(&["starts", "starts", "ends"]));
        let mut condition = self.condition(&["l", "r"], (column, time), 2);
        if self.random.random_bool(0.3) {
            let own = self.condition(&["z"], (column, time), 1);
            condition +=
                &format!(" AND l.a {}IN (SELECT z.id FROM $schema.t{inner} z WHERE {own})", self.pick(&["", "NOT "]));
        }
        let rows = format!("FROM $schema.t{left} l {join} $schema.t{right} r ON r.id = l.a WHERE {condition}");
        let sql = match self.random.random_range(0..3) {
            0 => format!("SELECT count(*), max(r.tenant) {rows}"),
            1 => format!("SELECT l.id, l.tenant {rows} ORDER BY 1 DESC LIMIT 2"),
            _ => format!("SELECT l.id, r.a {rows} ORDER BY 1"),
        };
        sql.replace("$schema", &self.schema)
    }

    /// `clock` has a column, and the time with which it is compared.
    fn condition(&mut self, aliases: &[&'static str], clock @ (column, time): (&str, &str), depth: usize) -> String {
        let [alias, other] = [(); 2].map(|()| self.pick(aliases));
        let sign = self.pick(&["<", "<=", ">", ">="]);
        match self.random.random_range(if depth == 0 { 4..10 } else { 0..7 }) {
            0..=2 => {
                let [left, right] = [(); 2].map(|()| self.condition(aliases, clock, depth - 1));
                format!("({left} {} {right})", self.pick(&["AND", "OR"]))
            }
            3 => format!("NOT {}", self.condition(aliases, clock, depth - 1)),
            4 | 7 => format!("{alias}.{column} {sign} {time}"),
            5 => format!("{time} {sign} {alias}.{column}"),
            6 => format!("{time} BETWEEN {alias}.{column} AND {other}.{column}"),
            8 => format!("{alias}.{column} IS NULL"),
            _ => format!("{alias}.a = 1"),
        }
    }

    fn pick<T: Copy>(&mut self, among: &[T]) -> T {
        *among.choose(&mut self.random).expect("a choice")
    }
}
