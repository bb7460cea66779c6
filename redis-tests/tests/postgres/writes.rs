//! Clients' writes reach the database.

mod behind;
mod collections;
mod conditional;
mod held_up;
mod hiding;
mod refused;
mod shared;
mod through;
