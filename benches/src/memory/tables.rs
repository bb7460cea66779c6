//! The tables whose rows fill a cache. Each repeats a sample of rows under new ids.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use clap::ValueEnum;
use forebay_redis_tests::database::Database;

use crate::failure::Failure;

/// The name of the table in the database, and so the prefix of its keys.
pub(super) const NAME: &str = "item";

/// The characters of a row of prose, and the bytes of a random one.
const PROSE_CHARACTERS: usize = 320;
const RANDOM_BYTES: usize = 256;

const FLIGHTS: &str = "year int, month int, day int, dep_time int, sched_dep_time int, dep_delay int, arr_time int,
    sched_arr_time int, arr_delay int, carrier text, flight int, tailnum text, origin text, dest text, air_time int,
    distance int, hour int, minute int, time_hour timestamp";

const LINEITEM: &str = "l_orderkey bigint, l_partkey bigint, l_suppkey bigint, l_linenumber int, l_quantity numeric,
    l_extendedprice numeric, l_discount numeric, l_tax numeric, l_returnflag text, l_linestatus text, l_shipdate date,
    l_commitdate date, l_receiptdate date, l_shipinstruct text, l_shipmode text, l_comment text";

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Table {
    /// The flights from New York in 2013.
    Flights,
    /// The table `lineitem` of TPC-H.
    Lineitem,
    /// Pieces of Forebay's manual.
    Prose,
    /// Random bytes, in base64.
    Random,
}

/// A table in its own Postgres.
pub(super) struct Rows {
    pub(super) database: Database,
    /// The ids are 0 to this number, less one.
    pub(super) count: usize,
    /// The JSON of the sample's rows, without the opening brace.
    sample: Vec<String>,
}

impl Rows {
    /// Creates a table that is too large for a cache of `bytes` bytes.
    pub(super) fn create(table: Table, bytes: u64) -> Result<Rows, Failure> {
        let database = Database::start_with("", &[("wal_level", "logical"), ("autovacuum", "off")]);
        table.create_sample(&database).map_err(Failure::SampleRows)?;
        let sql = |text: &str| database.try_sql(text).map_err(Failure::Sql);
        let json = sql("SELECT substr(row_to_json(sample)::text, 2) FROM sample ORDER BY ctid")?;
        let sample: Vec<String> = json.lines().map(str::to_owned).collect();
        let size = sample.len();
        let count = bytes as usize * table.times_memory() / (json.len() / size);
        sql(&format!(
            "CREATE TABLE {NAME} AS SELECT 0::bigint AS id, * FROM sample LIMIT 0;
             INSERT INTO {NAME} SELECT row_number() OVER () - 1, ordered.*
             FROM generate_series(0, {count} / {size}) AS round,
                  LATERAL (SELECT * FROM sample WHERE round >= 0 ORDER BY ctid) AS ordered LIMIT {count};
             ALTER TABLE {NAME} ADD PRIMARY KEY (id)"
        ))?;
        sql(&format!("VACUUM (FREEZE, ANALYZE) {NAME}"))?;
        Ok(Rows { database, count, sample })
    }

    pub(super) fn json(&self, id: usize) -> String {
        format!(r#"{{"id":{id},{}"#, self.sample[id % self.sample.len()])
    }
}

impl Table {
    /// The JSON of all rows is this many times as large as the cache.
    fn times_memory(self) -> usize {
        match self {
            Table::Flights | Table::Lineitem => 3,
            Table::Prose | Table::Random => 2,
        }
    }

    fn create_sample(self, database: &Database) -> io::Result<()> {
        let copy = |columns, file| {
            let path = public_data()?.join(file);
            let copy = format!(r"\copy sample FROM '{}' WITH (FORMAT csv, HEADER, NULL 'NA')", path.display());
            database.sql(&format!("CREATE TABLE sample ({columns})"));
            io::Result::Ok(database.run_tool("psql", &["--no-psqlrc", "--command", &copy]))
        };
        match self {
            Table::Flights => copy(FLIGHTS, "flights.csv")?,
            Table::Lineitem => copy(LINEITEM, "lineitem.csv")?,
            Table::Prose => database.sql(&format!(
                "CREATE TABLE sample AS SELECT substr(manual, start, {PROSE_CHARACTERS}) AS body
                 FROM (SELECT $manual${}$manual$ AS manual) AS whole,
                      generate_series(1, length(manual) - {PROSE_CHARACTERS}, {PROSE_CHARACTERS}) AS start",
                manual()?
            )),
            Table::Random => database.sql(&format!(
                "CREATE TABLE sample AS
                 SELECT translate(encode(string_agg(sha256(int4send(n)), ''), 'base64'), E'\\n', '') AS body
                 FROM generate_series(0, 999999) AS n GROUP BY n / ({RANDOM_BYTES} / 32)"
            )),
        };
        Ok(())
    }
}

fn public_data() -> io::Result<PathBuf> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("sample-rows");
    let output = Command::new(script).stderr(Stdio::inherit()).output()?;
    if !output.status.success() {
        return Err(io::Error::other("benches/sample-rows has failed"));
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim_end().into())
}

/// The text of the manual, without its tables.
fn manual() -> io::Result<String> {
    let folder = fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs"))?;
    let mut pages = folder.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    pages.retain(|page| page.extension().is_some_and(|extension| extension == "md"));
    pages.sort();
    let text = pages.iter().map(fs::read_to_string).collect::<io::Result<String>>()?;
    Ok(Vec::from_iter(text.lines().filter(|line| !line.starts_with('|'))).join(" "))
}
