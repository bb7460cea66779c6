//! Upgrades from earlier releases. `make test-cluster` runs some of these tests, and
//! `make test-upgrade` runs all of them for each release.

mod checklist;
mod outdated;
mod rolling;
mod secret;
