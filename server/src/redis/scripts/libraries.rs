//! The libraries of functions.

use std::collections::HashMap;
use std::sync::Arc;

use foldhash::fast::RandomState;
use forebay_script::{Library, LibraryFunction};
use smallvec::SmallVec;

use super::request::{LibraryEdit, RestorePolicy};
use crate::base::error::CommandError;

/// The most bytes of all sources. They are part of the cluster's state, which every process holds.
pub const MAX_SOURCES: usize = 512 << 10;

/// One version of the libraries.
#[derive(Default)]
pub struct Libraries {
    /// The number of edits so far.
    pub version: u64,
    pub all: Vec<Arc<Library>>,
    /// By a function's name in lower case: the index of its library, and its index there.
    functions: HashMap<Vec<u8>, (usize, usize), RandomState>,
}

impl Libraries {
    /// # Errors
    /// When two libraries have a function of the same name.
    pub fn new(version: u64, all: Vec<Arc<Library>>) -> Result<Libraries, CommandError> {
        let mut functions = HashMap::default();
        for (at, library) in all.iter().enumerate() {
            for (index, function) in library.functions.iter().enumerate() {
                if functions.insert(function.name.to_ascii_lowercase().into_bytes(), (at, index)).is_some() {
                    return Err(format!("ERR Function {} already exists", function.name).into());
                }
            }
        }
        Ok(Libraries { version, all, functions })
    }

    /// The library of a function, and the function's index in it.
    pub fn find(&self, name: &[u8]) -> Option<(&Arc<Library>, usize)> {
        let name: SmallVec<u8, 64> = name.iter().map(u8::to_ascii_lowercase).collect();
        self.functions.get(&name[..]).map(|(at, index)| (&self.all[*at], *index))
    }

    /// The number of functions.
    pub fn functions(&self) -> usize {
        self.functions.len()
    }

    /// The bytes of all sources, and of their functions' names and descriptions.
    pub fn bytes(&self) -> usize {
        let functions = self.all.iter().flat_map(|library| &library.functions).map(LibraryFunction::bytes);
        self.all.iter().map(|library| library.source.len()).chain(functions).sum()
    }

    /// True if both have the same libraries.
    pub fn has_sources_of(&self, other: &Libraries) -> bool {
        self.all.iter().map(|library| &library.source).eq(other.all.iter().map(|library| &library.source))
    }

    /// The next version.
    ///
    /// # Errors
    /// When the edit conflicts with these libraries.
    pub fn after(&self, edit: &LibraryEdit) -> Result<Libraries, CommandError> {
        let mut all = self.all.clone();
        match edit {
            LibraryEdit::Load { library, replaces } => match all.iter_mut().find(|other| other.name == library.name) {
                Some(other) if *replaces => *other = Arc::clone(library),
                Some(_) => return Err(format!("ERR Library '{}' already exists", library.name).into()),
                None => all.push(Arc::clone(library)),
            },
            LibraryEdit::Restore { libraries, policy } => {
                if *policy == RestorePolicy::Flush {
                    all.clear();
                }
                for library in libraries {
                    match all.iter_mut().find(|other| other.name == library.name) {
                        Some(other) if *policy == RestorePolicy::Replace => *other = Arc::clone(library),
                        Some(_) => return Err(format!("ERR Library {} already exists", library.name).into()),
                        None => all.push(Arc::clone(library)),
                    }
                }
            }
            LibraryEdit::Delete(name) => {
                let at = all.iter().position(|library| library.name == *name);
                all.remove(at.ok_or(CommandError::text("ERR Library not found"))?);
            }
            LibraryEdit::Flush => all.clear(),
        }
        let next = Libraries::new(self.version + 1, all)?;
        if next.bytes() > MAX_SOURCES {
            return Err(format!("ERR all libraries together may have {MAX_SOURCES} bytes: delete one first").into());
        }
        Ok(next)
    }
}
