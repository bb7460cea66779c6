//! The names of types and encodings, as clients see them.

/// A value's type, for `TYPE`. Nodes send each other these numbers, in encoded entries and digests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum ObjectType {
    /// A string of bytes.
    String = 1,
    /// A map of fields to values.
    Hash = 2,
    /// Strings in an order.
    List = 3,
    /// Different strings in no particular order.
    Set = 4,
    /// Different strings, in the order of their scores.
    SortedSet = 5,
    /// Entries in the order of their ids, with consumer groups.
    Stream = 6,
}

impl ObjectType {
    /// The name that Redis uses.
    pub fn as_str(self) -> &'static str {
        match self {
            ObjectType::String => "string",
            ObjectType::Hash => "hash",
            ObjectType::List => "list",
            ObjectType::Set => "set",
            ObjectType::SortedSet => "zset",
            ObjectType::Stream => "stream",
        }
    }
}

/// A value's encoding, for `OBJECT ENCODING` of Redis 7.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Encoding {
    /// A string that is stored as an integer.
    Int,
    /// A short string that was set as a whole.
    EmbStr,
    /// A long string, or one that was changed in place.
    Raw,
    /// A small collection in one buffer.
    Compact,
    /// A large hash or set.
    Table,
    /// A large list.
    QuickList,
    /// A small set of integers.
    IntSet,
    /// A large sorted set.
    SkipList,
    /// Any stream.
    Stream,
}

impl Encoding {
    /// The name that Redis uses.
    pub fn as_str(self) -> &'static str {
        match self {
            Encoding::Int => "int",
            Encoding::EmbStr => "embstr",
            Encoding::Raw => "raw",
            Encoding::Compact => "listpack",
            Encoding::Table => "hashtable",
            Encoding::QuickList => "quicklist",
            Encoding::IntSet => "intset",
            Encoding::SkipList => "skiplist",
            Encoding::Stream => "stream",
        }
    }
}
