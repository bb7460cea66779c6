//! Random migrations of a followed table under load. No statement of the application fails, and no
//! key stays old.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, RwLock};
use std::thread;
use std::time::{Duration, Instant};

use forebay_redis_tests::checker::psql::Psql;
use forebay_redis_tests::database::Database;
use forebay_redis_tests::kafka::Kafka;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::server::Forebay;
use forebay_redis_tests::sizes;
use forebay_redis_tests::stop_on_drop::StopOnDrop;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

const TIMEOUT: Duration = Duration::from_secs(60);

const TOPIC: &str = "forebay";

const KEYS: u32 = 60;

/// The table as the application knows it. The group uses the names `items` and `id`.
struct Schema {
    table: &'static str,
    key: &'static str,
    is_partitioned: bool,
    /// Postgres refuses updates of a published table without a replica identity, until the feed has
    /// taken it out of the publication.
    is_published: bool,
    columns: Vec<String>,
    label: String,
    /// Makes the names of new objects unique.
    version: u32,
}

impl Schema {
    /// The statements of a random migration. The schema is then the one after it.
    fn migrate(&mut self, random: &mut StdRng) -> String {
        self.version += 1;
        let Schema { table, key, version, .. } = *self;
        let number = ["int", "bigint"][random.random_range(0..2)];
        match random.random_range(0..12) {
            0 => self.rename_table(if table == "items" { "things" } else { "items" }),
            1 => self.rename_key(if key == "id" { "code" } else { "id" }),
            2 if !self.columns.is_empty() => format!("ALTER TABLE {table} DROP COLUMN {}", self.columns.remove(0)),
            2 | 3 => {
                self.columns.push(format!("c{version}"));
                format!("ALTER TABLE {table} ADD COLUMN c{version} int DEFAULT {version}")
            }
            4 if !self.is_partitioned => format!("ALTER TABLE {table} ALTER {key} TYPE {number}"),
            4 | 5 => format!("ALTER TABLE {table} ALTER count TYPE {number} USING count + 1000"),
            6 if !self.is_partitioned && random.random() => format!(
                "CREATE UNIQUE INDEX i{version} ON {table} ({key}); \
                 ALTER TABLE {table} REPLICA IDENTITY USING INDEX i{version}"
            ),
            6 => {
                let identity =
                    ["FULL", "DEFAULT", "NOTHING"][random.random_range(0..3 - usize::from(self.is_published))];
                let altered = if self.is_partitioned && random.random() { "low" } else { table };
                format!("ALTER TABLE {altered} REPLICA IDENTITY {identity}")
            }
            7 => {
                let former = std::mem::replace(&mut self.label, format!("l{version}"));
                format!("ALTER TYPE state RENAME VALUE '{former}' TO 'l{version}'")
            }
            8 if self.is_partitioned => format!(
                "ALTER TABLE {table} DETACH PARTITION low; UPDATE low SET count = -{version}; \
                 ALTER TABLE {table} ATTACH PARTITION low FOR VALUES FROM (0) TO (30)"
            ),
            8 | 9 => format!("TRUNCATE {}", if self.is_partitioned { "low" } else { table }),
            10 => format!("DROP TABLE {table}; {}", self.create(random.random())),
            _ => {
                let partitions = if self.is_partitioned { "DROP TABLE low, high;" } else { "" };
                format!("ALTER TABLE {table} RENAME TO old{version}; {partitions} {}", self.create(random.random()))
            }
        }
    }

    fn rename_table(&mut self, name: &'static str) -> String {
        format!("ALTER TABLE {} RENAME TO {name}", std::mem::replace(&mut self.table, name))
    }

    fn rename_key(&mut self, name: &'static str) -> String {
        format!("ALTER TABLE {} RENAME {} TO {name}", self.table, std::mem::replace(&mut self.key, name))
    }

    fn create(&mut self, is_partitioned: bool) -> String {
        (self.is_partitioned, self.columns) = (is_partitioned, Vec::new());
        let Schema { table, key, label, version, .. } = self;
        let partitions = format!(
            "PARTITION BY RANGE ({key}); CREATE TABLE low PARTITION OF {table} FOR VALUES FROM (0) TO (30); \
             CREATE TABLE high PARTITION OF {table} DEFAULT"
        );
        format!(
            "CREATE TABLE {table} ({key} int PRIMARY KEY, count int, state state DEFAULT '{label}') {}; \
             INSERT INTO {table} SELECT n, {version} FROM generate_series(1, {KEYS}, 2) n",
            if is_partitioned { &partitions } else { "" }
        )
    }

    /// A write of the application.
    fn write(&self, id: u32, random: &mut StdRng) -> String {
        let Schema { table, key, .. } = self;
        match random.random_range(0..4) {
            0 => format!("DELETE FROM {table} WHERE {key} = {id}"),
            1 => format!("INSERT INTO {table} VALUES ({id}, 0) ON CONFLICT DO NOTHING"),
            _ => format!("UPDATE {table} SET count = count + 1 WHERE {key} = {id}"),
        }
    }
}

/// Runs one statement of the application, and fails with its error.
fn run(psql: &mut Psql, statement: &str) {
    let rows =
        psql.run(&format!("{statement};\n\\echo :SQLSTATE :LAST_ERROR_MESSAGE\n")).expect("the connection stays");
    assert!(rows.last().is_some_and(|row| row.starts_with("00000")), "{statement}: {rows:?}");
}

