//! Parses the kinds of replies that the commands of the HTTP API return.

use bytes::{Buf, Bytes};
use forebay_origin::JsonText;
use forebay_resp::{Reply, ReplyHead};
use serde::ser::{Serialize, Serializer};

/// A parsed reply.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ParsedReply {
    Status(Bytes),
    Value(Bytes),
    Integer(i64),
    Null,
    /// A flat array of values. Numbers in it are decimal text.
    Array(Vec<Bytes>),
    /// The cursor and the keys of SCAN.
    Page(Bytes, Vec<Bytes>),
    /// The error line.
    Error(String),
    /// The error line of a command that `--disable-commands` names.
    Disabled(String),
    /// Any other reply.
    Other,
}

/// Alternating fields and values, as a JSON object. A name in an object must be UTF-8. If a field's
/// name is not, the hash becomes a list of pairs.
pub(super) struct Fields<'a>(pub(super) &'a [Bytes]);

impl ParsedReply {
    /// Parses a reply in RESP2.
    pub(super) fn read(mut reply: Reply) -> ParsedReply {
        let mut bytes = reply.copy_to_bytes(reply.remaining());
        ParsedReply::parse(&mut bytes).unwrap_or(ParsedReply::Other)
    }

    pub(super) fn is_wrong_type(&self) -> bool {
        matches!(self, ParsedReply::Error(line) if line.starts_with("WRONGTYPE "))
    }

    fn parse(bytes: &mut Bytes) -> Option<ParsedReply> {
        let all = bytes.clone();
        let mut rest = &all[..];
        let (head, string) = ReplyHead::take(&mut rest)?;
        bytes.advance(all.len() - rest.len());
        Some(match head.kind {
            b'+' => ParsedReply::Status(all.slice_ref(head.text)),
            b'-' => ParsedReply::Error(String::from_utf8_lossy(head.text).into_owned()),
            b':' => ParsedReply::Integer(head.number()?),
            b'$' if head.number()? < 0 => ParsedReply::Null,
            b'$' => ParsedReply::Value(all.slice_ref(string?)),
            b'*' => array(head.number()?, bytes)?,
            _ => ParsedReply::Other,
        })
    }
}

fn array(length: i64, bytes: &mut Bytes) -> Option<ParsedReply> {
    let mut values = Vec::new();
    for _ in 0..length {
        match ParsedReply::parse(bytes)? {
            ParsedReply::Value(value) => values.push(value),
            ParsedReply::Integer(number) => values.push(number.to_string().into()),
            ParsedReply::Array(keys) if length == 2 => return Some(ParsedReply::Page(values.pop()?, keys)),
            _ => return None,
        }
    }
    Some(ParsedReply::Array(values))
}

impl Serialize for Fields<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let pairs = self.0.as_chunks::<2>().0.iter().map(|pair| (JsonText::of(&pair[0]), JsonText::of(&pair[1])));
        if self.0.iter().step_by(2).all(|name| std::str::from_utf8(name).is_ok()) {
            serializer.collect_map(pairs)
        } else {
            serializer.collect_seq(pairs)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(write: impl FnOnce(&mut Reply)) -> ParsedReply {
        let mut reply = Reply::new();
        write(&mut reply);
        ParsedReply::read(reply)
    }

    #[test]
    fn replies_of_the_engine_are_parsed() {
        assert_eq!(written(Reply::ok), ParsedReply::Status("OK".into()));
        assert_eq!(written(Reply::null), ParsedReply::Null);
        assert_eq!(written(|reply| reply.integer(-3)), ParsedReply::Integer(-3));
        assert_eq!(written(|reply| reply.bulk(b"a\r\nb")), ParsedReply::Value("a\r\nb".into()));
        assert_eq!(written(|reply| reply.error("ERR no")), ParsedReply::Error("ERR no".to_owned()));
        let pairs = written(|reply| {
            reply.map(1);
            reply.bulk(b"f");
            reply.bulk(b"v");
        });
        assert_eq!(pairs, ParsedReply::Array(vec!["f".into(), "v".into()]));
    }

    #[test]
    fn invalid_replies_are_not_parsed() {
        for bytes in ["", "\r\n", "$5\r\nab\r\n", "$x\r\n", "*2\r\n:1\r\n", "*1\r\n+OK\r\n", "?\r\n"] {
            let answer = ParsedReply::parse(&mut Bytes::from_static(bytes.as_bytes()));
            assert!(matches!(answer, None | Some(ParsedReply::Other)), "{bytes:?}");
        }
    }

    #[test]
    fn a_hash_is_a_json_object_in_the_order_of_its_fields() {
        let items = ["b", "1", "a", "say \"hi\""].map(Bytes::from);
        assert_eq!(serde_json::to_string(&Fields(&items)).expect("json"), r#"{"b":"1","a":"say \"hi\""}"#);
    }

    #[test]
    fn a_hash_with_a_binary_name_is_a_list_of_pairs() {
        let items = [&b"a"[..], b"1", b"\xfe", b"\xff"].map(Bytes::from_static);
        let json = r#"[["a","1"],[{"base64":"/g=="},{"base64":"/w=="}]]"#;
        assert_eq!(serde_json::to_string(&Fields(&items)).expect("json"), json);
    }
}
