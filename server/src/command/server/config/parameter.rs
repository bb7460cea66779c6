//! A parameter of `CONFIG`: its name, the values that it accepts, and their effect.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize};

use forebay_store::StoreSettings;

use super::kind::{Kind, Refusal, Value};
use crate::command::session::EntryPort;
use crate::core::settings::Settings;
use crate::node::Node;

/// A parameter of `CONFIG`.
pub(super) struct Parameter {
    pub(super) name: &'static str,
    /// An older name of the same parameter.
    pub(super) alias: Option<&'static str>,
    pub(super) kind: Kind,
    pub(super) access: Access,
    pub(super) effect: Effect,
}

/// The access that clients have to a parameter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    Open,
    /// The parameter's value must not appear in a log.
    Secret,
    /// `CONFIG GET` returns it only for its exact name, not for a pattern.
    Hidden,
    /// The parameter cannot be changed after the start of the process.
    Immutable,
    /// Clients cannot change it, because in Redis it decides where the server writes files.
    Protected,
}

/// The effect of a parameter.
#[derive(Clone, Copy)]
pub(super) enum Effect {
    /// A switch in the settings.
    Switch(fn(&Settings) -> &AtomicBool),
    Integer(fn(&Settings) -> &AtomicI64),
    Unsigned(fn(&Settings) -> &AtomicU64),
    Size(fn(&Settings) -> &AtomicUsize),
    /// A limit in the settings of the store.
    StoreSize(fn(&StoreSettings) -> &AtomicUsize),
    /// A value that is read and changed by these functions.
    Custom {
        read: fn(&Node) -> String,
        write: fn(&Node, &Value),
    },
    /// The classes of keyspace events. `CONFIG SET` changes them last, for the whole cluster.
    EventClasses,
    /// A fact about this process. `CONFIG SET` accepts only the current value. For another value,
    /// it returns `reason` to the client.
    Fact {
        read: fn(&Node) -> String,
        reason: &'static str,
    },
    /// Like [`Effect::Fact`], but with the same value in every process.
    Always {
        value: &'static str,
        reason: &'static str,
    },
    /// Like [`Effect::Fact`], but the value depends on the port that the client uses.
    OfPort {
        read: fn(EntryPort) -> &'static str,
        reason: &'static str,
    },
    /// No effect: the parameter tunes something that this server does not have. `CONFIG GET`
    /// returns the value that was set last, or this default.
    None(&'static str),
}

impl Parameter {
    pub(super) const fn new(name: &'static str, kind: Kind, effect: Effect) -> Parameter {
        Parameter { name, alias: None, kind, access: Access::Open, effect }
    }

    pub(super) const fn alias(mut self, alias: &'static str) -> Parameter {
        self.alias = Some(alias);
        self
    }

    pub(super) const fn access(mut self, access: Access) -> Parameter {
        self.access = access;
        self
    }

    /// The name and the alias.
    pub(super) fn names(&self) -> impl Iterator<Item = &'static str> {
        std::iter::once(self.name).chain(self.alias)
    }

    /// True if `CONFIG SET` changes the behaviour of the server.
    pub(super) fn has_effect(&self) -> bool {
        !matches!(self.effect, Effect::Fact { .. } | Effect::Always { .. } | Effect::OfPort { .. } | Effect::None(_))
    }

    /// The value as `CONFIG GET` returns it to a client of `port`.
    pub(super) fn read(&self, node: &Node, port: EntryPort) -> String {
        let settings = &node.settings;
        match self.effect {
            Effect::Switch(cell) => Value::Switch(cell(settings).load(Relaxed)).to_string(),
            Effect::Integer(cell) => cell(settings).load(Relaxed).to_string(),
            Effect::Unsigned(cell) => cell(settings).load(Relaxed).to_string(),
            Effect::Size(cell) => cell(settings).load(Relaxed).to_string(),
            Effect::StoreSize(cell) => cell(node.store.settings()).load(Relaxed).to_string(),
            Effect::Custom { read, .. } | Effect::Fact { read, .. } => read(node),
            Effect::EventClasses => node.pubsub.channels.classes().to_string(),
            Effect::Always { value, .. } => value.to_owned(),
            Effect::OfPort { read, .. } => read(port).to_owned(),
            Effect::None(default) => settings.remembered(self.name).unwrap_or_else(|| default.to_owned()),
        }
    }

    /// Sets the value.
    ///
    /// # Errors
    /// When the effect is [`Effect::Fact`], [`Effect::Always`] or [`Effect::OfPort`], and `value`
    /// is not the current value.
    pub(super) fn write(&self, node: &Node, port: EntryPort, value: &Value) -> Result<(), Refusal> {
        let settings = &node.settings;
        match self.effect {
            Effect::Switch(cell) => cell(settings).store(*value == Value::Switch(true), Relaxed),
            Effect::Integer(cell) => cell(settings).store(value.signed(), Relaxed),
            Effect::Unsigned(cell) => cell(settings).store(value.unsigned(), Relaxed),
            Effect::Size(cell) => cell(settings).store(value.size(), Relaxed),
            Effect::StoreSize(cell) => cell(node.store.settings()).store(value.size(), Relaxed),
            Effect::EventClasses => {}
            Effect::Custom { write, .. } => write(node, value),
            Effect::Fact { reason, .. } | Effect::Always { reason, .. } | Effect::OfPort { reason, .. } => {
                if value.to_string() != self.read(node, port) {
                    return Err(Refusal::Because(reason));
                }
            }
            Effect::None(_) => settings.remember(self.name, value.to_string()),
        }
        Ok(())
    }
}

impl Value {
    /// The value as a signed number. A text counts as 0.
    pub(super) fn signed(&self) -> i64 {
        match *self {
            Value::Integer(number) => number,
            Value::Size(bytes) => i64::try_from(bytes).unwrap_or(i64::MAX),
            Value::Switch(on) => i64::from(on),
            Value::Text(_) => 0,
        }
    }

    /// The value as an unsigned number. Parameters that use this accept no negative numbers.
    pub(super) fn unsigned(&self) -> u64 {
        match *self {
            Value::Size(bytes) => bytes,
            _ => u64::try_from(self.signed()).unwrap_or(0),
        }
    }

    pub(super) fn size(&self) -> usize {
        usize::try_from(self.unsigned()).unwrap_or(usize::MAX)
    }
}
