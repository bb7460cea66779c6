//! Commands about the connection itself: authentication, protocol and database.

use std::sync::atomic::Ordering::Relaxed;

use forebay_resp::{Args, Protocol};

use super::acl::screen;
use super::cluster::Role;
use crate::base::error::CommandError;
use crate::command::call::options::OptionParser;
use crate::command::call::spec::{Categories, Flags, Positions, Spec};
use crate::command::call::{Call, Flow};
use crate::command::session::Replies;
use crate::core::identity::REDIS_VERSION;
use crate::redis::users::user::DEFAULT;

/// Flags of PING and ECHO, which change nothing.
const ONLY_REPLIES: Flags = Flags::FAST.union(Flags::IN_SCRIPTS).union(Flags::CONTINUES_BATCH);

/// Flags of commands that may always run, even before the connection has authenticated, and while
/// data is loading.
const ALWAYS: Flags = Flags::NOSCRIPT
    .union(Flags::LOADING)
    .union(Flags::STALE)
    .union(Flags::FAST)
    .union(Flags::NO_AUTH)
    .union(Flags::ALLOW_BUSY);

const SELECT: Flags =
    Flags::IN_SCRIPTS.union(Flags::LOADING).union(Flags::STALE).union(Flags::FAST).union(Flags::SPLITS_TRANSACTION);

pub(super) const TABLE: &[Spec] = &[
    Spec::new("auth", -2, ALWAYS, Categories::CONNECTION)
        .on_node(auth)
        .secrets(|args| (1..args.len() as u32).collect())
        .docs(
            "connection",
            "1.0.0",
            "O(N), N being the number of passwords of the user",
            "Authenticates the connection.",
            "[username] password",
        ),
    Spec::new("echo", 2, ONLY_REPLIES.union(Flags::LOADING).union(Flags::STALE), Categories::CONNECTION)
        .on_node(echo)
        .docs("connection", "1.0.0", "O(1)", "Returns its argument.", "message"),
    Spec::new("hello", -1, ALWAYS.union(Flags::SPLITS_TRANSACTION), Categories::CONNECTION)
        .on_node(hello)
        .secrets(secrets_of_hello)
        .differs("`mode` is `standalone` on the port for all clients (6379), and `cluster` on the one for cluster clients (6380).")
        .docs(
            "connection",
            "6.0.0",
            "O(1)",
            "Selects the protocol version, and returns facts about the server.",
            "[protover [AUTH username password] [SETNAME clientname]]",
        ),
    Spec::new("ping", -1, ONLY_REPLIES.union(Flags::WHILE_SUBSCRIBED), Categories::CONNECTION)
        .on_node(ping)
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
        .docs("connection", "1.0.0", "O(1)", "Returns PONG, or its argument.", "[message]"),
    Spec::new("quit", -1, ALWAYS.union(Flags::IN_TRANSACTION).union(Flags::WHILE_SUBSCRIBED), Categories::CONNECTION)
        .on_node(quit)
        .deprecated("7.2.0", "closing the connection at the client")
        .docs("connection", "1.0.0", "O(1)", "Closes the connection.", ""),
    Spec::new("reset", 1, ALWAYS.union(Flags::IN_TRANSACTION).union(Flags::WHILE_SUBSCRIBED), Categories::CONNECTION).on_node(reset).docs(
        "connection",
        "6.2.0",
        "O(1)",
        "Resets the connection to its initial state.",
        "",
    ),
    Spec::new("select", 2, SELECT, Categories::CONNECTION)
        .on_node(select)
        .refused_in_cluster(select_in_cluster)
        .differs("Port 6380 has only database 0, as Redis Cluster.")
        .docs("connection", "1.0.0", "O(1)", "Selects the database of the connection.", "index"),
];

fn auth(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let users = &call.node.users;
    let (user, password) = match call.args.len() {
        2 if users.passwords_of(users.directory().default_user()).any => {
            return Err(CommandError::text(
                "ERR AUTH <password> called without any password configured for the default user. \
                 Are you sure your configuration is correct?",
            ));
        }
        2 => (DEFAULT.as_bytes(), call.arg(1)),
        3 => (call.arg(1), call.arg(2)),
        _ => return Err(CommandError::Syntax),
    };
    let flow = authenticate(call, user, password)?;
    if flow == Flow::Continue {
        call.reply.ok();
    }
    Ok(flow)
}

/// A process that has just started waits for the cluster's users before it refuses a named user.
fn authenticate(call: &mut Call<'_>, user: &[u8], password: &[u8]) -> Result<Flow, CommandError> {
    let may_be_unknown = call.node.users.is_provisional() && user != DEFAULT.as_bytes();
    if screen::log_in(call.node, call.session, user, password) {
        return Ok(Flow::Continue);
    }
    if may_be_unknown {
        return Ok(Flow::Unsettled);
    }
    call.node.telemetry.logins.failed_by_resp(call.session.client.peer.ip());
    screen::failed_login(call.node, &call.session.client, call.arg(0), user);
    Err(CommandError::WrongPass)
}

fn echo(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    call.reply.bulk(call.arg(1));
    Ok(Flow::Continue)
}

