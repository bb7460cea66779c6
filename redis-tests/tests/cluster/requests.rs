//! Every node and frontend serves every key.

mod all_keys;
mod blocking;
mod clients;
mod counters_and_places;
mod frontend;
mod hash_fields;
mod hot_keys;
mod large_values;
mod moving_connections;
mod pipelined_transactions;
mod pubsub;
mod replica_reads;
mod scripts;
mod streams;
mod sync_counters;
mod transactions;
mod undeclared_keys;
