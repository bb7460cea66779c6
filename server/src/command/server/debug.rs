//! DEBUG: commands for developers, and for Redis' own test suite. They need
//! `--enable-debug-command`.
//!
//! Some subcommands concern parts of Redis that Forebay does not have. They reply OK without doing
//! anything. A subcommand is left out if OK would promise an effect. For example, there is no
//! `RELOAD` and no `LOADAOF`, because there is no file to load.

mod digest;
mod inspect;
mod populate;
mod protocol;

use std::collections::BTreeSet;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use crate::base::error::CommandError;
use crate::base::guards::Guard;
use crate::base::size::parse_size;
use crate::command::call::spec::{Categories, Flags, Spec};
use crate::command::call::{Call, Flow};
use crate::command::table::help;
use crate::core::settings::Settings;

const FLAGS: Flags = Flags::ADMIN
    .union(Flags::NOSCRIPT)
    .union(Flags::LOADING)
    .union(Flags::STALE)
    .union(Flags::PROTECTED)
    .union(Flags::SYSCMD);

pub(crate) const TABLE: &[Spec] = &[Spec::new("debug", -2, FLAGS, Categories::empty())
    .on_node(debug)
    .differs("Has only some of the subcommands, which `DEBUG HELP` lists.")
    .docs(
        "server",
        "1.0.0",
        "Depends on subcommand.",
        "Inspects the server, and changes its behaviour for tests.",
        "",
    )];

