//! Each file of a node, damaged in each way. The tests print a table of the results.
//!
//! A node gets its groups by `forebay groups apply`, writes a dead letter, acknowledges writes that
//! the database does not take, and is killed. Each trial damages a copy of its data directory, and
//! starts a node on it. If the node refuses to start, the trial undoes the damage and starts it
//! again.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::database::Database;
use forebay_redis_tests::disk_node::{DiskNode, DiskNodeOptions};
use forebay_redis_tests::faulty_disk::FaultyDisk;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::small_disk::SmallDisk;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use regex::Regex;
use tempfile::TempDir;

use Damage::{
    Cut, DiskFull, DiskReadOnly, Flipped, FlippedOnFullDisk, NoPermission, NoSpace, ReadOnly, Removed, SlowSync,
};

const TIMEOUT: Duration = Duration::from_secs(60);
const BLOCK: usize = 4096;
const SLOW_SYNC: Duration = Duration::from_secs(1);

/// The acknowledged writes that the database lacks when the node is killed.
const WRITES: usize = 100;

const TABLE: &str = "(id int PRIMARY KEY, value text CHECK (value <> 'refused'))";
const GROUPS: &str = r#"
[[group]]
name = "item"
key = "item:{id}"
load = "SELECT value FROM items WHERE id = $1"
as = "string"
write = "behind"
save = "INSERT INTO items VALUES ($1, $2) ON CONFLICT (id) DO UPDATE SET value = excluded.value"
"#;

const NODE_ID: &str = "node-id";
const RELEASE: &str = "release";
const LOG: &str = "raft.redb";
const SUMMARY: &str = "raft.redb.summary";
const LOG_MARK: &str = "raft.redb.mark";
const JOURNAL: &str = "pending-writes";
const JOURNAL_MARK: &str = "pending-writes.mark";
const JOURNAL_CLUSTER: &str = "pending-writes.cluster";
const LETTERS: &str = "dead-letters.jsonl";
const LETTERS_MARK: &str = "dead-letters.jsonl.mark";
const FILES: [&str; 10] =
    [JOURNAL, JOURNAL_MARK, JOURNAL_CLUSTER, LETTERS, LETTERS_MARK, LOG, SUMMARY, LOG_MARK, NODE_ID, RELEASE];

