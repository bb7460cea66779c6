//! A compiled script, and the flags in its first line.

mod varargs;

use std::fmt::{self, Display};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use mlua::chunk::Compiler;
use sha1::{Digest, Sha1};

use crate::error::{ScriptError, message_of};

/// The longest source in bytes. The compiler cannot be interrupted, and its memory has no limit.
pub(crate) const MAX_SOURCE: usize = 4 << 20;

/// Precedes each script, on its first line. Locals are faster than globals, which are read-only.
const PARAMETERS: &[u8] = b"local KEYS, ARGV = ...; ";

/// A script of `EVAL`.
pub struct Script {
    pub sha: Sha,
    pub source: Box<[u8]>,
    /// `None` if the script has no `#!lua` line.
    pub flags: Option<ScriptFlags>,
    pub(crate) code: Bytecode,
}

/// The SHA-1 of a script's source, which is its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Sha([u8; 20]);

bitflags::bitflags! {
    /// The declared behaviour of a script or function.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub struct ScriptFlags: u8 {
        const NO_WRITES = 1 << 0;
        const ALLOW_OOM = 1 << 1;
        const ALLOW_STALE = 1 << 2;
        const NO_CLUSTER = 1 << 3;
        const ALLOW_CROSS_SLOT_KEYS = 1 << 4;
    }
}

/// In the order of the flags' bits.
const FLAG_NAMES: [&str; 5] = ["no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];

/// The compiler's output.
pub(crate) struct Bytecode {
    /// Unique in the process. A [`crate::Vm`] finds its loaded copy by it.
    pub(crate) id: u64,
    pub(crate) bytes: Vec<u8>,
}

impl Script {
    /// # Errors
    /// When the source or its `#!` line is invalid.
    pub fn compile(source: &[u8]) -> Result<Script, ScriptError> {
        let (flags, body) = split_flags(source)?;
        let code = Bytecode::compile(&[PARAMETERS, body].concat())
            .map_err(|error| ScriptError::new(format!("Error compiling script (new function): user_script:{error}")))?;
        Ok(Script { sha: Sha::of(source), source: source.into(), flags, code })
    }

    /// The flags of a source that is not compiled yet.
    ///
    /// # Errors
    /// When its `#!` line is invalid.
    pub fn flags_of(source: &[u8]) -> Result<Option<ScriptFlags>, ScriptError> {
        split_flags(source).map(|(flags, _)| flags)
    }

    /// The memory that it takes, in bytes.
    pub fn size(&self) -> usize {
        size_of::<Script>() + self.source.len() + self.code.bytes.len()
    }
}

/// The words of a `#!` line, and the rest of the source from the end of that line on.
pub(crate) type Shebang<'s> = (Vec<String>, &'s [u8]);

/// `None` if the source has no `#!` line, and `Some(None)` if that line does not end.
pub(crate) fn shebang(source: &[u8]) -> Option<Option<Shebang<'_>>> {
    let end = source.strip_prefix(b"#!").map(|_| source.iter().position(|byte| *byte == b'\n'))?;
    Some(end.map(|end| {
        let line = String::from_utf8_lossy(&source[..end]);
        (line.split_whitespace().map(|word| word.replace(['"', '\''], "")).collect(), &source[end..])
    }))
}

fn split_flags(source: &[u8]) -> Result<(Option<ScriptFlags>, &[u8]), ScriptError> {
    let Some(line) = shebang(source) else { return Ok((None, source)) };
    let (words, body) = line.ok_or_else(|| ScriptError::new("Invalid script shebang"))?;
    if words[0] != "#!lua" {
        return Err(ScriptError::new(format!("Unexpected engine in script shebang: {}", words[0])));
    }
    let mut flags = ScriptFlags::empty();
    for word in &words[1..] {
        let names = word.strip_prefix("flags=");
        let names = names.ok_or_else(|| ScriptError::new(format!("Unknown lua shebang option: {word}")))?;
        for name in names.split(',').filter(|_| !names.is_empty()) {
            let unexpected = || ScriptError::new(format!("Unexpected flag in script shebang: {name}"));
            flags |= ScriptFlags::named(name).ok_or_else(unexpected)?;
        }
    }
    Ok((Some(flags), body))
}

impl ScriptFlags {
    pub(crate) fn named(name: &str) -> Option<ScriptFlags> {
        FLAG_NAMES.iter().position(|known| *known == name).map(|bit| ScriptFlags::from_bits_retain(1 << bit))
    }

    /// Redis' names of these flags.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        self.iter().map(|flag| FLAG_NAMES[flag.bits().trailing_zeros() as usize])
    }
}

impl Sha {
    /// The length of a name.
    pub const DIGITS: usize = 40;

    pub fn of(source: &[u8]) -> Sha {
        Sha(Sha1::digest(source).into())
    }

    /// Reads 40 hexadecimal digits, in upper or lower case.
    pub fn parse(digits: &[u8]) -> Option<Sha> {
        let (mut bytes, digits) = ([0; 20], <&[u8; Sha::DIGITS]>::try_from(digits).ok()?);
        for (byte, pair) in bytes.iter_mut().zip(digits.as_chunks::<2>().0) {
            *byte = (char::from(pair[0]).to_digit(16)? << 4 | char::from(pair[1]).to_digit(16)?) as u8;
        }
        Some(Sha(bytes))
    }
}

impl Display for Sha {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl Bytecode {
    /// An error begins with the number of its line.
    pub(crate) fn compile(source: &[u8]) -> Result<Bytecode, String> {
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);
        if source.len() > MAX_SOURCE {
            return Err(format!("1: the source has more than {MAX_SOURCE} bytes: pass data as arguments"));
        }
        // The sandbox replaces or hides these functions, so the compiler must not inline Luau's
        // own.
        let replaced = ["tostring", "pcall", "xpcall", "getmetatable", "unpack", "table.unpack", "math.ldexp"];
        let compiler = Compiler::new().set_disabled_builtins(replaced);
        let bytes = compiler.compile(source).map_err(|error| message_of(&error))?;
        let bytes = varargs::compile_with_arg(&compiler, source, &bytes).unwrap_or(bytes);
        Ok(Bytecode { id: NEXT_ID.fetch_add(1, Relaxed), bytes })
    }
}
