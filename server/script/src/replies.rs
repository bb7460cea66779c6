//! Converts between RESP replies and Lua values, by Redis' rules.

use std::rc::Rc;

use forebay_resp::{Protocol, Reply, ReplyHead};
use mlua::{Lua, LuaString, Table, Value};

use crate::context::Context;
use crate::error::{ScriptError, line_of};
use crate::{MAX_DEPTH, number};

/// The fields that make a table another reply than an array.
#[derive(Clone, Copy)]
enum Field {
    Err,
    Ok,
    Double,
    BigNumber,
    Verbatim,
    Map,
    Set,
}

/// In the order in which Redis looks for them.
const FIELDS: [(Field, &str); 7] = [
    (Field::Err, "err"),
    (Field::Ok, "ok"),
    (Field::Double, "double"),
    (Field::BigNumber, "big_number"),
    (Field::Verbatim, "verbatim_string"),
    (Field::Map, "map"),
    (Field::Set, "set"),
];

/// Writes the values that scripts return.
pub(crate) struct ReplyWriter {
    context: Rc<Context>,
    fields: Vec<(Field, LuaString)>,
}

/// A reply that is being written.
struct Output<'o> {
    writer: &'o ReplyWriter,
    reply: &'o mut Reply,
    /// The length of the earlier replies.
    start: usize,
}

impl ReplyWriter {
    pub(crate) fn new(lua: &Lua, context: &Rc<Context>) -> mlua::Result<ReplyWriter> {
        let fields = FIELDS.iter().map(|(field, name)| Ok((*field, lua.create_string(name)?)));
        Ok(ReplyWriter { context: Rc::clone(context), fields: fields.collect::<mlua::Result<_>>()? })
    }

    /// Writes a script's result, unless it is an error reply.
    pub(crate) fn write(&self, value: &Value, reply: &mut Reply) -> Result<(), ScriptError> {
        Ok(Output { writer: self, start: reply.len(), reply }.value(value, 0)?)
    }
}

impl Output<'_> {
    fn value(&mut self, value: &Value, depth: usize) -> mlua::Result<()> {
        let context = &self.writer.context;
        context.step_of_output(self.reply.len() - self.start)?;
        match value {
            Value::String(text) => self.reply.bulk(&text.as_bytes()),
            Value::Integer(integer) => self.reply.integer(*integer),
            // Numbers out of range become the lowest integer, as in Redis on x86.
            Value::Number(number) => self.reply.integer(number::whole(number.trunc()).unwrap_or(i64::MIN)),
            Value::Boolean(flag) if context.reply.borrow().protocol() == Protocol::Resp3 => self.reply.boolean(*flag),
            Value::Boolean(true) => self.reply.integer(1),
            Value::Table(_) if depth == MAX_DEPTH => self.reply.error("ERR reached lua stack limit"),
            Value::Table(table) => return self.table(table, depth),
            _ => self.reply.null(),
        }
        Ok(())
    }

    fn table(&mut self, table: &Table, depth: usize) -> mlua::Result<()> {
        let (mut length, mut is_sequence) = (0, true);
        table.for_each(|key: Value, _: Value| {
            length += 1;
            is_sequence &= matches!(key, Value::Integer(index) if index == length as i64);
            self.writer.context.step()
        })?;
        if !is_sequence {
            for (field, name) in &self.writer.fields {
                let value: Value = table.raw_get(name)?;
                if !value.is_nil() && self.field(*field, &value, depth)? {
                    return Ok(());
                }
            }
            length = table.sequence_values::<Value>().count();
        }
        self.reply.array(length);
        table.for_each_value(|element| self.value(&element, depth + 1))
    }

    /// Writes the reply that a field stands for. False if its value has the wrong type.
    fn field(&mut self, field: Field, value: &Value, depth: usize) -> mlua::Result<bool> {
        match (field, value) {
            (Field::Err, Value::String(line)) if depth == 0 => return Err(ScriptError(line_of(line)).into()),
            (Field::Err, Value::String(line)) => self.reply.error(&*line.as_bytes()),
            (Field::Ok, Value::String(line)) => self.reply.simple(&one_line(line)),
            (Field::Double, Value::Integer(integer)) => self.reply.double(*integer as f64),
            (Field::Double, Value::Number(number)) => self.reply.double(*number),
            (Field::BigNumber, Value::String(digits)) => self.reply.big_number(&one_line(digits)),
            (Field::Verbatim, Value::Table(parts)) => match (parts.raw_get("format")?, parts.raw_get("string")?) {
                (Value::String(format), Value::String(text)) => {
                    self.reply.verbatim(&one_line(&format), &text.as_bytes())
                }
                _ => return Ok(false),
            },
            (Field::Map, Value::Table(pairs)) => {
                self.reply.map(count_pairs(pairs)?);
                pairs
                    .for_each(|key, value| self.value(&key, depth + 1).and_then(|()| self.value(&value, depth + 1)))?;
            }
            (Field::Set, Value::Table(members)) => {
                self.reply.set(count_pairs(members)?);
                members.for_each(|member, _: Value| self.value(&member, depth + 1))?;
            }
            _ => return Ok(false),
        }
        Ok(true)
    }
}

