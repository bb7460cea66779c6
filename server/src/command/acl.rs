//! ACL: users and their rules. [`crate::redis::users`] has the invariant, and lists all checks.

pub(crate) mod agreed;
mod commands;
pub(crate) mod edit;
pub(crate) mod file;
pub(crate) mod rules;
pub(crate) mod screen;

use forebay_resp::{Args, Reply};

use super::server::introspection::describe::category_names;
use super::table::{Table, help};
use crate::base::error::CommandError;
use crate::command::call::spec::{Categories, Flags, Positions, Spec};
use crate::command::call::{AsyncAction, Call, Flow, UsersEdit, permission};
use crate::redis::users::log::DenialEntry;
use crate::redis::users::user::{DEFAULT, Selector};

const ANYONE: Flags = Flags::NOSCRIPT.union(Flags::LOADING).union(Flags::STALE);
const ADMIN: Flags = ANYONE.union(Flags::ADMIN);
const OF_FRONTENDS: Flags = ADMIN.union(Flags::INTERNAL).union(Flags::ONCE).union(Flags::GETS_BUSY);

/// The bits of a password from `ACL GENPASS`: without an argument, and at most.
const PASSWORD_BITS: i64 = 256;
const MAX_PASSWORD_BITS: i64 = 4096;

/// The entries that `ACL LOG` returns without an argument.
const SHOWN_ENTRIES: usize = 10;

const PER_USER: &str = "O(N), N being the number of users";

pub(super) const TABLE: &[Spec] = &[
    Spec::new("acl", -2, Flags::empty(), Categories::empty()).subcommands(ACL).docs(
        "server",
        "6.0.0",
        "Depends on subcommand.",
        "Manages users and their permissions.",
        "",
    ),
    row("forebay.users", 3, OF_FRONTENDS)
        .on_node(|_| Ok(Flow::AsyncAction(AsyncAction::Users(UsersEdit::Propose))))
        .docs(
            "server",
            "7.2.0",
            PER_USER,
            "Proposes a frontend's next version of the users. Returns its epoch, or 0 if another edit came first.",
            "version users",
        ),
];

const ACL: &[Spec] = &[
    row("cat", -2, ANYONE).on_node(categories).docs(
        "server",
        "6.0.0",
        "O(1)",
        "Lists the categories, or the commands of one.",
        "[category]",
    ),
    row("deluser", -3, ADMIN).on_node(|_| Ok(Flow::AsyncAction(AsyncAction::Users(UsersEdit::Delete)))).docs(
        "server",
        "6.0.0",
        PER_USER,
        "Removes users, and closes their connections.",
        "username [username ...]",
    ),
    row("dryrun", -4, ADMIN).on_node(dry_run).secrets(|args| from(4, args)).docs(
        "server",
        "7.0.0",
        "O(1)",
        "Checks whether a user may call a command, without running it.",
        "username command [arg [arg ...]]",
    ),
    row("genpass", -2, ANYONE).on_node(generate_password).docs(
        "server",
        "6.0.0",
        "O(1)",
        "Returns a random password in hexadecimal digits.",
        "[bits]",
    ),
    row("getuser", 3, ADMIN).on_node(get_user).docs(
        "server",
        "6.0.0",
        "O(N), N being the number of the user's rules",
        "Returns the rules of a user.",
        "username",
    ),
    help::row(Categories::empty(), "server", "6.0.0"),
    row("list", 2, ADMIN).on_node(list).docs("server", "6.0.0", PER_USER, "Lists all users with their rules.", ""),
    row("load", 2, ADMIN)
        .on_node(|_| Ok(Flow::AsyncAction(AsyncAction::Users(UsersEdit::Load))))
        .differs("Applies the connected node's file to the cluster. Users that remain keep their connections.")
        .docs("server", "6.0.0", PER_USER, "Replaces all users with those of `--aclfile`.", ""),
    row("log", -2, ADMIN).on_node(log).differs("Each node and frontend has its own log.").docs(
        "server",
        "6.0.0",
        "O(N), N being the number of entries returned",
        "Returns the latest refused commands and logins, or forgets them.",
        "[count | RESET]",
    ),
    row("save", 2, ADMIN).on_node(|_| Ok(Flow::AsyncAction(AsyncAction::Users(UsersEdit::Save)))).docs(
        "server",
        "6.0.0",
        PER_USER,
        "Writes all users to `--aclfile`.",
        "",
    ),
    row("setuser", -3, ADMIN)
        .on_node(|_| Ok(Flow::AsyncAction(AsyncAction::Users(UsersEdit::Set))))
        .secrets(|args| from(2, args))
        .differs("One call reaches all nodes, and the user survives restarts. See [users](users.md).")
        .docs("server", "6.0.0", PER_USER, "Creates a user, or changes its rules.", "username [rule [rule ...]]"),
    row("users", 2, ADMIN).on_node(names).docs("server", "6.0.0", PER_USER, "Lists the names of all users.", ""),
    row("whoami", 2, ANYONE).on_node(whoami).docs("server", "6.0.0", "O(1)", "Returns the connection's user.", ""),
];

const fn row(name: &'static str, arity: i16, flags: Flags) -> Spec {
    Spec::new(name, arity, flags, Categories::empty())
}

