//! The placement of slots, and how the cluster describes it to clients.

mod together;
mod topology;
