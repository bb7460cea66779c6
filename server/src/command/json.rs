//! JSON.GET, JSON.MGET and JSON.TYPE: reads parts of strings that hold JSON, such as the values of
//! `json` groups. Replies and error codes follow valkey-json, the module of ElastiCache.
//!
//! A value stays a string, and no tree is built for it. Each selected part is a slice of the
//! string, so numbers keep their digits.

mod path;
mod printer;
mod select;
mod text;

use forebay_resp::Args;
use forebay_store::{Key, Keyspace};

use crate::base::error::CommandError;
use crate::command::call::Call;
use crate::command::call::options::OptionParser;
use crate::command::call::spec::{Categories, Flags, KeySpec, KeyUse, Load, Merge, Spec};
use path::JsonPath;
use printer::{Printer, Style};
use select::Selection;
use text::Json;

const READ: KeyUse = KeyUse::RO.union(KeyUse::ACCESS);

/// The legacy path of the whole document.
const ROOT: &[u8] = b".";

const COST: &str = "O(N), N being the length of the value";

pub(super) static TABLE: &[Spec] = &[
    row("json.get", -2, &[KeySpec::one(READ)]).on_keys(get).docs(
        "json",
        "7.2.0",
        COST,
        "Returns the parts of a JSON string that the paths select.",
        "key [INDENT indent] [NEWLINE newline] [SPACE space] [NOESCAPE] [path [path ...]]",
    ),
    row("json.mget", -3, &[KeySpec::range(READ, 1, -2, 1)]).on_keys(mget).split(Merge::Elements).docs(
        "json",
        "7.2.0",
        "O(N), N being the length of all values",
        "Returns the same part of several JSON strings.",
        "key [key ...] path",
    ),
    row("json.type", -2, &[KeySpec::one(READ)]).on_keys(types).docs(
        "json",
        "7.2.0",
        COST,
        "Returns the types of the parts of a JSON string that a path selects.",
        "key [path]",
    ),
];

const fn row(name: &'static str, arity: i16, keys: &'static [KeySpec]) -> Spec {
    Spec::new(name, arity, Flags::READONLY, Categories::STRING).keys(keys).load(Load::OnMiss)
}

fn get(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let (style, paths) = arguments_of_get(call.args)?;
    let mut scratch = Vec::new();
    let Some(document) = read(keyspace, &call.keys[0], &mut scratch)? else {
        call.reply.null();
        return Ok(());
    };
    let (mut selection, mut printer) = (Selection::of(document), Printer::new(style));
    // One path with `$` makes all paths return arrays.
    let is_legacy = paths.iter().all(|path| path.is_legacy);
    let is_keyed = paths.len() > 1;
    for (number, path) in paths.iter().enumerate() {
        if is_keyed {
            printer.print(if number == 0 { "{" } else { "," })?;
            printer.print(&format!("{}:", serde_json::Value::from(path.text)))?;
        }
        if !printer.print_selected(&selection.select(path)?, is_legacy)? {
            return Err(CommandError::text("NONEXISTENT JSON path does not exist"));
        }
    }
    if is_keyed {
        printer.print("}")?;
    }
    call.reply.bulk(&printer.take());
    Ok(())
}

/// Options and paths may come in any order.
fn arguments_of_get(args: Args<'_>) -> Result<(Style<'_>, Vec<JsonPath<'_>>), CommandError> {
    let (mut style, mut texts, mut options) = (Style::default(), Vec::new(), OptionParser::new(args, 2));
    let arg = |at: usize| args.get(at).unwrap_or_default();
    while options.has_more() {
        if let Some(at) = options.value("INDENT") {
            style.indent = arg(at);
        } else if let Some(at) = options.value("NEWLINE") {
            style.newline = arg(at);
        } else if let Some(at) = options.value("SPACE") {
            style.space = arg(at);
        } else if !options.flag("NOESCAPE") {
            texts.push(arg(options.at()));
            options = OptionParser::new(args, options.at() + 1);
        }
    }
    if texts.is_empty() {
        texts.push(ROOT);
    }
    Ok((style, JsonPath::parse_all(&texts)?))
}

fn mget(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let path = JsonPath::parse(call.arg(call.args.len() - 1))?;
    let (mut printer, mut scratch) = (Printer::new(Style::default()), Vec::new());
    call.reply.array(call.keys.len());
    for key in call.keys {
        match read(keyspace, key, &mut scratch)? {
            Some(document) if printer.print_selected(&Selection::of(document).select(&path)?, path.is_legacy)? => {
                call.reply.bulk(&printer.take());
            }
            _ => call.reply.null(),
        }
    }
    Ok(())
}

fn types(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    if call.args.len() > 3 {
        return Err(CommandError::Arity(call.command.full_name));
    }
    let (path, mut scratch) = (JsonPath::parse(call.args.get(2).unwrap_or(ROOT))?, Vec::new());
    let document = read(keyspace, &call.keys[0], &mut scratch)?;
    match document.map(|document| Selection::of(document).select(&path)).transpose()?.as_deref() {
        Some([first, ..]) if path.is_legacy => call.reply.simple(first.type_name()),
        Some(selected) if !path.is_legacy => {
            call.reply.array(selected.len());
            for value in selected {
                call.reply.simple(value.type_name());
            }
        }
        _ => call.reply.null(),
    }
    Ok(())
}

fn read<'v>(
    keyspace: &'v mut Keyspace<'_>,
    key: &Key<'_>,
    scratch: &'v mut Vec<u8>,
) -> Result<Option<Json<'v>>, CommandError> {
    let Some(value) = keyspace.read_string(key).map_err(|_| text::NOT_JSON)? else { return Ok(None) };
    Json::parse(value.as_bytes(scratch)).map(Some)
}
