//! `cjson.decode`. Unlike a strict parser, it takes strings that are not UTF-8, and numbers such as
//! `inf`.

use mlua::Value;

use super::{JsonSettings, MAX_DEPTH};
use crate::libraries::LibraryCall;

struct Decoder<'d> {
    call: &'d LibraryCall<'d>,
    settings: JsonSettings,
    json: &'d [u8],
    at: usize,
    /// The start of the last token, for errors.
    token_at: usize,
}

enum Token {
    /// One of `{}[],:`.
    Mark(u8),
    Scalar(Value),
    End,
    Invalid(&'static str),
}

pub(super) fn decode(call: &LibraryCall<'_>) -> mlua::Result<Value> {
    let json = call.string(1)?.as_bytes();
    if json.first_chunk::<2>().is_some_and(|start| start.contains(&0)) {
        return Err(call.error("JSON parser does not support UTF-16 or UTF-32"));
    }
    let mut decoder = Decoder { call, settings: call.context.json.get(), json: &json, at: 0, token_at: 0 };
    let first = decoder.token()?;
    let value = decoder.value(first, 1)?;
    match decoder.token()? {
        Token::End => Ok(value),
        other => Err(decoder.expected("the end", &other)),
    }
}

impl Decoder<'_> {
    fn value(&mut self, token: Token, depth: usize) -> mlua::Result<Value> {
        self.call.context.step()?;
        match token {
            Token::Scalar(value) => Ok(value),
            Token::Mark(b'[' | b'{') if depth > self.settings.decode_depth.min(MAX_DEPTH) => {
                let at = self.at;
                Err(self.call.error(format!("Found too many nested data structures ({depth}) at character {at}")))
            }
            Token::Mark(b'[') => self.table(b']', "comma or array end", depth),
            Token::Mark(b'{') => self.table(b'}', "comma or object end", depth),
            other => Err(self.expected("value", &other)),
        }
    }

    /// Reads the rest of an array or object, up to `end`.
    fn table(&mut self, end: u8, after_value: &str, depth: usize) -> mlua::Result<Value> {
        let table = self.call.lua.create_table()?;
        for index in 1.. {
            let mut token = self.token()?;
            if index == 1 && matches!(token, Token::Mark(mark) if mark == end) {
                break;
            }
            let mut key = Value::Integer(index);
            if end == b'}' {
                key = self.member_name(token)?;
                token = self.token()?;
            }
            table.raw_set(key, self.value(token, depth + 1)?)?;
            match self.token()? {
                Token::Mark(b',') => {}
                Token::Mark(mark) if mark == end => break,
                other => return Err(self.expected(after_value, &other)),
            }
        }
        Ok(Value::Table(table))
    }

    fn member_name(&mut self, token: Token) -> mlua::Result<Value> {
        let Token::Scalar(name @ Value::String(_)) = token else {
            return Err(self.expected("object key string", &token));
        };
        match self.token()? {
            Token::Mark(b':') => Ok(name),
            other => Err(self.expected("colon", &other)),
        }
    }

    fn token(&mut self) -> mlua::Result<Token> {
        self.at += self.json[self.at..].iter().take_while(|byte| b" \t\n\r".contains(byte)).count();
        self.token_at = self.at;
        let rest = &self.json[self.at..];
        let (len, token) = match rest {
            [] | [0, ..] => (0, Token::End),
            [mark @ (b'{' | b'}' | b'[' | b']' | b',' | b':'), ..] => (1, Token::Mark(*mark)),
            [b'"', ..] => return self.string(),
            _ if rest.starts_with(b"true") => (4, Token::Scalar(Value::Boolean(true))),
            _ if rest.starts_with(b"false") => (5, Token::Scalar(Value::Boolean(false))),
            _ if rest.starts_with(b"null") => (4, Token::Scalar(Value::NULL)),
            _ => match (number(rest, self.settings.decodes_invalid), rest[0]) {
                (Some((len, number)), _) => (len, Token::Scalar(Value::Number(number))),
                (None, b'-' | b'0'..=b'9') => (0, Token::Invalid("invalid number")),
                (None, _) => (0, Token::Invalid("invalid token")),
            },
        };
        self.at += len;
        Ok(token)
    }

