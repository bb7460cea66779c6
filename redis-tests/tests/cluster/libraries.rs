//! Client libraries of other languages, which `make test-applications` and `make test-clients`
//! install.

mod applications;
mod matrix;