fn from(first: u32, args: Args<'_>) -> Positions {
    (first..args.len() as u32).collect()
}

fn categories(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let names: Vec<String> = match call.args.len() {
        2 => category_names(Categories::all()).collect(),
        3 => {
            let unknown = || format!("ERR Unknown category '{}'", call.text(2).chars().take(128).collect::<String>());
            let commands = commands::of_category(call.arg(2), Spec::listed_categories).ok_or_else(unknown)?;
            commands.iter().map(|command| command.full_name.to_owned()).collect()
        }
        _ => return Err(call.subcommand_syntax()),
    };
    call.reply.bulk_array(names);
    Ok(Flow::Continue)
}

fn dry_run(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let (directory, args) = (call.node.users.directory(), call.args.skip(3));
    let user = directory.users.get(&call.text(2)).ok_or_else(|| format!("ERR User '{}' not found", call.text(2)))?;
    let command = Table::get().named(args).ok().filter(|command| !command.is_internal());
    let command = command.ok_or_else(|| format!("ERR Command '{}' not found", call.text(3)))?;
    if !command.spec.accepts(args.len()) {
        return Err(CommandError::Arity(command.full_name));
    }
    match permission::denial(user, command, args) {
        Some(denial) => call.reply.bulk(denial.sentence(true).as_bytes()),
        None => call.reply.ok(),
    }
    Ok(Flow::Continue)
}

fn generate_password(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let bits = match call.args.len() {
        2 => PASSWORD_BITS,
        3 => call.integer(2)?,
        _ => return Err(call.subcommand_syntax()),
    };
    if !(1..=MAX_PASSWORD_BITS).contains(&bits) {
        return Err(CommandError::from(format!(
            "ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up to \
             {MAX_PASSWORD_BITS}"
        )));
    }
    let digits = (bits as usize).div_ceil(4);
    // The generator is a stream cipher that the system seeds.
    let bytes: Vec<u8> = std::iter::repeat_with(rand::random).take(digits.div_ceil(2)).collect();
    call.reply.bulk(&rules::hexadecimal(&bytes).as_bytes()[..digits]);
    Ok(Flow::Continue)
}

fn get_user(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let directory = call.node.users.directory();
    let Some(user) = directory.users.get(&call.text(2)) else {
        call.reply.null();
        return Ok(Flow::Continue);
    };
    let (passwords, reply) = (call.node.users.passwords_of(user), &mut *call.reply);
    let flags = rules::flags(user, &passwords);
    reply.map(6);
    reply.field("flags").set(flags.len());
    for flag in flags {
        reply.bulk(flag.as_bytes());
    }
    reply.field("passwords").bulk_array(passwords.hashes.iter().map(|hash| rules::hexadecimal(hash)));
    write_selector(reply, &user.selectors[0]);
    reply.field("selectors").array(user.selectors.len() - 1);
    for selector in &user.selectors[1..] {
        reply.map(3);
        write_selector(reply, selector);
    }
    Ok(Flow::Continue)
}

fn write_selector(reply: &mut Reply, selector: &Selector) {
    let [commands, keys, channels] = [rules::of_commands, rules::of_keys, rules::of_channels].map(|of| of(selector));
    for (name, rules) in [("commands", commands), ("keys", keys), ("channels", channels)] {
        reply.field(name).bulk(&rules.join(&b' '));
    }
}

fn list(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let users = &call.node.users;
    call.reply.bulk_array(users.directory().users.values().map(|user| rules::line(user, &users.passwords_of(user))));
    Ok(Flow::Continue)
}

fn log(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let count = match call.args.len() {
        2 => SHOWN_ENTRIES,
        3 if call.is(2, "reset") => {
            call.node.users.log.clear();
            call.reply.ok();
            return Ok(Flow::Continue);
        }
        3 => usize::try_from(call.integer(2)?).unwrap_or(0),
        _ => return Err(call.subcommand_syntax()),
    };
    let entries = call.node.users.log.newest(count);
    call.reply.array(entries.len());
    for entry in &entries {
        write_entry(call, entry);
    }
    Ok(Flow::Continue)
}

fn write_entry(call: &mut Call<'_>, entry: &DenialEntry) {
    let (DenialEntry { denial, context, client, count, id, created, updated }, reply) = (entry, &mut *call.reply);
    reply.map(10);
    reply.field("count").integer(*count as i64);
    let (reason, user) = (denial.reason.as_str().as_bytes(), denial.user.as_bytes());
    let texts = [("reason", reason), ("context", context.as_bytes()), ("object", &denial.object), ("username", user)];
    for (name, text) in texts {
        reply.field(name).bulk(text);
    }
    reply.field("age-seconds").double((call.now - updated).max(0) as f64 / 1000.0);
    reply.field("client-info").bulk(client.as_bytes());
    let numbers = [("entry-id", *id as i64), ("timestamp-created", *created), ("timestamp-last-updated", *updated)];
    for (name, number) in numbers {
        reply.field(name).integer(number);
    }
}

fn names(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    call.reply.bulk_array(call.node.users.directory().users.keys());
    Ok(Flow::Continue)
}

fn whoami(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    call.reply.bulk(call.session.account.as_ref().map_or(DEFAULT, |account| &account.name).as_bytes());
    Ok(Flow::Continue)
}
