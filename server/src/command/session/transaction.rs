//! The state of a connection between MULTI and EXEC, and the keys that it watches.

use bytes::Bytes;

/// The most bytes that the commands of one transaction may take.
const MAX_BYTES: usize = 64 << 20;

/// At EXEC, an argument takes about this many bytes beyond its own, in lists of arguments.
const ARGUMENT_OVERHEAD: usize = 24;

/// The first allocation has room for a few short commands, which most transactions consist of.
const FIRST_CAPACITY: usize = 1024;

/// Commands that wait for EXEC, and watched keys.
#[derive(Default)]
pub(crate) struct Transaction {
    /// The [`Transaction::arguments`], each behind its length as a `u32`. One buffer has all of
    /// them, so that queueing a command seldom allocates.
    queued: Vec<u8>,
    /// The number of arguments in `queued`.
    count: usize,
    /// The memory that the commands will need at EXEC.
    bytes: usize,
    /// True once a command was refused. EXEC then runs nothing.
    pub is_aborted: bool,
    /// True if the cluster port refuses one of the commands. EXEC runs only the others.
    pub has_refused: bool,
    pub watched: Vec<WatchedKey>,
    /// The blocking commands as the client has sent them, by their places. They are queued as
    /// attempts, but the user's rules are about these commands.
    pub blocking: Vec<(usize, Vec<Bytes>)>,
}

/// A key that must not change until EXEC.
pub(crate) struct WatchedKey {
    pub db: u16,
    pub key: Vec<u8>,
    /// As `Keyspace::version` of the store.
    pub version: u64,
}

impl Transaction {
    /// Adds a command. Returns false if the transaction is too large. It is aborted then.
    pub(crate) fn queue<'a>(&mut self, args: impl ExactSizeIterator<Item = &'a [u8]>) -> bool {
        if self.queued.is_empty() && !self.is_aborted {
            self.queued.reserve(FIRST_CAPACITY);
        }
        self.add(itoa::Buffer::new().format(args.len()).as_bytes());
        args.for_each(|arg| self.add(arg));
        if self.is_aborted {
            (self.queued, self.count) = (Vec::new(), 0);
        }
        self.bytes <= MAX_BYTES
    }

    /// Notes the original of the attempt that is queued next, at this place.
    pub(crate) fn note_blocking<'a>(&mut self, at: usize, args: impl Iterator<Item = &'a [u8]>) {
        if !self.is_aborted {
            let args: Vec<Bytes> = args.map(Bytes::copy_from_slice).collect();
            self.bytes += args.iter().map(|arg| arg.len() + size_of::<Bytes>()).sum::<usize>();
            self.blocking.push((at, args));
        }
    }

    /// For each command since MULTI: the number of its arguments as text, and then the arguments.
    pub(crate) fn arguments(&self) -> Vec<&[u8]> {
        let (mut arguments, mut rest) = (Vec::with_capacity(self.count), &self.queued[..]);
        while let Some((len, behind)) = rest.split_first_chunk() {
            let argument;
            (argument, rest) = behind.split_at(u32::from_le_bytes(*len) as usize);
            arguments.push(argument);
        }
        arguments
    }

    #[inline]
    fn add(&mut self, argument: &[u8]) {
        self.bytes += argument.len() + ARGUMENT_OVERHEAD;
        self.is_aborted |= self.bytes > MAX_BYTES;
        if !self.is_aborted {
            self.queued.extend_from_slice(&(argument.len() as u32).to_le_bytes());
            self.queued.extend_from_slice(argument);
            self.count += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_command_follows_the_number_of_its_arguments() {
        let mut transaction = Transaction::default();
        assert!(transaction.queue([&b"SET"[..], b"key", b""].into_iter()));
        assert!(transaction.queue([&b"PING"[..]].into_iter()));
        assert_eq!(transaction.arguments(), [&b"3"[..], b"SET", b"key", b"", b"1", b"PING"]);
    }

    #[test]
    fn a_transaction_that_is_too_large_is_aborted_and_keeps_no_memory() {
        let (mut transaction, half) = (Transaction::default(), vec![0; MAX_BYTES / 2]);
        assert!(transaction.queue([&half[..]].into_iter()));
        assert!(!transaction.queue([&half[..]].into_iter()));
        assert!(transaction.is_aborted && transaction.queued.capacity() == 0);
    }
}
