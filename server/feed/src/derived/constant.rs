//! Reads the constants of a tree, which has the bytes that they have in the server's memory.

use forebay_origin::internals::{Spelling, printed_uuid};

use super::schema::Schema;
use super::term::Term;
use super::tree::Tree;

/// The term of a `CONST` node of a little-endian server.
pub(super) fn read(node: &Tree, schema: &Schema) -> Term {
    let spelling = schema.spelling(node.number("consttype"));
    if node.has("constisnull") {
        return Term::Null;
    }
    printed(node, spelling, schema).map_or(Term::Unknown, |text| Term::Constant(text, spelling))
}

fn printed(node: &Tree, spelling: Spelling, schema: &Schema) -> Option<String> {
    // The bytes are signed on some platforms.
    let bytes = node.word("bytes").split(' ').map(|number| Some(number.parse::<i16>().ok()? as u8));
    let bytes: Vec<u8> = bytes.collect::<Option<_>>()?;
    match (spelling, node.word("constlen")) {
        (Spelling::Bool, _) => Some((*bytes.first()? != 0).to_string()),
        (Spelling::Integer, "2") => Some(i16::from_le_bytes(*bytes.first_chunk()?).to_string()),
        (Spelling::Integer, "4") => Some(i32::from_le_bytes(*bytes.first_chunk()?).to_string()),
        (Spelling::Integer, "8") => Some(i64::from_le_bytes(*bytes.first_chunk()?).to_string()),
        (Spelling::Uuid, _) => printed_uuid(&format!("{:032x}", u128::from_be_bytes(*bytes.first_chunk()?))),
        (Spelling::Printed, "4") => schema.label(u32::from_le_bytes(*bytes.first_chunk()?)).cloned(),
        (Spelling::Printed, "-1") => {
            let (header, text) = bytes.split_first_chunk()?;
            // Other characters depend on the database's encoding.
            let is_plain = u32::from_le_bytes(*header) as usize == bytes.len() << 2 && text.is_ascii();
            is_plain.then(|| String::from_utf8_lossy(text).into_owned())
        }
        _ => None,
    }
}
