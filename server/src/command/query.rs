//! `FOREBAY.QUERY`, `FOREBAY.PORT`, and the commands around them.
//!
//! The client's process turns a request into a key, and the engine runs `FOREBAY.ROWS` on that key.
//! So a query is routed, loaded and read at replicas like a GET.

use std::time::Duration;

use forebay_cluster::membership::groups::ListedQuery;
use forebay_origin::{KeyError, QueryKey, QueryText, TextError, is_handle, is_query_key, key_of, split_result};
use forebay_resp::{Args, Reply};
use forebay_store::Keyspace;

use super::call::spec::{Categories, Flags, KeySpec, KeyUse, Load, Positions, Spec};
use super::call::{AsyncAction, Call, Flow};
use crate::base::error::CommandError;
use crate::cache::queries::{Bypass, OFF, Offer};

/// The name of the command that reads a query's key.
pub(crate) const ROWS: &[u8] = b"forebay.rows";

/// The third argument of `FOREBAY.ROWS` is a digest for `FOREBAY.QUERY`. Otherwise it says whether
/// the request comes from a sidecar, or from a node's own port, which needs no `--queries`.
const OF_SIDECAR: &[u8] = b"sidecar";
const OF_NODE: &[u8] = b"node";
/// As [`OF_SIDECAR`], for a sidecar that wants to keep a local copy.
const OF_HOLDER: &[u8] = b"holder";

/// The second element of a bypass. A text does not show whether its statement writes.
const EFFECT: &[u8] = b"unknown";

/// These commands are not in `@read`, because they show any row that Forebay's login may read.
const ON_NODE: Flags = Flags::NOSCRIPT.union(Flags::NO_MULTI);

pub(super) const TABLE: &[Spec] = &[
    Spec::new("forebay.port", -2, ON_NODE, Categories::DANGEROUS)
        .on_node(port)
        .secrets(all_arguments)
        .tips(&["nondeterministic_output"])
        .docs(
            "generic",
            "7.2.0",
            "O(N), N being the size of the result",
            "Serves the Postgres port of a sidecar. Its arguments are internal.",
            "request [argument ...]",
        ),
    Spec::new("forebay.queries", 1, ON_NODE, Categories::ADMIN.union(Categories::DANGEROUS))
        .on_node(|_| Ok(Flow::AsyncAction(AsyncAction::ListQueries)))
        .tips(&["nondeterministic_output"])
        .docs(
            "server",
            "7.2.0",
            "O(N), N being the number of queries",
            "Lists the learned queries, each with its hits and the time saved, or the reason why it is not cached.",
            "",
        ),
    Spec::new("forebay.query", -2, ON_NODE, Categories::DANGEROUS)
        .on_node(|_| Ok(Flow::Query))
        .secrets(all_arguments)
        .tips(&["nondeterministic_output"])
        .docs(
            "generic",
            "7.2.0",
            "O(N), N being the size of the text and of the result",
            "Returns the rows of an SQL query from the cache, or the reason why the client must run the query itself.",
            "sql-or-digest [parameters [types]]",
        ),
    Spec::new(
        "forebay.rows",
        -3,
        Flags::READONLY.union(Flags::INTERNAL).union(Flags::OF_QUERIES).union(Flags::GETS_BUSY),
        Categories::empty(),
    )
    .keys(&[KeySpec::one(KeyUse::RO.union(KeyUse::ACCESS))])
    .load(Load::OnMiss)
    .on_keys(rows)
    .secrets(all_arguments)
    .docs("generic", "7.2.0", "O(1)", "Answers FOREBAY.QUERY for one key.", "key digest [cost sql refusal]"),
];

/// A request for `FOREBAY.QUERY`, as the arguments of `FOREBAY.ROWS`.
pub(crate) struct QueryRequest<'r> {
    key: QueryKey,
    digest: &'r [u8],
    /// `None` if the client has sent a digest.
    text: Option<QueryText>,
}

impl<'r> QueryRequest<'r> {
    /// `None` if the request needs no key. The reply is written then.
    ///
    /// # Errors
    /// When an argument has the wrong form.
    #[inline]
    pub(crate) fn read(args: Args<'r>, reply: &mut Reply) -> Result<Option<QueryRequest<'r>>, CommandError> {
        let (Some(query), None) = (args.get(1), args.get(4)) else { return Err(CommandError::Syntax) };
        let Some(parameters) = args.get(2) else {
            bypass(reply, &Bypass::once("the request has no parameters; send [] for none"));
            return Ok(None);
        };
        let text =
            match (!is_handle(query)).then(|| QueryText::parse(query, args.get(3).unwrap_or_default())).transpose() {
                Ok(text) => text,
                Err(error @ TextError::Types) => return Err(format!("ERR {error}").into()),
                Err(reason) => {
                    bypass(reply, &Bypass::for_long(&reason.to_string()));
                    return Ok(None);
                }
            };
        match key_of(text.as_ref().map_or(query, |text| text.handle.as_bytes()), parameters) {
            Ok(key) => Ok(Some(QueryRequest { key, digest: query, text })),
            Err(reason @ KeyError::TooLong) => {
                bypass(reply, &Bypass::once(&reason.to_string()));
                Ok(None)
            }
            Err(error) => Err(format!("ERR {error}").into()),
        }
    }

    /// Calls `run` with the arguments.
    #[inline]
    pub(crate) fn with_args<T>(&self, run: impl FnOnce(Args<'_>) -> T) -> T {
        let Some(QueryText { sql, handle, refusal, .. }) = &self.text else {
            return run(Args::from(&[ROWS, &self.key, self.digest]));
        };
        let [handle, sql, refusal] = [handle, sql, refusal.unwrap_or_default()].map(str::as_bytes);
        run(Args::from(&[ROWS, &self.key, handle, b"", sql, refusal]))
    }
}

/// A request of `FOREBAY.PORT` that waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PortRequest {
    Sync,
    Commit,
    Facts,
    Aside,
    Holder(HolderRequest),
}

/// A request about a sidecar's local copies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HolderRequest {
    Hold,
    Changes,
    Release,
}