/// A node, its database, and the producer of its Kafka topic if it has one.
struct Shop {
    database: Database,
    server: Forebay,
    kafka: Option<Mutex<Kafka>>,
}

impl Shop {
    /// Reports a change as a connector would. Connectors report no migrations.
    fn report(&self, table: &str, change: &str) {
        if let Some(kafka) = &self.kafka {
            kafka
                .lock()
                .expect("no message has failed")
                .produce(TOPIC, &format!(r#"{{"table": "{table}", {change}}}"#));
        }
    }
}

/// Runs a few migrations while the application writes and a client reads. Returns the number of
/// migrations and of writes.
fn migrate_under_load(shop: &Shop, schema: &RwLock<Schema>, random: &mut StdRng) -> [u64; 2] {
    let Shop { database, server, .. } = shop;
    let (should_stop, writes) = (AtomicBool::new(false), AtomicU64::new(0));
    let mut own = StdRng::seed_from_u64(random.random());
    // The writes between two migrations. A write with its message takes much longer.
    let most_writes = if shop.kafka.is_some() { 20 } else { 400 };
    let migrations = random.random_range(1..=6);
    thread::scope(|scope| {
        let _stop = StopOnDrop::new(&should_stop);
        let writer = scope.spawn(|| {
            let mut psql = Psql::open(&database.url());
            while !should_stop.load(Relaxed) {
                let schema = schema.read().expect("no migration has failed");
                let id = own.random_range(1..=KEYS);
                run(&mut psql, &schema.write(id, &mut own));
                shop.report(schema.table, &format!(r#""op": "update", "after": {{"{}": {id}}}"#, schema.key));
                writes.fetch_add(1, Relaxed);
            }
        });
        scope.spawn(|| {
            // Loads fail while the table has another name.
            let mut client = server.connect();
            let keys: String = (1..=KEYS).map(|id| format!(" item:{id}")).collect();
            while !should_stop.load(Relaxed) {
                client.command(&format!("MGET{keys}"));
            }
        });
        let apply = |change: &mut dyn FnMut(&mut Schema) -> String| {
            let mut schema = schema.write().expect("no write has failed");
            let statements = change(&mut schema);
            println!("{statements}");
            database.sql(&statements);
            if statements == format!("TRUNCATE {}", schema.table) {
                shop.report(schema.table, r#""op": "truncate""#);
            }
        };
        for _ in 0..migrations {
            apply(&mut |schema| schema.migrate(random));
            let awaited = writes.load(Relaxed) + random.random_range(0..most_writes);
            assert!(eventually(TIMEOUT, || writes.load(Relaxed) >= awaited || writer.is_finished()));
        }
        let Schema { table, key, .. } = *schema.read().expect("no write has failed");
        if table != "items" {
            apply(&mut |schema| schema.rename_table("items"));
        }
        if key != "id" {
            apply(&mut |schema| schema.rename_key("id"));
        }
    });
    [migrations, writes.into_inner()]
}

fn migrate_with(feed: &str) {
    let mut random = StdRng::seed_from_u64(sizes::seed());
    let mut schema = Schema {
        table: "items",
        key: "id",
        is_partitioned: false,
        is_published: feed == "wal",
        columns: Vec::new(),
        label: "l0".into(),
        version: 0,
    };
    let database = Database::start(&format!("CREATE TYPE state AS ENUM ('l0'); {}", schema.create(false)));
    let groups = format!(
        "[[group]]\nname = 'item'\nkey = 'item:{{id}}'\nload = 'SELECT * FROM items WHERE id = $1'\nas = 'json'\n\
         absent_ttl = '1h'\ninvalidated_by = ['items(id)']\nfeed = '{feed}'"
    );
    let mut kafka = (feed == "kafka").then(|| Kafka::start(1));
    // With this lifetime, only the feed can remove an old value.
    let mut args = vec!["--feed-down-ttl", "1h"];
    if let Some(kafka) = &mut kafka {
        kafka.produce(TOPIC, r#"{"table": "items", "op": "truncate"}"#);
        args.extend(["--feed-brokers", kafka.addresses()]);
    }
    let server = Forebay::with_database(&database, &groups, &args);
    server.await_feed(feed);
    let shop = Shop { database, server, kafka: kafka.map(Mutex::new) };
    let values = format!(
        "SELECT 'item:' || n, (SELECT row_to_json(i) FROM items i WHERE id = n) FROM generate_series(1, {KEYS}) n"
    );
    let (schema, began) = (RwLock::new(schema), Instant::now());
    let (mut migrations, mut writes, mut longest) = (0, 0, Duration::ZERO);
    while began.elapsed() < sizes::check_time(8) {
        let done = migrate_under_load(&shop, &schema, &mut random);
        (migrations, writes) = (migrations + done[0], writes + done[1]);
        longest = longest.max(shop.database.await_same_values(&mut shop.server.connect(), &values));
    }
    println!("{feed}: {migrations} migrations and {writes} writes, none failed; no key was old after {longest:.2?}");
}

#[test]
fn random_migrations_fail_no_write_and_leave_no_old_key_with_the_log() {
    migrate_with("wal");
}

#[test]
fn random_migrations_fail_no_write_and_leave_no_old_key_with_triggers() {
    migrate_with("notify");
}

#[test]
fn random_migrations_fail_no_write_and_leave_no_old_key_with_kafka() {
    migrate_with("kafka");
}
