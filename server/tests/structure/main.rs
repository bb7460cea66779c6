//! Checks the structure of the source code.

mod layers;
mod names;