/// In place of a file's name.
const ALL: &str = "*";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Damage {
    Flipped,
    Cut,
    Removed,
    NoSpace,
    ReadOnly,
    NoPermission,
    SlowSync,
    FlippedOnFullDisk,
    DiskFull,
    DiskReadOnly,
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: LD_PRELOAD")]
fn common_damage_is_reported_and_all_readable_writes_arrive() {
    let trials = [
        (JOURNAL, Flipped),
        (JOURNAL, Cut),
        (JOURNAL, NoSpace),
        (JOURNAL, NoPermission),
        (LOG, Flipped),
        (NODE_ID, Flipped),
    ];
    let crashed = &Crashed::prepare();
    thread::scope(|scope| {
        for (number, (file, damage)) in trials.into_iter().enumerate() {
            scope.spawn(move || println!("{}", Trial::new(crashed, number, file, damage).run()));
        }
    });
}

#[test]
#[ignore = "takes minutes, and needs root to mount a disk: run it by make show-disks"]
fn each_file_with_each_damage() {
    let damages = [Flipped, Cut, Removed, NoSpace, ReadOnly, NoPermission, SlowSync];
    let of_files = FILES.into_iter().flat_map(|file| damages.map(|damage| (file, damage)));
    let of_disks = [(JOURNAL, FlippedOnFullDisk), (ALL, DiskFull), (ALL, DiskReadOnly)];
    let crashed = Crashed::prepare();
    println!(
        "| File | Damage | The node | It says | Writes kept | Kept aside | Start |\n|---|---|---|---|---|---|---|"
    );
    for (number, (file, damage)) in of_files.chain(of_disks).enumerate() {
        println!("{}", Trial::new(&crashed, number, file, damage).run());
    }
}

/// The node must search all of a value for the next record, because the head of its line is gone.
#[test]
#[ignore = "needs a release build: run it by make show-disks"]
fn the_record_behind_a_large_damaged_value_is_found() {
    const LARGE: usize = 24 << 20;
    let mut random = vec![0; LARGE];
    StdRng::seed_from_u64(1).fill_bytes(&mut random);
    // At each fourth byte of this value, a line of 64 KiB seems to begin.
    let seeming_lines = [1, 0, 1, 0].repeat(LARGE / 4);
    let database = Database::start("SELECT 1");
    for (kind, value) in [("random bytes", random), ("bytes that look like lines", seeming_lines)] {
        let (data, options) = (TempDir::new().expect("a directory"), options(&database, "public"));
        let node = DiskNode::start(data.path(), &options);
        let mut client = with_groups(&node);
        assert_eq!(client.call(&[b"SET", &b"item:1"[..], &value]).expect("a reply"), b"+OK\r\n");
        assert_eq!(client.command("SET item:2 kept"), Reply::ok());
        drop(node);
        change(&data.path().join(JOURNAL), |content| content[..512].fill(0));
        let node = DiskNode::start(data.path(), &options);
        node.connect().await_reply("GET item:2", &Reply::bulk("kept"));
        println!("a start with 48 MiB of {kind} in a damaged record takes {:.2?}", node.start_time);
    }
}

/// The node keeps running, because its memory may have the only copy of keys.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: LD_PRELOAD")]
fn a_change_that_the_raft_log_cannot_store_is_not_acknowledged() {
    let database = Database::start("SELECT 1");
    let (data, disk) = (TempDir::new().expect("a directory"), FaultyDisk::build());
    let options = DiskNodeOptions { env: disk.environment(), ..options(&database, "public") };
    let node = DiskNode::start(data.path(), &options);
    assert_eq!(with_groups(&node).command("SET item:1 kept"), Reply::ok());
    disk.damage(&data.path().join(LOG));
    thread::scope(|scope| {
        let applying = scope.spawn(|| node.apply_groups(&format!("{GROUPS}ttl = '1h'")));
        await_disk_status(&node, "err");
        assert!(!applying.is_finished() || !applying.join().expect("the command ends"));
        assert!(node.output().contains("raft.redb: Input/output error"));
        assert_eq!(node.connect().command("GET item:1"), Reply::bulk("kept"));
        disk.repair();
    });
    assert!(eventually(TIMEOUT, || node.output().contains("the Raft log is written again")));
    drop(node);
    let node = DiskNode::start(data.path(), &options);
    node.connect().await_reply("GET item:1", &Reply::bulk("kept"));
    assert_eq!(node.connect().figure("forebay", "damaged_files"), 0);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: LD_PRELOAD")]
fn a_journal_that_hangs_or_fails_refuses_writes_and_reports_its_disk_until_it_works() {
    let database = Database::start("SELECT 1");
    let (data, disk) = (TempDir::new().expect("a directory"), FaultyDisk::build());
    let mut options = DiskNodeOptions { env: disk.environment(), ..options(&database, "public") };
    options.args.extend(["--on-unsure", "error"].map(str::to_owned));
    let node = DiskNode::start(data.path(), &options);
    let mut client = with_groups(&node);
    assert_eq!(["SET item:1 old", "SET item:2 old"].map(|it| client.command(it)), [Reply::ok(), Reply::ok()]);
    disk.hang(&data.path().join(JOURNAL));
    assert!(client.command("SET item:1 unknown").is_error("UNSURE"));
    assert!(client.command("SET item:2 refused").is_error("ORIGINBEHIND"));
    await_disk_status(&node, "err");
    disk.repair();
    client.await_reply("GET item:1", &Reply::bulk("unknown"));
    disk.fill(&data.path().join(JOURNAL));
    assert!(client.command("SET item:2 refused").is_error("ORIGINBEHIND"));
    assert!(eventually(TIMEOUT, || client.info("persistence", "disk_fault").is_some_and(|it| it.contains("No space"))));
    // No further write shows that the disk has room again.
    disk.repair();
    await_disk_status(&node, "ok");
    assert_eq!(client.command("GET item:2"), Reply::bulk("old"));
}

fn await_disk_status(node: &DiskNode, status: &str) {
    let mut client = node.connect();
    assert!(eventually(TIMEOUT, || client.info("persistence", "disk_status").as_deref() == Some(status)));
}

/// Whether the node starts, and words of its output.
fn expected(file: &str, damage: Damage) -> (bool, &'static str) {
    match (file, damage) {
        (JOURNAL, Flipped) => (true, "probably a write of the key \"item:"),
        (JOURNAL, Cut | Removed) => (true, "bytes are gone"),
        (JOURNAL, FlippedOnFullDisk) => (true, "cannot be kept aside"),
        (JOURNAL | LOG, SlowSync) => (true, "the disk is slow"),
        (LETTERS, Flipped) => (true, "has damaged or incomplete lines (1)"),
        (LETTERS, Cut | Removed) => (true, "bytes that this node has written"),
        (LOG, Flipped) => (true, "forms the cluster again, with the same groups"),
        (LOG, Removed) => (true, "are saved in"),
        (LOG, NoSpace) | (ALL, DiskFull) => (file == ALL, "No space left"),
        (RELEASE, Flipped) => (false, "the file `release` is damaged"),
        (JOURNAL | LOG, ReadOnly) | (JOURNAL | LOG | SUMMARY | NODE_ID | RELEASE, NoPermission) => (false, "denied"),
        (JOURNAL_MARK | LOG_MARK | LETTERS | LETTERS_MARK, ReadOnly | NoPermission) => (true, "denied"),
        (ALL, _) => (false, "Read-only file system"),
        (NODE_ID, Removed) => (true, "is missing"),
        (_, Flipped) | (JOURNAL_CLUSTER | SUMMARY | NODE_ID | RELEASE, Cut) => (true, "is damaged"),
        (_, NoSpace) => (true, "No space left"),
        // Nothing is lost: the file is not needed, or the node writes it again.
        _ => (true, ""),
    }
}

/// The data directory of the killed node, and its database.
struct Crashed {
    database: Database,
    data: TempDir,
}

impl Crashed {
    fn prepare() -> Crashed {
        let (database, data) =
            (Database::start(&format!("CREATE TABLE items {TABLE}")), TempDir::new().expect("a directory"));
        let node = DiskNode::start(data.path(), &options(&database, "public"));
        let mut client = with_groups(&node);
        assert_eq!(client.command("SET item:0 refused"), Reply::ok());
        client.await_figure("behind_dead_letters", 1);
        client.await_figure("behind_pending_keys", 0);
        database.sql("DROP TABLE items");
        for id in 1..=WRITES {
            assert_eq!(client.command(&format!("SET item:{id} {id:0>100}")), Reply::ok());
        }
        drop(node);
        let (mut names, mut listed) = (names(data.path()), FILES);
        names.sort();
        listed.sort_unstable();
        assert_eq!(names, listed, "the node writes other files than the trials damage");
        Crashed { database, data }
    }
}

struct Trial<'c> {
    crashed: &'c Crashed,
    file: &'static str,
    damage: Damage,
    /// The schema with this trial's table.
    schema: String,
    faulty: FaultyDisk,
    mounted: Option<SmallDisk>,
    data: TempDir,
}

impl<'c> Trial<'c> {
    fn new(crashed: &'c Crashed, number: usize, file: &'static str, damage: Damage) -> Trial<'c> {
        let (schema, data) = (format!("trial_{number}"), TempDir::new().expect("a directory"));
        crashed.database.sql(&format!("CREATE SCHEMA {schema}; CREATE TABLE {schema}.items {TABLE}"));
        let is_mounted = matches!(damage, FlippedOnFullDisk | DiskFull | DiskReadOnly);
        let mounted = is_mounted.then(|| SmallDisk::mount(data.path()));
        set_mode(data.path(), 0o700);
        for name in FILES {
            fs::copy(crashed.data.path().join(name), data.path().join(name)).expect("a copy");
        }
        Trial { crashed, file, damage, schema, faulty: FaultyDisk::build(), mounted, data }
    }

    /// Checks the node's behaviour, and returns the row of the table.
    fn run(&self) -> String {
        let (file, damage) = (self.file, self.damage);
        let (starts, words) = expected(file, damage);
        self.do_damage();
        let mut node = self.start();
        let start_time = node.start_time;
        assert_eq!(!node.has_ended(), starts, "{file} {damage:?}");
        let (behaviour, output) = if starts {
            (self.use_node(&node, words), node.output())
        } else {
            let output = node.output();
            assert!(output.contains("hint:"), "{file} {damage:?}");
            self.repair();
            node = self.start();
            ("ends; starts after the repair".to_owned(), output)
        };
        let kept = self.await_all_writes(&node);
        assert!(output.contains(words) && !output.contains("panicked"), "{file} {damage:?}: {output}");
        assert_eq!(kept, self.readable_writes(), "{file} {damage:?}");
        assert_eq!(kept < WRITES, output.contains("acknowledged writes may be missing"), "{file} {damage:?}");
        let (says, aside) = (self.first_complaint(&output), self.kept_aside(&node));
        let (damage, seconds) = (describe(damage), start_time.as_secs_f64());
        format!("| `{file}` | {damage} | {behaviour} | {says} | {kept} | {aside} | {seconds:.2} s |")
    }

    fn start(&self) -> DiskNode {
        let mut options =
            DiskNodeOptions { env: self.faulty.environment(), ..options(&self.crashed.database, &self.schema) };
        if (self.file, self.damage) == (LOG, Removed) {
            // Pending writes without a group become dead letters, unless the groups return first.
            *options.args.last_mut().expect("the load timeout") = "5s".to_owned();
        }
        DiskNode::start(self.data.path(), &options)
    }

    fn path(&self) -> PathBuf {
        self.data.path().join(self.file)
    }

    fn do_damage(&self) {
        let path = self.path();
        // The node writes these files at a start only if they are missing.
        let is_unwritten = matches!(self.damage, NoSpace | SlowSync)
            && [NODE_ID, RELEASE, SUMMARY, JOURNAL_CLUSTER].contains(&self.file);
        if self.damage == Removed || is_unwritten {
            fs::remove_file(&path).expect("the file is there");
        }
        match self.damage {
            // Most blocks of the Raft log are not in use.
            Flipped if self.file == LOG => change(&path, |content| {
                content.chunks_mut(BLOCK).skip(1).for_each(|block| block[8] ^= 1);
            }),
            // A flipped first digit turns each format 0.x into the later format 1.x.
            Flipped if self.file == RELEASE => change(&path, |content| content[0] ^= 1),
            Flipped | FlippedOnFullDisk => change(&path, |content| {
                let place = if self.file == JOURNAL { find(content, &format!("{:0>100}", WRITES / 2)) } else { None };
                let place = place.unwrap_or(content.len() / 2);
                content[place] ^= 1;
            }),
            Cut => change(&path, |content| content.truncate((content.len() - 1) / BLOCK * BLOCK)),
            NoSpace => self.faulty.fill(&path),
            ReadOnly => set_mode(&path, 0o400),
            NoPermission => set_mode(&path, 0o000),
            SlowSync => self.faulty.slow_down(&path, SLOW_SYNC),
            Removed | DiskFull | DiskReadOnly => {}
        }
        match &self.mounted {
            Some(disk) if self.damage == DiskReadOnly => disk.set_writable(false),
            Some(disk) => disk.fill(),
            None => {}
        }
    }

    /// Does what an operator would do. Damaged content stays, except that of the file `release`.
    fn repair(&self) {
        self.faulty.repair();
        match (&self.mounted, self.damage) {
            (Some(disk), DiskReadOnly) => disk.set_writable(true),
            (Some(disk), _) => disk.empty(),
            (None, ReadOnly | NoPermission) => set_mode(&self.path(), 0o600),
            (None, Flipped) if self.file == RELEASE => fs::remove_file(self.path()).expect("the file is there"),
            (None, _) => {}
        }
    }

    /// Makes the node write to its journal and its dead letters, waits for the `words` about the
    /// damage, and repairs the disk. Returns how the node has behaved.
    fn use_node(&self, node: &DiskNode, words: &str) -> String {
        let mut client = node.connect();
        if (self.file, self.damage) == (LOG, Removed) {
            let saved = names(self.data.path()).into_iter().find(|name| name.contains(".groups-")).expect("the groups");
            assert!(node.apply_groups(&fs::read_to_string(self.data.path().join(saved)).expect("the groups")));
        }
        client.await_figure("groups_version", 1);
        let began = Instant::now();
        // The value fits neither into the journal's last block, nor into the blocks that the Raft
        // log frees on a full disk when it shrinks.
        let log_size = fs::metadata(self.crashed.data.path().join(LOG)).expect("the log").len() as usize;
        let reply = client.command(&format!("SET item:-1 {}", "x".repeat(BLOCK + log_size)));
        let behaviour = match self.damage {
            _ if reply.is_error("ORIGINBEHIND") => "starts; refuses new writes until the repair".to_owned(),
            Removed if self.file == LOG => "starts as a new node, without its groups".to_owned(),
            SlowSync => format!("starts; a write takes {:.2} s", began.elapsed().as_secs_f64()),
            _ => "starts".to_owned(),
        };
        let is_refused = self.mounted.is_some() || (self.file, self.damage) == (JOURNAL, NoSpace);
        assert!(if is_refused { reply.is_error("ORIGINBEHIND") } else { reply == Reply::ok() }, "{reply}");
        if is_refused {
            // The pending writes need no room on the disk to reach the database.
            assert_eq!(self.await_all_writes(node), self.readable_writes());
            self.repair();
        }
        assert_eq!(client.command("SET item:-2 refused"), Reply::ok());
        assert!(eventually(TIMEOUT, || node.output().contains(words)), "{} {:?}: no `{words}`", self.file, self.damage);
        if !is_refused {
            self.repair();
        }
        client.await_figure("behind_dead_letters", 1);
        behaviour
    }

    /// Returns the number of the killed node's writes that the database gets.
    fn await_all_writes(&self, node: &DiskNode) -> usize {
        let mut client = node.connect();
        client.await_figure("groups_version", 1);
        // The node has read its journal when it serves one of its keys.
        client.command("GET item:1");
        client.await_figure("behind_pending_keys", 0);
        let query = format!("SELECT count(*) FROM {}.items WHERE value = lpad(id::text, 100, '0')", self.schema);
        self.crashed.database.sql(&query).parse().expect("a number")
    }

    /// The number of writes whose records the damage has not touched.
    fn readable_writes(&self) -> usize {
        match (self.file, self.damage) {
            (JOURNAL, Flipped | FlippedOnFullDisk) => WRITES - 1,
            (JOURNAL, Removed) => 0,
            (JOURNAL, Cut) => {
                // Each line begins with its length, without the 8 bytes of its head.
                let whole = fs::read(self.crashed.data.path().join(JOURNAL)).expect("the journal");
                let length = |at: usize| Some(u32::from_le_bytes(*whole[at..].first_chunk()?) as usize);
                let ends = std::iter::successors(Some(0), |at| Some(at + 8 + length(*at)?));
                WRITES - ends.filter(|end| *end > (whole.len() - 1) / BLOCK * BLOCK).count()
            }
            _ => WRITES,
        }
    }

    /// The first sentence of the first warning or error about a file.
    fn first_complaint(&self, output: &str) -> String {
        let complaint =
            Regex::new(r"(?:(?:WARN|ERROR) +(?:[a-z_]+::[a-z_:]+: )?|(?m:^)error: )(.*)").expect("a pattern");
        let directory = self.data.path().display().to_string();
        let mut lines = complaint.captures_iter(output).map(|found| found[1].to_owned());
        let Some(line) = lines.find(|line| line.contains(&directory) || line.contains(LETTERS)) else {
            return "nothing".to_owned();
        };
        let line = line.replace(&format!("{directory}/"), "").replace(&directory, "DIR");
        let noise =
            Regex::new(r"(\. (The|This|Unless) .*| \(os error \d+\)|[;,] (it|and) is kept as .*)").expect("a pattern");
        let ids = Regex::new(r"\b[0-9a-f]{8,}\b").expect("a pattern");
        ids.replace_all(&noise.replace_all(&line, ""), "…").into_owned()
    }

    /// Describes the files that were kept aside. Checks the modes of all files, too.
    fn kept_aside(&self, node: &DiskNode) -> String {
        let (mut aside, mut damaged) = (Vec::new(), 0);
        for name in names(self.data.path()) {
            let metadata = fs::metadata(self.data.path().join(&name)).expect("the file");
            assert_eq!(metadata.permissions().mode() & 0o777, 0o600, "{name}");
            if let Some((label, _)) = name.rsplit('.').next().and_then(|suffix| suffix.split_once('-')) {
                damaged += u64::from(label == "damaged");
                aside.extend(["damaged", "groups"].contains(&label).then(|| format!("{label}: {} B", metadata.len())));
            }
        }
        assert_eq!(node.connect().figure("forebay", "damaged_files"), damaged);
        assert!(damaged > 0 || self.readable_writes() == WRITES);
        aside.sort();
        aside.join(", ")
    }
}

