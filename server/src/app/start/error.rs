//! The reasons why a node cannot start.

use std::io;

use forebay_cluster::PeerTlsError;
use forebay_cluster::discovery::DiscoveryError;
use forebay_cluster::files::ReadError;
use forebay_cluster::membership::MembershipError;
use forebay_origin::Diagnostic;

use super::app::lines;
use super::data_dir::DataDirError;
use crate::writes::behind::state::JournalError;

/// The reason why a node does not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("{}", lines(.0))]
    Diagnostics(Vec<Diagnostic>),
    #[error("error: {0}")]
    DataDir(#[from] DataDirError),
    #[error("error: {0}")]
    Journal(#[from] JournalError),
    #[error("error: {0}")]
    Read(#[from] ReadError),
    #[error("error: {0}")]
    Membership(#[from] MembershipError),
    #[error("error: {0}")]
    PeerTls(#[from] PeerTlsError),
    #[error("error: {0}")]
    Discovery(#[from] DiscoveryError),
    #[error("error: the system cannot create a thread or socket: {0}")]
    System(#[from] io::Error),
}
