//! The state of a request about scripts between its runs.

use std::sync::Arc;

use bytes::Bytes;
use forebay_script::{Library, Script, Sha};

/// The results of a request's earlier runs.
#[derive(Default)]
pub struct ScriptRequest {
    /// The engine's next step.
    pub task: Option<ScriptTask>,
    /// Keys of groups that a script has used without declaring them. They count as declared from
    /// the next run on.
    pub further_keys: Vec<Bytes>,
    /// True once the other nodes were asked for the request's scripts.
    pub has_sought: bool,
}

/// Work that involves other nodes, or must not happen under locks.
pub enum ScriptTask {
    /// Compile or fetch these scripts, and run the request again.
    Obtain(Vec<MissingScript>),
    /// Give the script to all nodes, and reply with its name (`SCRIPT LOAD`).
    Share(Arc<Script>),
    /// Reply which of these scripts some node has. `None` stands for an invalid name.
    Find(Vec<Option<Sha>>),
    /// Remove the scripts of all nodes.
    Flush,
    /// Kill a script on another node.
    Kill(ScriptKind),
    /// Let the cluster agree on a change of the libraries.
    Edit(LibraryEdit),
}

/// A script that this node's cache lacks.
pub enum MissingScript {
    Source(Vec<u8>),
    Named(Sha),
}

/// The two ways to run Lua code. Each has its own command to kill it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ScriptKind {
    Script,
    Function,
}

/// A change by `FUNCTION LOAD`, `RESTORE`, `DELETE` or `FLUSH`.
pub enum LibraryEdit {
    Load { library: Arc<Library>, replaces: bool },
    Restore { libraries: Vec<Arc<Library>>, policy: RestorePolicy },
    Delete(String),
    Flush,
}

/// How `FUNCTION RESTORE` treats the present libraries.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum RestorePolicy {
    /// Fails if a library has the name of a restored one.
    Append,
    Replace,
    /// Removes all of them.
    Flush,
}

impl ScriptKind {
    /// The command whose subcommand KILL ends a script of this kind.
    pub fn container(self) -> &'static str {
        match self {
            ScriptKind::Script => "SCRIPT",
            ScriptKind::Function => "FUNCTION",
        }
    }
}