fn ping(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    match call.args.len() {
        1 | 2 if super::pubsub::pong(call) => {}
        1 => call.reply.simple("PONG"),
        2 => call.reply.bulk(call.arg(1)),
        _ => return Err(CommandError::Arity(call.command.full_name)),
    }
    Ok(Flow::Continue)
}

fn quit(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    // The client may rely on the end of the connection as soon as it has the reply: no later
    // invalidation is redirected to it.
    super::client::end_tracking(call);
    call.node.clients.leave(call.session.client.id);
    call.reply.ok();
    Ok(Flow::Close)
}

fn reset(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    super::client::end_tracking(call);
    call.node.pubsub.channels.leave(&call.session.client);
    call.session.client.write_messages(call.reply);
    let session = &mut *call.session;
    session.is_subscribed = false;
    session.end_transaction();
    session.db = 0;
    session.set_account(None);
    session.authenticated = !call.node.users.needs_password();
    session.replies = Replies::On;
    session.no_touch = false;
    session.end_readonly();
    session.client.db.store(0, Relaxed);
    session.client.protocol.store(2, Relaxed);
    session.client.no_touch.store(false, Relaxed);
    session.client.no_evict.store(false, Relaxed);
    session.client.labels.lock().name.clear();
    call.reply.set_protocol(Protocol::Resp2);
    call.reply.simple("RESET");
    Ok(Flow::Continue)
}

fn select(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let db = call.database(1)?;
    call.session.select(db);
    call.reply_ok()
}

/// An argument that is no `int` gets the handler's error.
fn select_in_cluster(args: Args<'_>) -> Option<&'static str> {
    let db = i32::try_from(forebay_store::parse_integer(args.get(1)?)?).ok()?;
    (db != 0).then_some("ERR SELECT is not allowed in cluster mode")
}

/// The arguments of HELLO.
#[derive(Default)]
struct HelloOptions<'c> {
    protocol: Option<Protocol>,
    user: Option<(&'c [u8], &'c [u8])>,
    name: Option<&'c [u8]>,
}

fn hello(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let options = HelloOptions::parse(call)?;
    if let Some((user, password)) = options.user
        && authenticate(call, user, password)? == Flow::Unsettled
    {
        return Ok(Flow::Unsettled);
    }
    if !call.session.authenticated {
        return Err(CommandError::text(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO AUTH <user> <pass> option can be \
             used to authenticate the client and select the RESP protocol version at the same time",
        ));
    }
    if let Some(name) = options.name {
        super::client::set_name(call, name)?;
    }
    if let Some(protocol) = options.protocol {
        call.reply.set_protocol(protocol);
        call.session.client.protocol.store(version_of(protocol) as u8, Relaxed);
    }
    write_server_facts(call);
    Ok(Flow::Continue)
}

impl<'c> HelloOptions<'c> {
    fn parse(call: &Call<'c>) -> Result<HelloOptions<'c>, CommandError> {
        let mut options = HelloOptions::default();
        if call.args.len() == 1 {
            return Ok(options);
        }
        options.protocol = Some(match forebay_store::parse_integer(call.arg(1)) {
            None => return Err(CommandError::text("ERR Protocol version is not an integer or out of range")),
            Some(2) => Protocol::Resp2,
            Some(3) => Protocol::Resp3,
            Some(_) => return Err(CommandError::text("NOPROTO unsupported protocol version")),
        });
        let mut parser = OptionParser::new(call.args, 2);
        while parser.has_more() {
            if let Some(at) = parser.values("AUTH", 2) {
                options.user = Some((call.arg(at), call.arg(at + 1)));
            } else if let Some(at) = parser.value("SETNAME") {
                super::client::check_name(call.arg(at))?;
                options.name = Some(call.arg(at));
            } else {
                let option = call.text(parser.at());
                return Err(CommandError::from(format!("ERR Syntax error in HELLO option '{option}'")));
            }
        }
        Ok(options)
    }
}

/// The two arguments after each AUTH, even if the command has a syntax error.
fn secrets_of_hello(args: Args<'_>) -> Positions {
    let options = (1..args.len() as u32).filter(|at| args[*at as usize].eq_ignore_ascii_case(b"AUTH"));
    options.flat_map(|at| [at + 1, at + 2]).collect()
}

fn version_of(protocol: Protocol) -> i64 {
    match protocol {
        Protocol::Resp2 => 2,
        Protocol::Resp3 => 3,
    }
}

fn write_server_facts(call: &mut Call<'_>) {
    let (protocol, reply) = (version_of(call.reply.protocol()), &mut *call.reply);
    reply.map(7);
    reply.field("server").bulk(b"redis");
    reply.field("version").bulk(REDIS_VERSION.as_bytes());
    reply.field("proto").integer(protocol);
    reply.field("id").integer(call.session.client.id as i64);
    reply.field("mode").bulk(call.session.entry_port.mode().as_bytes());
    reply.field("role").bulk(match Role::of(call.node, call.session) {
        Role::Master { .. } => &b"master"[..],
        Role::Replica { .. } => b"replica",
    });
    reply.field("modules").array(0);
}
