//! Keys and values in JSON.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};

/// Any bytes. UTF-8 becomes a JSON string, and other bytes an object with the field `base64`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(untagged)]
pub enum JsonText {
    Utf8(String),
    Binary { base64: String },
}

impl JsonText {
    /// Lists show this many bytes of a key, because a key can have 512 MB.
    pub const KEY_BYTES: usize = 1024;

    pub fn of(bytes: &[u8]) -> JsonText {
        JsonText::cut(bytes, usize::MAX)
    }

    /// A key for a list.
    pub fn key(bytes: &[u8]) -> JsonText {
        JsonText::cut(bytes, JsonText::KEY_BYTES)
    }

    /// At most `limit` bytes. UTF-8 is cut between two characters.
    pub fn cut(bytes: &[u8], limit: usize) -> JsonText {
        let kept = &bytes[..bytes.len().min(limit)];
        match std::str::from_utf8(kept) {
            Ok(text) => JsonText::Utf8(text.to_owned()),
            Err(error) if error.error_len().is_none() && bytes.len() > limit => {
                JsonText::of(&kept[..error.valid_up_to()])
            }
            Err(_) => JsonText::Binary { base64: STANDARD.encode(kept) },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cut_keeps_text_readable_and_other_bytes_exact() {
        assert_eq!(JsonText::cut("aé".as_bytes(), 2), JsonText::Utf8("a".to_owned()));
        assert_eq!(JsonText::cut(b"a\xc3", 2), JsonText::Binary { base64: "YcM=".to_owned() });
    }
}
