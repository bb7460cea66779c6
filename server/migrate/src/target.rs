//! Writes keys to Forebay.

use std::collections::BTreeMap;

use forebay_rdb::payload;

use super::address::ServerAddress;
use super::connection::Response;
use super::instance::{Held, Instance, MOST_KEYS};
use super::progress::{Progress, Tally};
use super::{MigrateError, Outcome, refused};

/// The default of `proto-max-bulk-len`.
const LONGEST_ARGUMENT: usize = 512 << 20;

/// A deadline in the past. With it, RESTORE removes a key. DEL would also delete a group's row.
const LONG_AGO: i64 = 1;

pub(super) struct Target<'p> {
    /// It may be used for reading after [`Self::finish`].
    pub(super) instance: Instance,
    /// True if a key was not copied.
    pub(super) has_lost_keys: bool,
    progress: &'p Progress,
    longest_payload: usize,
    /// Any valid payload, for removals.
    placeholder: Vec<u8>,
    /// The keys whose replies are outstanding, with the tally for a success.
    pending: Vec<(Vec<u8>, Tally)>,
    /// The sources of the libraries that it has loaded, by their names.
    libraries: BTreeMap<String, Vec<u8>>,
}

impl<'p> Target<'p> {
    pub(super) fn open(address: &ServerAddress, progress: &'p Progress) -> Outcome<Target<'p>> {
        let hint = "--to names the Forebay node that gets the keys. `forebay export` is the way back to Redis";
        let mut instance = Instance::open_forebay(address, hint)?;
        let longest = instance.parameter("proto-max-bulk-len")?.and_then(|bytes| bytes.parse().ok());
        let (longest_payload, placeholder) = (longest.unwrap_or(LONGEST_ARGUMENT), payload::of_string(b""));
        let (pending, libraries) = Default::default();
        Ok(Target { instance, has_lost_keys: false, progress, longest_payload, placeholder, pending, libraries })
    }

    /// Gives the key this state. The write has ended after [`Self::finish`].
    pub(super) fn write(&mut self, db: u16, key: &[u8], held: &Held, tally: Tally) -> Outcome {
        if db != self.instance.selected() || self.pending.len() == MOST_KEYS {
            self.finish()?;
            self.select(db)?;
        }
        let (payload, deadline) = match held {
            Held::Value { payload, .. } if payload.len() > self.longest_payload => {
                self.lose("larger than Forebay's --proto-max-bulk-len", db, key);
                return Ok(());
            }
            Held::Value { payload, deadline } => (payload, deadline.map_or(0, |deadline| deadline.max(LONG_AGO))),
            Held::Missing => (&self.placeholder, LONG_AGO),
            Held::InGroup => {
                self.progress.leave_out(key);
                return Ok(());
            }
        };
        let mut digits = itoa::Buffer::new();
        let request = [&b"RESTORE"[..], key, digits.format(deadline).as_bytes(), payload, b"REPLACE", b"ABSTTL"];
        self.instance.connection.queue(&request)?;
        self.pending.push((key.to_vec(), tally));
        Ok(())
    }

    /// Waits for the replies to all writes.
    pub(super) fn finish(&mut self) -> Outcome {
        for (key, tally) in std::mem::take(&mut self.pending) {
            match self.instance.connection.receive()? {
                Response::Bytes(_) => self.progress.add(tally, 1),
                // The scan has counted such a key already.
                Response::Error(text) if text.starts_with("INGROUP") => {
                    if tally == Tally::Copied {
                        self.progress.leave_out(&key);
                    }
                }
                Response::Error(text) if text.starts_with("ERR Bad data format") || text.starts_with("ERR DUMP") => {
                    let reason = text.split_once(": ").map_or(&text[..], |(_, reason)| reason);
                    self.lose(reason, self.instance.selected(), &key);
                }
                other => return Err(self.instance.connection.unexpected("RESTORE", &other)),
            }
        }
        Ok(())
    }

    /// Reports a key that cannot be copied.
    pub(super) fn lose(&mut self, reason: &str, db: u16, key: &[u8]) {
        self.has_lost_keys = true;
        self.progress.problem(&format!("not copied ({reason})"), db, key);
    }

    /// Adds a library of functions, or replaces the library with its name.
    pub(super) fn load_library(&mut self, source: &[u8]) -> Outcome {
        self.finish()?;
        match self.instance.connection.ask(&[&b"FUNCTION"[..], b"LOAD", b"REPLACE", source])? {
            Response::Error(text) => self.lose(&format!("a library of functions: {text}"), 0, head(source)),
            name => {
                self.libraries.insert(name.text(), source.to_vec());
                self.progress.add_library(source);
            }
        }
        Ok(())
    }

    /// Deletes the libraries that it has loaded, unless one of `sources` has the same first line,
    /// with the name.
    pub(super) fn retain_libraries(&mut self, sources: &[Vec<u8>]) -> Outcome {
        let is_gone = |(_, loaded): &(String, Vec<u8>)| sources.iter().all(|source| head(source) != head(loaded));
        for (name, _) in std::mem::take(&mut self.libraries).into_iter().filter(is_gone) {
            let response = self.instance.connection.ask(&["FUNCTION", "DELETE", &name])?;
            // The thread of another shard may have deleted it.
            if matches!(&response, Response::Error(text) if !text.contains("not found")) {
                return Err(self.instance.connection.unexpected("FUNCTION DELETE", &response));
            }
        }
        Ok(())
    }

    /// Fails if the node has evicted keys since this connection was opened.
    pub(super) fn check_evictions(&mut self) -> Outcome {
        let before = self.instance.info.number("evicted_keys").unwrap_or(0);
        match self.instance.section("stats")?.number("evicted_keys").unwrap_or(0).saturating_sub(before) {
            0 => Ok(()),
            evicted => Err(refused(
                format!("{} has evicted {evicted} keys during the import", self.instance.connection.name),
                "raise its --maxmemory, and import again",
            )),
        }
    }

    fn select(&mut self, db: u16) -> Outcome {
        self.instance.select(db).map_err(|error| match error {
            MigrateError::Reply { .. } => refused(error.to_string(), "start the nodes with more --databases"),
            other => other,
        })
    }
}

fn head(library: &[u8]) -> &[u8] {
    library.split(|byte| *byte == b'\n').next().unwrap_or_default()
}
