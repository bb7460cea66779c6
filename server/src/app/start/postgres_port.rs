//! Opens the sockets of the Postgres port, and starts it, for a node and for a sidecar.

use std::io;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use forebay_cluster::Listener;
use forebay_origin::{Diagnostic, Upstream};
use forebay_port::{Link, Port, PortConfig, PortCounters, PortListeners};

use super::descriptors;
use super::error::StartError;
use crate::app::config::Config;
use crate::front::postgres;
use crate::front::tls::ClientTls;

/// As for Postgres' own socket, the login decides about access.
const SOCKET_MODE: u32 = 0o777;

/// A running port, and its Unix socket.
pub(crate) struct PostgresPort {
    pub(crate) port: Port,
    _socket: Option<SocketFile>,
}

/// Removes the file when it is dropped.
struct SocketFile(PathBuf);

impl PostgresPort {
    pub(crate) fn start(
        config: &Config,
        listener: Listener,
        tls: Option<ClientTls>,
        counters: Arc<PortCounters>,
        links: impl Fn() -> Box<dyn Link> + Send + Sync + 'static,
    ) -> Result<PostgresPort, StartError> {
        let refused = |flag: &str, problem| StartError::Diagnostics(vec![Diagnostic::unplaced(flag, problem, "")]);
        let url = config.origin.as_ref().map_or("", |origin| &origin.url);
        let upstream = Upstream::parse(url).map_err(|problem| refused("--origin", problem))?;
        let directory = config.postgres.as_ref().and_then(|postgres| postgres.socket.as_ref());
        let path = directory.map(|directory| directory.join(format!(".s.PGSQL.{}", listener.port())));
        let unix = path.as_deref().map(|path| {
            listen(path)
                .map_err(|error| refused("--postgres-socket", format!("{} cannot be opened: {error}", path.display())))
        });
        let (unix, socket) = (unix.transpose()?, path.map(SocketFile));
        // Each client takes a second descriptor, for its connection to Postgres.
        let max_clients = (descriptors::raise_limit_for(2 * config.maxclients) / 2).max(1);
        let (links, tls) = (Box::new(links), tls.map(postgres::tls));
        let local_memory = config.postgres.as_ref().map_or(0, |postgres| postgres.local_memory as usize);
        let is_sidecar = config.postgres.as_ref().is_some_and(|postgres| !postgres.cache.is_empty());
        let config = PortConfig {
            upstream,
            links,
            tls,
            threads: config.threads,
            max_clients,
            is_sidecar,
            local_memory,
            counters,
        };
        Ok(PostgresPort {
            port: Port::start(config, PortListeners { tcp: listener.into_std()?, unix })?,
            _socket: socket,
        })
    }
}

/// Replaces the socket of a process that was killed.
fn listen(path: &Path) -> io::Result<UnixListener> {
    if UnixStream::connect(path).is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused) {
        std::fs::remove_file(path)?;
    }
    let listener = UnixListener::bind(path)?;
    std::fs::set_permissions(path, PermissionsExt::from_mode(SOCKET_MODE))?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        let _replaced_at_the_next_start = std::fs::remove_file(&self.0);
    }
}
