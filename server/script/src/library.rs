//! A library of functions, as `FUNCTION LOAD` gets it.

use mlua::{Function, Lua, MultiValue, Table, Value};

use crate::error::{ScriptError, line_of, refuse};
use crate::script::{Bytecode, ScriptFlags, shebang};
use crate::{LuaHost, Vm};

const NAME_RULE: &str =
    "Library names can only contain letters, numbers, or underscores(_) and must be at least one character long";

/// A compiled library.
pub struct Library {
    pub name: String,
    pub source: Box<[u8]>,
    /// In the order of their registration.
    pub functions: Vec<LibraryFunction>,
    pub(crate) code: Bytecode,
}

/// A function that a library has registered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LibraryFunction {
    pub name: String,
    pub description: Option<Vec<u8>>,
    pub flags: ScriptFlags,
}

impl Library {
    /// Compiles a library, and runs it in `vm` to learn its functions. It cannot call commands
    /// then.
    ///
    /// # Errors
    /// When the source is invalid, fails, or registers no function.
    pub fn load(source: &[u8], vm: &mut Vm, host: &mut dyn LuaHost, memory: usize) -> Result<Library, ScriptError> {
        let mut library = Library::compile(source, Vec::new())?;
        library.functions = vm.register(&library.code, host, memory)?;
        if library.functions.is_empty() {
            return Err(ScriptError::new("No functions registered"));
        }
        Ok(library)
    }

    /// Compiles a library whose functions are known.
    ///
    /// # Errors
    /// When the source is invalid.
    pub fn compile(source: &[u8], functions: Vec<LibraryFunction>) -> Result<Library, ScriptError> {
        let line = shebang(source).ok_or_else(|| ScriptError::new("Missing library metadata"))?;
        let (words, body) = line.ok_or_else(|| ScriptError::new("Invalid library metadata"))?;
        let name = read_name(&words)?;
        let code = Bytecode::compile(body)
            .map_err(|error| ScriptError::new(format!("Error compiling function: user_function:{error}")))?;
        Ok(Library { name, source: source.into(), functions, code })
    }
}

fn read_name(words: &[String]) -> Result<String, ScriptError> {
    let mut name = None;
    for word in &words[1..] {
        let value = word.split_once('=').filter(|(key, _)| key.eq_ignore_ascii_case("name"));
        let (_, value) = value.ok_or_else(|| ScriptError::new(format!("Invalid metadata value given: {word}")))?;
        if name.replace(value).is_some() {
            return Err(ScriptError::new("Invalid metadata value, name argument was given multiple times"));
        }
    }
    let (name, engine) = (name.ok_or_else(|| ScriptError::new("Library name was not given"))?, &words[0][2..]);
    check_name(name)?;
    if !engine.eq_ignore_ascii_case("lua") {
        return Err(ScriptError::new(format!("Engine '{engine}' not found")));
    }
    Ok(name.to_owned())
}

impl LibraryFunction {
    /// An upper bound for its stored size. A library can generate long names and descriptions.
    pub fn bytes(&self) -> usize {
        16 + self.name.len() + self.description.as_ref().map_or(0, Vec::len)
    }
}

fn check_name(name: &str) -> Result<(), ScriptError> {
    let is_valid = !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    if is_valid { Ok(()) } else { Err(ScriptError::new(NAME_RULE)) }
}

/// Reads the arguments of `redis.register_function`.
pub(crate) fn registration(lua: &Lua, args: MultiValue) -> mlua::Result<(LibraryFunction, Function)> {
    let (function, callback) = match &args.into_vec()[..] {
        [Value::Table(fields)] => by_names(fields)?,
        [_] => refuse(
            "calling redis.register_function with a single argument is only applicable to Lua table (representing \
             named arguments).",
        )?,
        [name, callback] => match (lua.coerce_string(name.clone())?, callback) {
            (None, _) => refuse("first argument to redis.register_function must be a string")?,
            (Some(name), Value::Function(callback)) => {
                let name = line_of(&name);
                (LibraryFunction { name, description: None, flags: ScriptFlags::empty() }, callback.clone())
            }
            _ => refuse("second argument to redis.register_function must be a function")?,
        },
        _ => refuse("wrong number of arguments to redis.register_function")?,
    };
    check_name(&function.name)?;
    Ok((function, callback))
}

fn by_names(fields: &Table) -> mlua::Result<(LibraryFunction, Function)> {
    let (mut name, mut callback, mut description, mut flags) = (None, None, None, ScriptFlags::empty());
    for field in fields.pairs::<Value, Value>() {
        let (Value::String(key), value) = field? else {
            return refuse("named argument key given to redis.register_function is not a string");
        };
        match (line_of(&key).to_lowercase().as_str(), value) {
            ("function_name", Value::String(text)) => name = Some(line_of(&text)),
            ("description", Value::String(text)) => description = Some(text.as_bytes().to_vec()),
            ("callback", Value::Function(function)) => callback = Some(function),
            ("flags", Value::Table(names)) => flags = read_flags(&names)?,
            (key @ ("function_name" | "description"), _) => {
                refuse(&format!("{key} argument given to redis.register_function must be a string"))?
            }
            ("callback", _) => refuse("callback argument given to redis.register_function must be a function")?,
            ("flags", _) => {
                refuse("flags argument to redis.register_function must be a table representing function flags")?
            }
            _ => refuse("unknown argument given to redis.register_function")?,
        }
    }
    match (name, callback) {
        (None, _) => refuse("redis.register_function must get a function name argument"),
        (_, None) => refuse("redis.register_function must get a callback argument"),
        (Some(name), Some(callback)) => Ok((LibraryFunction { name, description, flags }, callback)),
    }
}

fn read_flags(names: &Table) -> mlua::Result<ScriptFlags> {
    let read = |name: mlua::Result<Value>| {
        let flag = name?.as_string().and_then(|name| ScriptFlags::named(&line_of(name).to_lowercase()));
        flag.map_or_else(|| refuse("unknown flag given"), Ok)
    };
    names.sequence_values().map(read).collect()
}