/// The number of a table's keys.
pub(crate) fn count_pairs(table: &Table) -> mlua::Result<usize> {
    table.pairs::<Value, Value>().try_fold(0, |count, pair| pair.map(|_| count + 1))
}

fn one_line(text: &LuaString) -> String {
    line_of(text).replace(['\r', '\n'], " ")
}

/// Takes a command's reply from the start of `bytes`. The server has written it, so it is complete.
pub(crate) fn read(lua: &Lua, bytes: &mut &[u8]) -> mlua::Result<Value> {
    let (ReplyHead { kind, text: line }, content) = ReplyHead::take(bytes).ok_or_else(malformed)?;
    let wrapped = |name, value| lua.create_table_from([(name, value)]).map(Value::Table);
    let string = |text| lua.create_string(text).map(Value::String);
    match (kind, line) {
        (b'$' | b'*', b"-1") => Ok(Value::Boolean(false)),
        (b'$', _) => string(content.unwrap_or_default()),
        (b':', _) => Ok(Value::Number(parse::<i64>(line)? as f64)),
        (b'+', _) => wrapped("ok", string(line)?),
        (b'-', _) => wrapped("err", string(line)?),
        (b'*' | b'>', _) => {
            let count = parse(line)?;
            let array = lua.create_table_with_capacity(count, 0)?;
            (1..=count).try_for_each(|index| array.raw_seti(index, read(lua, bytes)?))?;
            Ok(Value::Table(array))
        }
        (b'_', _) => Ok(Value::Nil),
        (b'#', _) => Ok(Value::Boolean(line == b"t")),
        (b',', _) => wrapped("double", Value::Number(parse(line)?)),
        (b'(', _) => wrapped("big_number", string(line)?),
        (b'=', _) => {
            let (format, text) = content.unwrap_or_default().split_at_checked(4).ok_or_else(malformed)?;
            let parts = lua.create_table_from([("format", string(&format[..3])?), ("string", string(text)?)])?;
            wrapped("verbatim_string", Value::Table(parts))
        }
        (b'%' | b'~' | b'|', _) => {
            let pairs = lua.create_table()?;
            for _ in 0..parse::<usize>(line)? {
                let key = read(lua, bytes)?;
                pairs.raw_set(key, if kind == b'~' { Value::Boolean(true) } else { read(lua, bytes)? })?;
            }
            match kind {
                // Scripts do not see attributes.
                b'|' => read(lua, bytes),
                _ => wrapped(if kind == b'~' { "set" } else { "map" }, Value::Table(pairs)),
            }
        }
        _ => Err(malformed()),
    }
}

fn parse<T: std::str::FromStr>(digits: &[u8]) -> mlua::Result<T> {
    str::from_utf8(digits).ok().and_then(|digits| digits.parse().ok()).ok_or_else(malformed)
}

fn malformed() -> mlua::Error {
    ScriptError::new("the command has no reply that a script can read").into()
}
