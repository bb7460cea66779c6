//! Gives each function with `...` the table `arg` of Lua 5.1, by adding its declaration to the
//! source.

use mlua::chunk::Compiler;

/// It has no line break, so errors keep their lines.
const DECLARATION: &[u8] = b" local arg = _G.table.pack(...);";

/// The name with its length, as it stands among the constants of bytecode.
const CONSTANT: &[u8] = b"\x03arg";

/// It compiles to nothing. But Luau reads a global with another instruction if the source assigns
/// it.
const ASSIGNMENT: &[u8] = b"if false then arg = nil end ";

/// The bytecode with the declarations. `None` unless `plain` reads the global `arg`, which is an
/// error. So a script's own variable of that name keeps its meaning.
pub(super) fn compile_with_arg(compiler: &Compiler, source: &[u8], plain: &[u8]) -> Option<Vec<u8>> {
    find(plain, CONSTANT)?;
    compiler.compile([ASSIGNMENT, source].concat()).ok().filter(|other| other != plain)?;
    compiler.compile(declare_arg(source)).ok()
}

/// The source must be valid.
fn declare_arg(source: &[u8]) -> Vec<u8> {
    let (mut declared, mut rest, mut last) = (Vec::new(), source, &b""[..]);
    let mut may_declare = false;
    while let Some(token) = rest.split_off(..token_length(rest)) {
        declared.extend_from_slice(token);
        match token {
            [b'-', b'-', ..] => continue,
            [byte] if byte.is_ascii_whitespace() => continue,
            b"function" => may_declare = true,
            // A parameter of this name stays visible.
            b"arg" if last != b"." && last != b":" => may_declare = false,
            b")" if std::mem::take(&mut may_declare) && last == b"..." => declared.extend_from_slice(DECLARATION),
            _ => {}
        }
        last = token;
    }
    declared
}

/// The length of the first word, string, comment or sign. It is 1 for an empty text.
fn token_length(text: &[u8]) -> usize {
    let run = |belongs: fn(&u8) -> bool| text.iter().take_while(|byte| belongs(byte)).count();
    match text {
        [b'-', b'-', rest @ ..] => {
            bracket_length(rest).map_or_else(|| run(|byte| !b"\r\n".contains(byte)), |length| 2 + length)
        }
        [b'[', ..] => bracket_length(text).unwrap_or(1),
        [b'.', ..] => run(|byte| *byte == b'.'),
        [quote @ (b'"' | b'\'' | b'`'), ..] => {
            let mut at = 1;
            while let Some(byte) = text.get(at).filter(|byte| *byte != quote) {
                at += 1 + usize::from(*byte == b'\\');
            }
            text.len().min(at + 1)
        }
        _ => run(|byte| byte.is_ascii_alphanumeric() || *byte == b'_').max(1),
    }
}

/// The length of a text in long brackets, such as `[=[text]=]`.
fn bracket_length(text: &[u8]) -> Option<usize> {
    let level = text.strip_prefix(b"[")?.iter().take_while(|byte| **byte == b'=').count();
    text.get(level + 1).filter(|byte| **byte == b'[')?;
    let end = [b"]", &text[1..=level], b"]"].concat();
    Some(find(text, &end)? + end.len())
}

fn find(text: &[u8], part: &[u8]) -> Option<usize> {
    text.windows(part.len()).position(|window| window == part)
}
