//! Writes random queries.

mod shapes;

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use super::TABLES;

const ALL_COLUMNS: &str = "id, a, b, s, v";

/// The captures that a query may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Captures {
    None,
    Integer,
    TwoIntegers,
    Text,
    /// Integers with dots between them.
    List,
}

pub(super) struct Writer<'w> {
    random: &'w mut StdRng,
    schema: &'w str,
    /// The number of views that the query may read.
    views: usize,
    captures: Captures,
    aliases: usize,
}

impl Captures {
    /// The captures of the keys to compare.
    pub(super) fn values(self) -> &'static [&'static str] {
        match self {
            Captures::None => &[],
            Captures::Integer => &["0", "1", "2", "3", "4", "01"],
            Captures::TwoIntegers => &["0:0", "0:1", "1:0", "1:1", "1:2", "2:1", "2:2"],
            Captures::Text => &["x", "X", "y", "Y", "1", "x ", "ｘ", "X.y"],
            Captures::List => &["0", "1.2", "0.3", "02.4", "5.5"],
        }
    }
}

impl<'w> Writer<'w> {
    pub(super) fn new(random: &'w mut StdRng, schema: &'w str, views: usize, captures: Captures) -> Self {
        Writer { random, schema, views, captures, aliases: 0 }
    }

    /// A query for one text, or for no row. The text does not depend on the order of the rows.
    pub(super) fn load(mut self) -> String {
        let typed = match self.captures {
            Captures::Text | Captures::List => "$1::text IS NOT NULL",
            Captures::TwoIntegers => "$1::int + $2::int IS NOT NULL",
            Captures::Integer | Captures::None => "$1::int IS NOT NULL",
        };
        // In a large query, a rule for the whole group often hides the errors of the others.
        let depth = self.pick(&[0, 2, 2]);
        let (rows, outside) =
            (self.select(depth), if self.chance(0.3) { self.with_capture("q") } else { "true".to_owned() });
        format!(
            "SELECT string_agg(q::text, ' ' ORDER BY q::text) FROM ({rows}) q WHERE {typed} AND {outside} HAVING count(*) > 0"
        )
    }

    pub(super) fn select(&mut self, depth: usize) -> String {
        let (is_outermost, mut aliases) = (self.aliases == 0 && self.captures != Captures::None, vec![self.alias()]);
        let mut from = format!("{} {}", self.relation(depth), aliases[0]);
        for _ in 0..self.pick(&[0, 1, 1, 2]) {
            let (alias, earlier) = (self.alias(), self.one_of(&aliases));
            from += &self.join(depth, &alias, &earlier);
            aliases.push(alias);
        }
        let mut conditions = vec!["true".to_owned()];
        for _ in 0..if is_outermost { self.pick(&[1, 1, 2]) } else { self.pick(&[0, 0, 1]) } {
            conditions.push(self.condition(depth, &aliases));
        }
        if self.chance(0.3) {
            let alias = self.one_of(&aliases);
            conditions.push(self.constant_filter(&alias));
        }
        let [id, a, b, s, v] = [(); 5].map(|()| self.one_of(&aliases));
        let v = if self.chance(0.15) {
            format!("(SELECT sum(z.v + 1)::int {})", self.correlated(depth, &v))
        } else if self.chance(0.1) {
            format!("{1}.f({v}.{0})", self.column(), self.schema)
        } else {
            format!("{v}.v")
        };
        format!("SELECT {id}.id, {a}.a, {b}.b, {s}.s, {v} AS v FROM {from} WHERE {}", conditions.join(" AND "))
    }

    fn join(&mut self, depth: usize, alias: &str, earlier: &str) -> String {
        let kind = self.pick(&["JOIN", "JOIN", "JOIN", "LEFT JOIN", "LEFT JOIN", "RIGHT JOIN", "FULL JOIN", "LATERAL"]);
        if kind == "LATERAL" {
            let rows = self.correlated(depth, earlier);
            return format!(
                " LEFT JOIN LATERAL (SELECT {ALL_COLUMNS} {rows} ORDER BY {ALL_COLUMNS} LIMIT 1) {alias} ON true"
            );
        }
        let mut on = self.equality(alias, earlier);
        if self.chance(0.25) {
            let side = self.pick(&[alias, earlier]);
            on = format!(
                "{on} AND {}",
                match self.random.random_range(0..3) {
                    0 => self.with_capture(side),
                    1 => self.constant_filter(side),
                    _ => self.equality(alias, earlier),
                }
            );
        }
        format!(" {kind} {} {alias} ON {on}", self.relation(depth))
    }

