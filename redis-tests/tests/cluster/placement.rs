//! The placement of slots, and how the cluster describes it to clients.

mod preset;
mod together;
mod topology;
