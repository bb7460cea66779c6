//! `cjson.encode`.

use mlua::{LuaString, Table, Value};

use super::{InvalidNumbers, JsonSettings, MAX_DEPTH};
use crate::libraries::{LibraryCall, type_of};
use crate::number;

struct Encoder<'e> {
    call: &'e LibraryCall<'e>,
    settings: JsonSettings,
    json: Vec<u8>,
}

pub(super) fn encode(call: &LibraryCall<'_>) -> mlua::Result<LuaString> {
    let mut encoder = Encoder { call, settings: call.context.json.get(), json: Vec::new() };
    encoder.value(&call.args[0], 1)?;
    call.lua.create_string(encoder.json)
}

impl Encoder<'_> {
    fn value(&mut self, value: &Value, depth: usize) -> mlua::Result<()> {
        self.call.context.step_of_output(self.json.len())?;
        match (value, number::of(value)) {
            (_, Some(number)) => return self.number(number),
            (Value::Table(table), _) => return self.table(table, depth),
            (Value::String(text), _) => self.string(&text.as_bytes())?,
            (Value::Boolean(flag), _) => self.put(if *flag { "true" } else { "false" }),
            _ if value.is_nil() || value.is_null() => self.put("null"),
            _ => return Err(self.refusal(type_of(value), "type not supported")),
        }
        Ok(())
    }

    fn number(&mut self, number: f64) -> mlua::Result<()> {
        match self.settings.encodes_invalid {
            InvalidNumbers::Refused if !number.is_finite() => {
                return Err(self.refusal("number", "must not be NaN or Inf"));
            }
            InvalidNumbers::AsNull if !number.is_finite() => self.put("null"),
            _ => self.put(&number::print(number, self.settings.digits)),
        }
        Ok(())
    }

    fn string(&mut self, text: &[u8]) -> mlua::Result<()> {
        /// Escapes can make a string six times as long, so the limits are checked after each piece.
        const PIECE: usize = 4096;
        self.put("\"");
        for piece in text.chunks(PIECE) {
            self.escaped(piece);
            self.call.context.step_of_output(self.json.len())?;
        }
        self.put("\"");
        Ok(())
    }

    fn escaped(&mut self, text: &[u8]) {
        for byte in text {
            match byte {
                b'"' | b'\\' | b'/' => self.json.extend([b'\\', *byte]),
                8 => self.put("\\b"),
                12 => self.put("\\f"),
                b'\n' => self.put("\\n"),
                b'\r' => self.put("\\r"),
                b'\t' => self.put("\\t"),
                ..0x20 | 0x7f => self.put(&format!("\\u{byte:04x}")),
                _ => self.json.push(*byte),
            }
        }
    }

    fn table(&mut self, table: &Table, depth: usize) -> mlua::Result<()> {
        if depth > self.settings.encode_depth.min(MAX_DEPTH) {
            return Err(self.call.error(format!("Cannot serialise, excessive nesting ({depth})")));
        }
        let length = self.array_length(table)?;
        self.put(if length > 0 { "[" } else { "{" });
        for index in 1..=length {
            self.value(&table.raw_get(index)?, depth + 1)?;
            self.put(",");
        }
        if length == 0 {
            table.for_each(|key, value| self.member(&key, &value, depth))?;
        }
        self.json.pop_if(|last| *last == b',');
        self.put(if length > 0 { "]" } else { "}" });
        Ok(())
    }

    fn member(&mut self, key: &Value, value: &Value, depth: usize) -> mlua::Result<()> {
        match (key, number::of(key)) {
            (Value::String(name), _) => self.string(&name.as_bytes())?,
            (_, Some(number)) => {
                self.put("\"");
                self.number(number)?;
                self.put("\"");
            }
            _ => return Err(self.refusal(type_of(key), "table key must be a number or string")),
        }
        self.put(":");
        self.value(value, depth + 1)?;
        self.put(",");
        Ok(())
    }

    /// The highest index of a table whose keys are positive integers. 0 if it is written as an
    /// object.
    fn array_length(&self, table: &Table) -> mlua::Result<usize> {
        let (mut highest, mut values) = (0, 0_usize);
        for pair in table.pairs::<Value, Value>() {
            let Some(index @ 1..) = number::of(&pair?.0).and_then(number::whole) else { return Ok(0) };
            (highest, values) = (highest.max(index as usize), values + 1);
        }
        let JsonSettings { sparse_ratio, sparse_safe, converts_sparse, .. } = self.settings;
        let is_sparse = sparse_ratio > 0 && highest > values.saturating_mul(sparse_ratio).max(sparse_safe);
        if !is_sparse {
            Ok(highest)
        } else if converts_sparse {
            Ok(0)
        } else {
            Err(self.refusal("table", "excessively sparse array"))
        }
    }

    fn put(&mut self, text: &str) {
        self.json.extend_from_slice(text.as_bytes());
    }

    fn refusal(&self, kind: &str, reason: &str) -> mlua::Error {
        self.call.error(format!("Cannot serialise {kind}: {reason}"))
    }
}
