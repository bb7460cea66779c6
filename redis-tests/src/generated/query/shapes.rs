//! The conditions of everyday SQL: optional filters, lists, loose texts, constants and functions.

use super::{Captures, Writer};

/// In the patterns, `COLUMN` and `OTHER` are columns of integers, `TEXT` is one of texts, and `KEY`
/// and `SECOND` are captures.
const OF_INTEGERS: [&str; 18] = [
    "(KEY = 0 OR COLUMN = KEY)",
    "(KEY = 0 OR COLUMN = KEY) AND (SECOND = 1 OR OTHER = SECOND)",
    "(KEY IS NULL OR COLUMN = KEY)",
    "(nullif(KEY, 0) IS NULL OR COLUMN = nullif(KEY, 0))",
    "(KEY < 2 OR COLUMN = KEY)",
    "(KEY <> 0 OR COLUMN = KEY)",
    "(KEY = 0 OR EXISTS (SELECT FROM TABLE y WHERE y.a = COLUMN AND y.id = KEY))",
    "CASE WHEN KEY > 0 THEN COLUMN = KEY ELSE OTHER = SECOND END",
    "CASE WHEN KEY > 1 THEN COLUMN = KEY ELSE true END",
    "CASE WHEN OTHER = 1 THEN COLUMN = KEY WHEN KEY = 2 THEN true END",
    "CASE WHEN EXISTS (SELECT FROM TABLE y WHERE y.a = OTHER) THEN COLUMN = KEY ELSE KEY = 0 END",
    "COLUMN IN (SELECT u.id FROM (SELECT id, a::int2 FROM TABLE UNION SELECT b, idNUMBER FROM TABLE) u WHERE u.a = KEY)",
    "COLUMN IN (SELECT z.b FROM TABLE y FULL JOIN TABLE z ON y.a = z.a AND z.s = 'x' LEFT JOIN TABLE w ON w.id = z.id WHERE w.a = KEY)",
    "COLUMN IN (SELECT y.a FROM TABLE y WHERE KEY IS NULL OR y.l @> ARRAY[KEY, SECOND])",
    "COLUMN IN (SELECT y.id FROM TABLE y WHERE KEY = ANY (y.l) OR y.l && ARRAY[SECOND, y.a])",
    "COLUMN IN (SELECT y.id FROM TABLE y WHERE y.l <@ ARRAY[KEY, 0] OR KEY = ALL (y.l))",
    "COLUMN = KEY AND SCHEMA.f(OTHER) % 2 = 1",
    "COLUMN = SCHEMA.f(KEY) % 3",
];

const OF_TEXTS: [&str; 10] = [
    "TEXT::citext = $1::text::citext",
    "TEXT = $1::text COLLATE caseless",
    "TEXT::bpchar = $1::text::bpchar",
    "($1::text = 'y' OR TEXT = $1::text)",
    "TEXT = ANY (string_to_array($1::text, '.'))",
    "COLUMN IN (SELECT y.a FROM TABLE y WHERE y.c = $1::text::citext)",
    "COLUMN IN (SELECT y.id FROM TABLE y WHERE y.p = $1::text::bpchar)",
    "COLUMN IN (SELECT y.id FROM TABLE y WHERE y.LOOSE = $1::text)",
    "COLUMN IN (SELECT u.id FROM (SELECT id, LOOSE AS t FROM TABLE UNION ALL SELECT b, s::text FROM TABLE) u WHERE u.t = $1::text)",
    "COLUMN IN (SELECT u.id FROM (SELECT id, s::text AS t FROM TABLE UNION ALL SELECT b, LOOSE FROM TABLE) u WHERE u.t = $1::text)",
];

const OF_LISTS: [&str; 8] = [
    "COLUMN = ANY (string_to_array($1::text, '.')::int[])",
    "COLUMN = ANY (string_to_array($1::text, '.')::bigint[])",
    "COLUMN::text = ANY (string_to_array($1::text, '.'))",
    "COLUMN IN (SELECT unnest(string_to_array($1::text, '.')::int[]))",
    "COLUMN IN (SELECT y.id FROM TABLE y WHERE y.l && string_to_array($1::text, '.')::int[])",
    "ARRAY[COLUMN::int] <@ string_to_array($1::text, '.')::int[]",
    "COLUMN <> ALL (string_to_array($1::text, '.')::int[])",
    "($1::text = '0' OR COLUMN = ANY (string_to_array($1::text, '.')::int[]))",
];

const CONSTANT: [&str; 15] = [
    "COLUMN = 1",
    "COLUMN <> 1",
    "COLUMN IN (0, 1, 2)",
    "COLUMN NOT IN (0, 1)",
    "COLUMN = ANY ('{2,0}')",
    "TEXT = ANY ('{Y,x,y}')",
    "COLUMN IS NULL",
    "COLUMN IS NOT NULL",
    "TEXT IN ('x', 'y', 'Y')",
    "TEXT <> 'x'",
    "TEXT = 'x' COLLATE caseless",
    "(COLUMN = NULL OR OTHER <> 2)",
    "(COLUMN IS NULL OR OTHER = 0)",
    "NOT (COLUMN = 1)",
    "NOT EXISTS (SELECT FROM TABLE y WHERE y.id = COLUMN AND y.a IS NULL)",
];

impl Writer<'_> {
    /// A condition with a capture.
    pub(super) fn everyday(&mut self, alias: &str) -> String {
        let patterns: &[&str] = match self.captures {
            Captures::None => &CONSTANT,
            Captures::Integer | Captures::TwoIntegers => &OF_INTEGERS,
            Captures::Text => &OF_TEXTS,
            Captures::List => &OF_LISTS,
        };
        self.filled(patterns, alias)
    }

    pub(super) fn constant_filter(&mut self, alias: &str) -> String {
        self.filled(&CONSTANT, alias)
    }

    fn filled(&mut self, patterns: &[&str], alias: &str) -> String {
        let words = [
            ("COLUMN", format!("{alias}.{}", self.column())),
            ("OTHER", format!("{alias}.{}", self.column())),
            ("TEXT", format!("{alias}.s")),
            ("LOOSE", self.pick(&["c", "p", "n", "n"]).to_owned()),
            ("NUMBER", self.pick(&["", "::bigint", "::numeric"]).to_owned()),
            ("KEY", "$1::int".to_owned()),
            ("SECOND", if self.captures == Captures::TwoIntegers { "$2::int" } else { "$1::int" }.to_owned()),
            ("SCHEMA", self.schema.to_owned()),
        ];
        let sql = self.pick(patterns).replacen("TABLE", &self.table(), 1).replace("TABLE", &self.table());
        format!("({})", words.iter().fold(sql, |sql, (word, text)| sql.replace(word, text)))
    }
}