    fn relation(&mut self, depth: usize) -> String {
        if depth == 0 || self.chance(0.7) {
            return if self.views > 0 && self.chance(0.12) {
                format!("{}.v{}", self.schema, self.random.random_range(0..self.views))
            } else {
                self.table()
            };
        }
        let (rows, name, column) = (self.select(depth - 1), self.alias(), self.column());
        let inner = match self.random.random_range(0..10) {
            0 => format!("{rows} ORDER BY 1, 2, 3, 4, 5 LIMIT 3"),
            1 => format!(
                "SELECT min(id) AS id, a, b, max(s) AS s, sum(v + 1)::int AS v FROM ({rows}) r GROUP BY {}",
                self.pick(&["a, b", "a, b", "ROLLUP (a, b)"])
            ),
            2 => format!("SELECT id, a, b, s, count(*) OVER (PARTITION BY {column})::int AS v FROM ({rows}) r"),
            3 => format!("SELECT DISTINCT ON ({column}) * FROM ({rows}) r ORDER BY {column}, {ALL_COLUMNS}"),
            4 | 5 => {
                format!("({rows}) {} ({})", self.pick(&["UNION ALL", "UNION", "EXCEPT", "INTERSECT"]), self.select(0))
            }
            6 => {
                format!("WITH {name} AS ({rows}) SELECT l.* FROM {name} l JOIN {name} r ON {}", self.equality("l", "r"))
            }
            7 => format!(
                "WITH RECURSIVE {name} AS (SELECT id, a, b, s::text, v FROM ({rows}) r UNION \
                 SELECT t.id, t.a, t.b, t.s::text, t.v FROM {} t JOIN {name} r ON {}) SELECT * FROM {name}",
                self.table(),
                self.equality("t", "r"),
            ),
            8 => format!("SELECT DISTINCT * FROM ({rows}) r"),
            _ => rows,
        };
        format!("({inner})")
    }

    fn condition(&mut self, depth: usize, aliases: &[String]) -> String {
        let [one, other] = [(); 2].map(|()| self.one_of(aliases));
        let not = self.pick(&["", "", "NOT "]);
        match self.random.random_range(0..15) {
            0 => format!("({} OR {})", self.with_capture(&one), self.with_capture(&other)),
            1 => format!("({} OR {other}.{} IS NULL)", self.with_capture(&one), self.column()),
            2 => format!("{not}EXISTS (SELECT {} AND {})", self.correlated(depth, &one), self.with_capture("z")),
            3 => format!("EXISTS (SELECT {} {})", self.pick(&["", "count(*)"]), self.correlated(depth, &one)),
            4 => {
                let (column, inner, rows) = (self.column(), self.column(), self.relation(depth.saturating_sub(1)));
                format!("{one}.{column} {not}IN (SELECT z.{inner} FROM {rows} z WHERE {})", self.with_capture("z"))
            }
            // The subquery is correlated. Otherwise Postgres 15 can push it into a UNION, and then
            // returns the rows of an earlier key in a lateral join.
            5 => {
                let (column, inner, rows) = (self.column(), self.column(), self.table());
                format!(
                    "{one}.{column} = (SELECT z.{inner} FROM {rows} z WHERE {} AND {one}.v IS NOT NULL ORDER BY z.id, 1 LIMIT 1)",
                    self.with_capture("z")
                )
            }
            6 => self.equality(&one, &other),
            7 => {
                let branches = format!(
                    "SELECT {one}.id, {one}.a, {one}.b, {one}.s UNION SELECT {other}.a, {other}.b, {other}.id, {other}.s"
                );
                format!("EXISTS (SELECT FROM ({branches}) z WHERE {})", self.with_capture("z"))
            }
            _ => self.with_capture(&one),
        }
    }

    /// FROM and WHERE of a subquery whose rows `z` belong to a row of `outer`.
    fn correlated(&mut self, depth: usize, outer: &str) -> String {
        format!("FROM {} z WHERE {}", self.relation(depth.saturating_sub(1)), self.equality("z", outer))
    }

    fn equality(&mut self, one: &str, other: &str) -> String {
        if self.chance(0.1) {
            format!("{one}.s = {other}.s")
        } else {
            format!("{one}.{} = {other}.{}", self.column(), self.column())
        }
    }

    fn with_capture(&mut self, alias: &str) -> String {
        if self.captures == Captures::List || self.chance(0.4) {
            return self.everyday(alias);
        }
        let column = self.column();
        let capture =
            if self.captures == Captures::TwoIntegers { self.pick(&["$1::int", "$2::int"]) } else { "$1::int" };
        match (self.captures, self.random.random_range(0..12)) {
            (Captures::None, _) => format!("{alias}.{column} < 3"),
            (Captures::Text, 0..=4) => format!("lower({alias}.s) = lower($1)"),
            (Captures::Text, 5) => format!("upper({alias}.s) = $1"),
            (Captures::Text, 6) => format!("{alias}.{column}::text = $1"),
            (Captures::Text, _) => format!("{alias}.s = $1"),
            (_, 0) => format!("{alias}.{column} <= {capture}"),
            (_, 1) => format!("{alias}.{column} IS NOT DISTINCT FROM {capture}"),
            (Captures::TwoIntegers, 2) => format!("{alias}.{column} IN ($1::int, $2::int)"),
            _ => format!("{alias}.{column} = {capture}"),
        }
    }

    fn table(&mut self) -> String {
        format!("{}.t{}", self.schema, self.random.random_range(0..TABLES))
    }

    fn column(&mut self) -> &'static str {
        self.pick(&["id", "id", "a", "b"])
    }

    fn alias(&mut self) -> String {
        self.aliases += 1;
        format!("r{}", self.aliases)
    }

    fn one_of(&mut self, aliases: &[String]) -> String {
        aliases.choose(self.random).expect("an alias").clone()
    }

    fn pick<T: Copy>(&mut self, among: &[T]) -> T {
        *among.choose(self.random).expect("a choice")
    }

    fn chance(&mut self, probability: f64) -> bool {
        self.random.random_bool(probability)
    }
}