/// The requests are those of `server/port/src/cluster.rs`.
fn port(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let request = match (call.arg(1), call.args.len()) {
        (b"READ", 3 | 4) | (b"OFFER", 6) if is_query_key(call.arg(2)) => return Ok(Flow::PortRead),
        (b"SYNC", 3 | 4) => PortRequest::Sync,
        (b"COMMIT", 3) => PortRequest::Commit,
        (b"FACTS", 5) => PortRequest::Facts,
        (b"ASIDE", 3) => PortRequest::Aside,
        // The reads at a frontend do not pass one member.
        (b"HOLD", 2) if call.node.is_frontend() => {
            return Err(CommandError::text("ERR a frontend serves no local copies"));
        }
        (b"HOLD", 2) => PortRequest::Holder(HolderRequest::Hold),
        (b"CHANGES", 5) => PortRequest::Holder(HolderRequest::Changes),
        (b"RELEASE", 3) => PortRequest::Holder(HolderRequest::Release),
        _ => return Err(CommandError::Syntax),
    };
    if call.node.is_frontend() {
        return Ok(Flow::AsyncAction(AsyncAction::AtMember));
    }
    if !call.session.caller.is_postgres_port && !call.node.cache.opens_queries() {
        return Err(format!("ERR {OFF}").into());
    }
    Ok(Flow::AsyncAction(AsyncAction::Port(request)))
}

/// Calls `run` with the arguments of `FOREBAY.ROWS` for a `READ` or an `OFFER` of `FOREBAY.PORT`.
#[inline]
pub(crate) fn with_port_args<T>(args: Args<'_>, is_of_node: bool, run: impl FnOnce(Args<'_>) -> T) -> T {
    let (key, sender) = (args.get(2).unwrap_or_default(), if is_of_node { OF_NODE } else { OF_SIDECAR });
    match args.get(3).zip(args.get(4)).zip(args.get(5)) {
        Some(((definition, refusal), cost)) => run(Args::from(&[ROWS, key, sender, cost, definition, refusal])),
        None => run(Args::from(&[ROWS, key, if holder_of_read(args).is_some() { OF_HOLDER } else { sender }])),
    }
}

/// The holder that a `READ` of `FOREBAY.PORT` names.
#[inline]
pub(crate) fn holder_of_read<'a>(args: Args<'a>) -> Option<&'a [u8]> {
    args.get(3).filter(|_| args.len() == 4)
}

fn rows(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let (cache, key, is_of_port) = (&call.node.cache, &call.keys[0], !is_handle(call.arg(2)));
    if call.arg(2) != OF_NODE && !cache.opens_queries() {
        bypass(call.reply, &Bypass::for_long(OFF));
        return Ok(());
    }
    if !cache.answers_query(key.bytes()) {
        let word = |at| call.args.get(at).and_then(|word| str::from_utf8(word).ok());
        let (cost_us, refusal) = (word(3).and_then(|it| it.parse().ok()), word(5).filter(|reason| !reason.is_empty()));
        let offer = word(4).map(|sql| Offer { sql, refusal, cost_us });
        bypass(call.reply, &cache.bypass(key.bytes(), offer));
        return Ok(());
    }
    if cache.freshness.bypass.is_on() {
        let reason = "the change feed is behind a commit".into();
        bypass(call.reply, &Bypass { reason, pause: Duration::from_millis(20), inputs: None });
        return Ok(());
    }
    if is_of_port && call.args.len() > 3 {
        call.reply.ok();
        return Ok(());
    }
    let (value, mut digits) = (keyspace.read_string(key)?, Vec::new());
    let value = value.as_ref().map(|value| value.as_bytes(&mut digits));
    if let Some(result) = value.filter(|_| is_of_port) {
        // A holder must not keep such a value, because its invalidation could come too late.
        if call.session.run.has_uncached_value && call.arg(2) == OF_HOLDER {
            call.reply.array(1);
        }
        call.reply.bulk(result);
    } else if let Some([columns, rows]) = value.and_then(split_result) {
        call.reply.bulk_array([b"rows", call.arg(2), columns, rows]);
    } else {
        // This reply is discarded if the key can be loaded.
        bypass(call.reply, &Bypass::once("the database has returned no result for it"));
    }
    Ok(())
}

fn bypass(reply: &mut Reply, Bypass { reason, pause, inputs }: &Bypass) {
    reply.array(4);
    reply.bulk(b"bypass");
    match inputs {
        // Only a query of the Postgres port has inputs.
        Some(inputs) => reply.bulk(&serde_json::to_vec(inputs).unwrap_or_default()),
        None => reply.bulk(EFFECT),
    }
    reply.bulk_integer(pause.as_millis() as i64);
    reply.bulk(reason.as_bytes());
}

/// Writes the reply to `FOREBAY.QUERIES`.
pub(crate) fn write_queries(reply: &mut Reply, queries: Vec<ListedQuery>) {
    reply.array(queries.len());
    for ListedQuery { digest, sql, hits, misses, saved_ms, reason } in queries {
        let mut facts = super::forebay::Facts::new();
        facts.text("digest", digest);
        facts.text("sql", sql);
        facts.number("hits", hits as i64);
        facts.number("misses", misses as i64);
        facts.number("saved_ms", saved_ms);
        facts.text("reason", reason.unwrap_or_default());
        facts.write(reply);
    }
}

fn all_arguments(args: Args<'_>) -> Positions {
    (1..args.len() as u32).collect()
}
