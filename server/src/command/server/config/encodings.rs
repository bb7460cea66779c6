//! The limits up to which small collections have compact encodings.

use super::parameter::{Effect, Parameter};
use super::parameters::{INT, LONG, LONG_SIZE, integer, size};

pub(super) static ENCODINGS: &[Parameter] = &[
    Parameter::new("hash-max-listpack-entries", integer(0, LONG), Effect::StoreSize(|s| &s.hash_max_compact_entries))
        .alias("hash-max-ziplist-entries"),
    Parameter::new("hash-max-listpack-value", size(0, LONG_SIZE), Effect::StoreSize(|s| &s.hash_max_compact_value))
        .alias("hash-max-ziplist-value"),
    Parameter::new("hll-sparse-max-bytes", size(0, LONG_SIZE), Effect::Size(|s| &s.hll_sparse_max_bytes)),
    Parameter::new(
        "list-max-listpack-size",
        integer(i32::MIN as i64, INT),
        Effect::Custom {
            read: |node| node.store.settings().list_max_compact_size().to_string(),
            write: |node, value| node.store.settings().set_list_max_compact_size(value.signed() as i32),
        },
    )
    .alias("list-max-ziplist-size"),
    Parameter::new("set-max-intset-entries", integer(0, LONG), Effect::StoreSize(|s| &s.set_max_integers)),
    Parameter::new("set-max-listpack-entries", integer(0, LONG), Effect::StoreSize(|s| &s.set_max_compact_entries)),
    Parameter::new("set-max-listpack-value", size(0, LONG_SIZE), Effect::StoreSize(|s| &s.set_max_compact_value)),
    Parameter::new(
        "zset-max-listpack-entries",
        integer(0, LONG),
        Effect::StoreSize(|s| &s.sorted_set_max_compact_entries),
    )
    .alias("zset-max-ziplist-entries"),
    Parameter::new(
        "zset-max-listpack-value",
        size(0, LONG_SIZE),
        Effect::StoreSize(|s| &s.sorted_set_max_compact_value),
    )
    .alias("zset-max-ziplist-value"),
    Parameter::new("stream-node-max-bytes", size(0, LONG_SIZE), Effect::StoreSize(|s| &s.stream_block_bytes)),
    Parameter::new("stream-node-max-entries", integer(0, LONG), Effect::StoreSize(|s| &s.stream_block_entries)),
];