/// A subcommand: its name, its handler, and the least and the most arguments, including `DEBUG` and
/// the name.
struct Subcommand {
    name: &'static str,
    least: usize,
    most: usize,
    run: fn(&mut Call<'_>) -> Result<Flow, CommandError>,
}

const fn takes(
    name: &'static str,
    least: usize,
    most: usize,
    run: fn(&mut Call<'_>) -> Result<Flow, CommandError>,
) -> Subcommand {
    Subcommand { name, least, most, run }
}

const SUBCOMMANDS: &[Subcommand] = &[
    takes("active-workers", 3, 3, active_workers),
    takes("change-repl-id", 2, 2, |call| call.reply_ok()),
    takes("dict-resizing", 3, 3, |call| call.reply_ok()),
    takes("digest", 2, 2, digest::digest),
    takes("digest-value", 2, usize::MAX, digest::digest_value),
    takes("error", 3, 3, error),
    takes("fail", 4, 4, fail),
    takes("guard", 4, 4, guard),
    takes("help", 2, 2, explain),
    takes("htstats", 3, 4, inspect::table_statistics),
    takes("htstats-key", 3, 4, inspect::table_statistics_of_key),
    takes("learn-at-first-sight", 2, 2, learn_at_first_sight),
    takes("listpack", 3, 3, inspect::listpack),
    takes("log", 3, 3, log),
    takes("object", 3, 4, inspect::object),
    takes("pause-cron", 3, 3, |call| set_switch(call, |settings| &settings.housekeeping, true)),
    takes("populate", 3, 5, populate::populate),
    takes("protocol", 3, 3, protocol::protocol),
    takes("quicklist-packed-threshold", 3, 3, quicklist_packed_threshold),
    takes("replybuffer", 4, 4, reply_buffer),
    takes("sdslen", 3, 3, inspect::string_lengths),
    takes("set-active-expire", 3, 3, |call| set_switch(call, |settings| &settings.active_expire, false)),
    takes("set-disable-deny-scripts", 3, 3, |call| set_switch(call, |settings| &settings.scripts_may_debug, false)),
    takes("set-skip-checksum-validation", 3, 3, |call| call.reply_ok()),
    takes("sleep", 3, 3, sleep),
    takes("worker", 2, 2, worker),
];

/// The places within a task's work at which `DEBUG FAIL` can cause a panic, and the tasks that may
/// not have run yet.
const FAIL_POINTS: [&str; 6] = ["feed-event", "housekeeping", "journal", "save", "write-batch", "write-result"];

fn debug(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let count = call.args.len();
    let fits = |known: &&Subcommand| call.is(1, known.name) && (known.least..=known.most).contains(&count);
    match SUBCOMMANDS.iter().find(fits) {
        Some(known) => (known.run)(call),
        None => Err(call.subcommand_syntax()),
    }
}

fn explain(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    help::list(
        call,
        &[
            ("ACTIVE-WORKERS <count>", "Pack busy connections onto this many of the workers that --threads sets."),
            ("CHANGE-REPL-ID", "No effect: this server does not use Redis' replication."),
            ("DICT-RESIZING <0|1>", "No effect: the tables always resize as needed."),
            ("DIGEST", "Return a signature of all stored data."),
            ("DIGEST-VALUE <key> [<key> ...]", "Return the signatures of the values of these keys."),
            ("ERROR <string>", "Reply with this error."),
            ("FAIL <task> <times>", "Make a background task panic this many times."),
            ("GUARD <name> <0|1>", "Switch off (0), or on (1), a mechanism that prevents outdated replies."),
            ("HTSTATS <dbid>", "Return the number of keys in a database, and how many of them expire."),
            ("HTSTATS-KEY <key>", "Return the number of fields in the hash table of the key."),
            ("LEARN-AT-FIRST-SIGHT", "Make the Postgres port wait until each new query is cached or refused."),
            ("LISTPACK <key>", "Check that the value of the key has the encoding listpack."),
            ("LOG <message>", "Write the message to the log."),
            ("OBJECT <key>", "Return how the value of the key is stored."),
            ("PAUSE-CRON <0|1>", "Suspend the background work of the server (1), or resume it (0)."),
            (
                "POPULATE <count> [<prefix>] [<size>]",
                "Create string keys <prefix>:<number>. The default prefix is key. Existing keys stay as they are.",
            ),
            (
                "PROTOCOL <type>",
                "Reply with a value of the type: string, integer, double, bignum, null, array, set,\nmap, attrib, push, verbatim, true, false.",
            ),
            ("QUICKLIST-PACKED-THRESHOLD <size>", "No effect: there are no quicklists."),
            (
                "REPLYBUFFER <PEAK-RESET-TIME <NEVER|RESET|ms> | RESIZING <0|1>>",
                "No effect: idle connections have no reply buffers.",
            ),
            ("SDSLEN <key>", "Return the lengths of the key and its string, and their memory usage."),
            ("SET-ACTIVE-EXPIRE <0|1>", "Set whether expired keys are removed before a client reads them."),
            ("SET-DISABLE-DENY-SCRIPTS <0|1>", "Set whether scripts may call DEBUG."),
            ("SET-SKIP-CHECKSUM-VALIDATION <0|1>", "No effect: there are no dumps to check."),
            ("SLEEP <seconds>", "Suspend this connection. Fractions are allowed."),
            ("WORKER", "Return the number of the worker thread that serves this connection."),
        ],
    )
}

/// Switches a setting on if the argument is not 0, and off otherwise. With `inverted`, switches it
/// off if the argument is not 0, and on otherwise.
fn set_switch(call: &mut Call<'_>, switch: fn(&Settings) -> &AtomicBool, inverted: bool) -> Result<Flow, CommandError> {
    let on = call.integer(2).is_ok_and(|number| number != 0);
    switch(&call.node.settings).store(on != inverted, Relaxed);
    call.reply_ok()
}

fn active_workers(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    if !call.node.packing.activate(usize::try_from(call.integer(2)?).unwrap_or_default()) {
        return Err(CommandError::text("ERR the node needs --threads, and the count must be between 1 and its value"));
    }
    call.reply_ok()
}

fn worker(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    call.reply.integer(call.session.worker as i64);
    Ok(Flow::Continue)
}

fn fail(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let names: BTreeSet<_> = forebay_tasks::failures().into_keys().chain(FAIL_POINTS).collect();
    let Some(name) = names.iter().find(|name| call.is(2, name)) else {
        return Err(CommandError::from(format!(
            "ERR unknown task; the tasks are {}",
            Vec::from_iter(names).join(", ")
        )));
    };
    let times =
        u32::try_from(call.integer(3)?).map_err(|_| CommandError::text("ERR the number of times is out of range"))?;
    forebay_tasks::inject(name, times);
    call.reply_ok()
}

/// Test suites run most statements only once.
fn learn_at_first_sight(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    call.node.cache.queries.is_eager.store(true, std::sync::atomic::Ordering::Relaxed);
    call.reply_ok()
}

fn guard(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let Some(guard) = Guard::ALL.into_iter().find(|guard| call.is(2, guard.as_str())) else {
        let names: Vec<&str> = Guard::ALL.iter().map(|guard| guard.as_str()).collect();
        return Err(CommandError::from(format!("ERR unknown guard; the guards are {}", names.join(", "))));
    };
    let is_on = call.integer(3)? != 0;
    if is_on {
        tracing::info!(guard = guard.as_str(), "DEBUG GUARD has switched a guard on");
    } else {
        tracing::warn!(
            guard = guard.as_str(),
            "DEBUG GUARD has switched a guard off, so clients can get wrong replies"
        );
    }
    call.node.guards.set(guard, is_on);
    if let Some(kind) = guard.rule_kind() {
        kind.set(is_on);
    }
    if let Some(member) = call.node.member() {
        member.replication.guards.set(guard, is_on);
    }
    call.reply_ok()
}

fn error(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    call.reply.error(call.arg(2));
    Ok(Flow::Continue)
}

fn log(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    tracing::warn!(message = %call.text(2), "DEBUG LOG");
    call.reply_ok()
}

fn sleep(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let seconds: f64 = call.text(2).parse().unwrap_or(0.0);
    call.reply.ok();
    Ok(Flow::Sleep(Duration::try_from_secs_f64(seconds).unwrap_or_default()))
}

fn quicklist_packed_threshold(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    const MOST: u64 = 4 << 30;
    match parse_size(&call.text(2)) {
        Some(0..MOST) => call.reply_ok(),
        _ => Err(CommandError::text("ERR argument must be a memory value bigger than 1 and smaller than 4gb")),
    }
}

fn reply_buffer(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    if call.is(2, "peak-reset-time") {
        if !call.is(3, "never") && !call.is(3, "reset") {
            call.integer(3)?;
        }
        return call.reply_ok();
    }
    if call.is(2, "resizing") { call.reply_ok() } else { Err(call.subcommand_syntax()) }
}
