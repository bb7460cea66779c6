//! The names of a learned query and of its keys.
//!
//! A key is [`KEY_PREFIX`], the query's digest, and the JSON array of its parameters. A client gets a
//! *handle*: `#`, the digest, and the places of the folded lists, such as `.2x3` for three parameters
//! from the third one on. So every node finds the key without having seen the text.

use std::fmt;
use std::ops::Range;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use sha2::{Digest, Sha256};
use smallvec::SmallVec;

pub(super) const KEY_PREFIX: &str = "__forebay__:query:";

/// The hexadecimal digits of a digest. They hold 160 bits of a SHA-256.
const DIGITS: usize = 40;
const SHORT_DIGITS: usize = 8;

/// The most bytes of a request's parameters, because they become a part of its key.
const MAX_PARAMETER_BYTES: usize = 16 << 10;

/// A key. Most need no allocation.
pub type QueryKey = SmallVec<u8, 256>;

/// The digest of a query's text, which has the types of its parameters as casts.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct QueryDigest([u8; DIGITS]);

/// True if the key is reserved for learned queries.
#[inline]
pub fn is_query_key(key: &[u8]) -> bool {
    key.first() == Some(&b'_') && key.starts_with(KEY_PREFIX.as_bytes())
}

impl QueryDigest {
    pub fn of(sql: &str) -> QueryDigest {
        let hash = Sha256::digest(sql);
        QueryDigest(std::array::from_fn(|at| b"0123456789abcdef"[usize::from(hash[at / 2] >> (4 - at % 2 * 4) & 15)]))
    }

    #[inline]
    pub fn of_key(key: &[u8]) -> Option<QueryDigest> {
        key.strip_prefix(KEY_PREFIX.as_bytes())?.first_chunk().copied().map(QueryDigest)
    }

    /// The first digits, by which the console names the query.
    pub fn short(self) -> String {
        self.0[..SHORT_DIGITS].iter().copied().map(char::from).collect()
    }

    /// The beginning of all keys of this query.
    pub fn key_prefix(self) -> Vec<u8> {
        [KEY_PREFIX.as_bytes(), &self.0].concat()
    }

    /// The handle of a text in which these ranges of parameters were folded into lists.
    pub fn handle(self, lists: &[Range<usize>]) -> String {
        lists.iter().fold(format!("#{self}"), |handle, list| format!("{handle}.{}x{}", list.start, list.len()))
    }
}

/// True if a client has sent a handle in place of a text.
pub fn is_handle(argument: &[u8]) -> bool {
    argument.first() == Some(&b'#')
}

/// The key for a handle and a JSON array of parameters. Only a load reads the parameters' values.
///
/// # Errors
/// The reason why there is none.
pub fn key_of(handle: &[u8], parameters: &[u8]) -> Result<QueryKey, KeyError> {
    let (digest, lists) = handle.get(1..).and_then(<[u8]>::split_first_chunk::<DIGITS>).ok_or(KeyError::Handle)?;
    if !digest.iter().all(u8::is_ascii_hexdigit) {
        return Err(KeyError::Handle);
    }
    if parameters.len() > MAX_PARAMETER_BYTES {
        return Err(KeyError::TooLong);
    }
    if parameters.first() != Some(&b'[') {
        return Err(KeyError::Parameters);
    }
    let mut key = QueryKey::from(KEY_PREFIX.as_bytes());
    key.extend_from_slice_copy(digest);
    if lists.is_empty() {
        key.extend_from_slice_copy(parameters);
    } else {
        nest(&mut key, lists, parameters)?;
    }
    Ok(key)
}

/// The reason why a request has no key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    #[error("the digest is not one that FOREBAY.QUERY has returned: send the query's text")]
    Handle,
    #[error(r#"the parameters must be a JSON array with a string or null for each placeholder, such as ["7",null]"#)]
    Parameters,
    #[error("its parameters have more than {MAX_PARAMETER_BYTES} bytes")]
    TooLong,
}

/// Appends the parameters, with brackets around each of the handle's `lists`.
fn nest(key: &mut QueryKey, lists: &[u8], parameters: &[u8]) -> Result<(), KeyError> {
    let values: Vec<&RawValue> = serde_json::from_slice(parameters).map_err(|_| KeyError::Parameters)?;
    let lists = str::from_utf8(lists).ok().and_then(|lists| lists.strip_prefix('.')).ok_or(KeyError::Handle)?;
    let mut lists = lists.split('.').map(|list| {
        let (start, length) = list.split_once('x')?;
        let (start, length) = (usize::from(start.parse::<u16>().ok()?), usize::from(length.parse::<u16>().ok()?));
        Some(start..start + length)
    });
    let mut next = || lists.next().map(|list| list.ok_or(KeyError::Handle)).transpose();
    let mut list = next()?;
    for (at, value) in values.iter().enumerate() {
        key.push(if at == 0 { b'[' } else { b',' });
        key.extend(list.as_ref().is_some_and(|list| list.start == at).then_some(b'['));
        key.extend_from_slice_copy(value.get().as_bytes());
        if list.as_ref().is_some_and(|list| list.end == at + 1) {
            key.push(b']');
            list = next()?;
        }
    }
    key.push(b']');
    list.map_or(Ok(()), |_| Err(KeyError::Parameters))
}

impl fmt::Display for QueryDigest {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.escape_ascii().fmt(out)
    }
}

impl fmt::Debug for QueryDigest {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, out)
    }
}

impl From<QueryDigest> for String {
    fn from(digest: QueryDigest) -> String {
        digest.to_string()
    }
}

impl TryFrom<String> for QueryDigest {
    type Error = KeyError;

    fn try_from(digits: String) -> Result<QueryDigest, KeyError> {
        digits.as_bytes().try_into().map(QueryDigest).map_err(|_| KeyError::Handle)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(lists: &[Range<usize>], parameters: &str) -> Result<String, KeyError> {
        let key = key_of(QueryDigest::of("").handle(lists).as_bytes(), parameters.as_bytes())?;
        assert_eq!(QueryDigest::of_key(&key), Some(QueryDigest::of("")));
        Ok(String::from_utf8(key[KEY_PREFIX.len() + DIGITS..].to_vec()).unwrap())
    }

    #[test]
    fn the_digest_is_the_beginning_of_the_sha_256() {
        assert_eq!(QueryDigest::of("abc").to_string(), "ba7816bf8f01cfea414140de5dae2223b00361a3");
    }

    #[test]
    fn a_key_has_the_folded_parameters_as_lists() {
        assert_eq!(key(&[], r#"["a",null]"#).unwrap(), r#"["a",null]"#);
        assert_eq!(key(&[0..1, 2..4], r#"["1", "],", "3", null, "5"]"#).unwrap(), r#"[["1"],"],",["3",null],"5"]"#);
    }

    #[test]
    fn a_wrong_handle_or_wrong_parameters_have_no_key() {
        for parameters in ["", "7", "[]", r#"["1"]"#, "[1,"] {
            assert_eq!(key(&[0..1, 1..3], parameters), Err(KeyError::Parameters), "{parameters}");
        }
        assert_eq!(key(&[], &"[".repeat(MAX_PARAMETER_BYTES + 1)), Err(KeyError::TooLong));
        let digest = QueryDigest::of("");
        for handle in
            ["#".to_owned(), format!("#{}", "g".repeat(DIGITS)), format!("#{digest}.1"), format!("#{digest}0")]
        {
            assert_eq!(key_of(handle.as_bytes(), b"[1]"), Err(KeyError::Handle), "{handle}");
        }
    }
}