fn describe(damage: Damage) -> &'static str {
    match damage {
        Flipped => "bits flipped",
        Cut => "last block cut off",
        Removed => "removed",
        NoSpace => "no space",
        ReadOnly => "read-only",
        NoPermission => "no permission",
        SlowSync => "slow fsync",
        FlippedOnFullDisk => "bits flipped, disk full",
        DiskFull => "disk full",
        DiskReadOnly => "disk read-only",
    }
}

/// After its start, a node waits for twice the load timeout before it writes to the database.
fn options(database: &Database, schema: &str) -> DiskNodeOptions {
    let url = database.url();
    let url = format!("{url}{}schema={schema}", if url.contains('?') { '&' } else { '?' });
    let args = ["--origin", &url, "--origin-load-timeout", "500ms"].map(str::to_owned).into();
    DiskNodeOptions { args, ..DiskNodeOptions::default() }
}

/// Applies the groups, and returns a connection.
fn with_groups(node: &DiskNode) -> Connection {
    assert!(node.apply_groups(GROUPS), "the groups are not applied");
    let mut client = node.connect();
    client.await_figure("groups_version", 1);
    client
}

fn change(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut content = fs::read(path).expect("the file is there");
    change(&mut content);
    fs::write(path, content).expect("the file is written");
}

fn find(content: &[u8], text: &str) -> Option<usize> {
    content.windows(text.len()).position(|window| window == text.as_bytes())
}

fn names(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).expect("a directory");
    entries.map(|entry| entry.expect("a file").file_name().to_string_lossy().into_owned()).collect()
}

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).expect("it is ours");
}
