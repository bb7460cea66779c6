//! The flags and the ACL categories of commands.

bitflags::bitflags! {
    /// Redis' command flags, and a few of Forebay's own. They describe the effects of a command,
    /// and the conditions under which it may run.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct Flags: u64 {
        const WRITE = 1 << 0;
        const READONLY = 1 << 1;
        /// Refused while memory is above `maxmemory` and eviction cannot make enough room.
        const DENYOOM = 1 << 2;
        const ADMIN = 1 << 3;
        const PUBSUB = 1 << 4;
        const NOSCRIPT = 1 << 5;
        const BLOCKING = 1 << 6;
        const LOADING = 1 << 7;
        const STALE = 1 << 8;
        const SKIP_MONITOR = 1 << 9;
        const SKIP_SLOWLOG = 1 << 10;
        const ASKING = 1 << 11;
        const FAST = 1 << 12;
        /// Allowed before AUTH.
        const NO_AUTH = 1 << 13;
        const MAY_REPLICATE = 1 << 14;
        const NO_ASYNC_LOADING = 1 << 15;
        const NO_MULTI = 1 << 16;
        const MOVABLE_KEYS = 1 << 17;
        const ALLOW_BUSY = 1 << 18;
        const NO_MANDATORY_KEYS = 1 << 19;
        /// Refused unless `--enable-debug-command` allows it.
        const PROTECTED = 1 << 21;
        /// Changes only those members of a set or a sorted set that its arguments name. Its reply
        /// depends on no other members.
        const ONLY_NAMED = 1 << 20;
        /// Only other nodes may call it. For clients, the command does not exist.
        const INTERNAL = 1 << 23;
        /// The reply waits until every replica that can be promoted has the change, even if
        /// `--min-acks` is lower.
        const ON_ALL_REPLICAS = 1 << 24;
        /// Changes only the cache, even if the configuration of the key's group sends other writes
        /// to the origin, which is the database behind the cache.
        const CACHE_ONLY = 1 << 25;
        /// Can write its last key in another database.
        const OTHER_DATABASE = 1 << 26;
        /// Uses keys that its [`keys`](super::Spec::keys) cannot declare, because their names
        /// depend on values.
        const OTHER_KEYS = 1 << 27;
        /// Returns values of its keys, although it may also write. So client tracking remembers
        /// them.
        const READS = 1 << 28;
        /// Runs at once between MULTI and EXEC. Other commands are queued.
        const IN_TRANSACTION = 1 << 29;
        /// Changes the meaning of the commands after it in a transaction, although it declares no
        /// keys.
        const SPLITS_TRANSACTION = 1 << 30;
        /// A second run does harm, although only nodes call the command.
        const ONCE = 1 << 31;
        /// Refused at the open port while all slots have the same owner, so that client libraries
        /// use it as a single Redis server.
        const CLUSTER_MODE = 1 << 32;
        /// Does not end the effect of `CLIENT CACHING`, which otherwise lasts for one command.
        const KEEPS_CACHING = 1 << 33;
        /// Does not end a batch, because it cannot change the selected database. An EXEC that
        /// contains SELECT waits, and waiting ends the batch.
        const CONTINUES_BATCH = 1 << 34;
        /// Ends the transaction even if it is refused.
        const ENDS_TRANSACTION = 1 << 35;
        /// Runs during `CLIENT PAUSE`.
        const IGNORES_PAUSE = 1 << 36;
        /// Removes the key's row at the origin, even if the cache has no value for the key.
        const REMOVES_ROW = 1 << 37;
        /// Removes outdated entries, so it runs even if a slot lacks replicas for `--min-acks`.
        const INVALIDATES = 1 << 38;
        /// Allowed on a subscribed RESP2 connection, whose client could not tell other replies from
        /// messages.
        const WHILE_SUBSCRIBED = 1 << 39;
        /// A script may call the command, whose handler takes no lock of the store. Commands on
        /// keys need no such flag.
        const IN_SCRIPTS = 1 << 40;
        /// A script that holds all locks may call the command, whose handler uses whole shards.
        const BORROWS_LOCKS = 1 << 41;
        /// An internal command that is refused during a long script, because a client waits for it.
        const GETS_BUSY = 1 << 42;
        /// No replica answers this read. Its reply must be in the same order as another command's,
        /// or it is meant to count as a use.
        const AT_OWNER = 1 << 43;
        /// The requests after it are queued.
        const BEGINS_TRANSACTION = 1 << 44;
        /// With `--preset single-server`, it also concerns the clients of all other processes.
        const ALL_PROCESSES = 1 << 45;
        /// May use the keys of learned queries, which all other commands refuse.
        const OF_QUERIES = 1 << 46;
        /// Only for developers of the server. `COMMAND DOCS` flags it as `syscmd`.
        const SYSCMD = 1 << 22;
    }
}

bitflags::bitflags! {
    /// Redis' ACL categories. A row has only those that do not follow from its [`Flags`], and
    /// [`acl_categories`](super::Spec::acl_categories) adds the others. Clients see the names of
    /// these constants, in lower case and in this order.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct Categories: u32 {
        const KEYSPACE = 1 << 0;
        const READ = 1 << 1;
        const WRITE = 1 << 2;
        const SET = 1 << 3;
        const SORTEDSET = 1 << 4;
        const LIST = 1 << 5;
        const HASH = 1 << 6;
        const STRING = 1 << 7;
        const BITMAP = 1 << 8;
        const HYPERLOGLOG = 1 << 9;
        const GEO = 1 << 10;
        const STREAM = 1 << 11;
        const PUBSUB = 1 << 12;
        const ADMIN = 1 << 13;
        const FAST = 1 << 14;
        const SLOW = 1 << 15;
        const BLOCKING = 1 << 16;
        const DANGEROUS = 1 << 17;
        const CONNECTION = 1 << 18;
        const TRANSACTION = 1 << 19;
        const SCRIPTING = 1 << 20;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_flag_has_a_bit_of_its_own() {
        let flags = <Flags as bitflags::Flags>::FLAGS;
        assert_eq!(flags.len() as u32, Flags::all().bits().count_ones());
    }
}
