//! Reads the settings of the Postgres port, at a node and at a sidecar.

use std::path::PathBuf;

use forebay_origin::{OriginConfig, Upstream};

use super::bind::Bind;
use super::parse;
use super::reader::{BadValue, SettingsReader};
use super::task::Task;

/// The directory of a node's Unix socket, if its database is behind one. Every user may write
/// there.
const DEFAULT_SOCKET_DIRECTORY: &str = "/tmp";

#[derive(Debug, Clone)]
pub struct PostgresPortConfig {
    pub bind: Bind,
    pub port: u16,
    /// The directory of the Unix socket.
    pub socket: Option<PathBuf>,
    /// For a sidecar, the URLs of the nodes.
    pub cache: Vec<String>,
    pub cache_ca: Option<PathBuf>,
    /// The bytes for a sidecar's local copies. 0 at a node.
    pub local_memory: u64,
}

impl PostgresPortConfig {
    /// `None` if the port is off. `is_guarded` is true with TLS or `--insecure`.
    pub(super) fn read(
        reader: &mut SettingsReader<'_>,
        origin: Option<&OriginConfig>,
        is_guarded: bool,
    ) -> Option<Self> {
        let is_sidecar = reader.command_line.task == Task::Sidecar;
        let Some(port) = reader.port_or_off("postgres-port") else {
            if is_sidecar {
                reader
                    .refuse("postgres-port", BadValue::new("a sidecar needs its port", "write a number such as 7432"));
            }
            return None;
        };
        let upstream = match origin.map(|origin| &origin.url).filter(|url| url.starts_with("postgres")) {
            Some(url) => Upstream::parse(url).map_err(|problem| ("origin", BadValue::new(problem, ""))),
            None => {
                Err(("postgres-port", BadValue::new("the port needs Postgres behind it", "give --origin postgres://…")))
            }
        };
        let upstream = upstream.map_err(|(setting, bad_value)| reader.refuse(setting, bad_value)).ok();
        let bind = Bind::read_setting(reader, "postgres-bind");
        if let Some(address) = bind.addresses().iter().find(|address| !address.ip.is_loopback() && !is_guarded) {
            let problem = format!("other machines can connect to {}, and their queries would have no TLS", address.ip);
            reader.refuse(
                "postgres-bind",
                BadValue::new(problem, "give --tls-cert, or --insecure if the network is trusted"),
            );
        }
        let has_default = !is_sidecar && upstream.is_some_and(|upstream| upstream.is_unix());
        let socket = match reader.optional("postgres-socket", parse::path) {
            Some(directory) => Some(directory).filter(|directory| directory.as_os_str() != "off"),
            None => has_default.then(|| DEFAULT_SOCKET_DIRECTORY.into()),
        };
        let cache = reader.all("cache", parse::text);
        if is_sidecar && cache.is_empty() {
            reader.refuse(
                "cache",
                BadValue::new("a sidecar needs the address of the nodes", "give --cache redis://HOST:6379"),
            );
        }
        let local_memory = if is_sidecar { reader.value("local-memory", parse::size) } else { 0 };
        Some(PostgresPortConfig {
            bind,
            port,
            socket,
            cache,
            cache_ca: reader.optional("cache-ca", parse::path),
            local_memory,
        })
    }
}