    fn string(&mut self) -> mlua::Result<Token> {
        let mut text = Vec::new();
        self.at += 1;
        let reason = loop {
            let plain = self.json[self.at..].iter().take_while(|byte| !b"\"\\\0".contains(byte)).count();
            text.extend_from_slice(&self.json[self.at..][..plain]);
            self.at += plain;
            let (len, character) = match &self.json[self.at..] {
                [b'"', ..] => {
                    self.at += 1;
                    return Ok(Token::Scalar(Value::String(self.call.lua.create_string(text)?)));
                }
                rest @ [b'\\', b'u', ..] => match unicode_escape(rest) {
                    Some(escape) => escape,
                    None => break "invalid unicode escape code",
                },
                [b'\\', rest @ ..] => match b"\"\\/bfnrt".iter().position(|known| Some(known) == rest.first()) {
                    Some(at) => (2, char::from(b"\"\\/\x08\x0c\n\r\t"[at])),
                    None => break "invalid escape code",
                },
                _ => break "unexpected end of string",
            };
            text.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
            self.at += len;
        };
        self.token_at = self.at;
        Ok(Token::Invalid(reason))
    }

    fn expected(&self, expected: &str, found: &Token) -> mlua::Error {
        let found = match found {
            Token::Mark(b'{') => "T_OBJ_BEGIN",
            Token::Mark(b'}') => "T_OBJ_END",
            Token::Mark(b'[') => "T_ARR_BEGIN",
            Token::Mark(b']') => "T_ARR_END",
            Token::Mark(b':') => "T_COLON",
            Token::Mark(_) => "T_COMMA",
            Token::Scalar(Value::String(_)) => "T_STRING",
            Token::Scalar(Value::Number(_)) => "T_NUMBER",
            Token::Scalar(Value::Boolean(_)) => "T_BOOLEAN",
            Token::Scalar(_) => "T_NULL",
            Token::End => "T_END",
            Token::Invalid(reason) => reason,
        };
        self.call.error(format!("Expected {expected} but found {found} at character {}", self.token_at + 1))
    }
}

/// Reads `\uXXXX`, or two of them that are a surrogate pair. Returns their length and the
/// character.
fn unicode_escape(text: &[u8]) -> Option<(usize, char)> {
    let unit = |at: usize| {
        let digits = text.get(at..at + 6)?.strip_prefix(b"\\u")?;
        digits.iter().try_fold(0, |unit, digit| Some(unit << 4 | char::from(*digit).to_digit(16)? as u16))
    };
    let character = char::decode_utf16([0, 6].into_iter().map_while(unit)).next()?.ok()?;
    Some((6 * character.len_utf16(), character))
}

/// Reads the number at the start of `text`, and returns its length, too. If `is_lenient`, it may
/// also be hexadecimal, infinite or NaN, and begin with `+` or zeros.
fn number(text: &[u8], is_lenient: bool) -> Option<(usize, f64)> {
    let len = text.iter().take_while(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(byte)).count();
    let word = str::from_utf8(&text[..len]).ok()?;
    let (sign, digits) = word.strip_prefix('-').map_or((1.0, word), |digits| (-1.0, digits));
    let is_strict = matches!(digits.as_bytes(), [b'1'..=b'9', ..] | [b'0'] | [b'0', b'.' | b'e' | b'E', ..]);
    let number = match digits.strip_prefix("0x").or(digits.strip_prefix("0X")) {
        Some(hex) => sign * u64::from_str_radix(hex, 16).ok()? as f64,
        None => word.parse().ok()?,
    };
    (is_strict || is_lenient && text[0] != b'.').then_some((len, number))
}
