//! The addresses on which a process listens (`--bind`).

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::reader::{BadValue, SettingsReader};

/// One or more addresses. The first is the main one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bind(Vec<BindAddress>);

/// One address of `--bind`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BindAddress {
    pub ip: IpAddr,
    /// True if the process starts without this address, because not every machine has IPv6.
    pub is_optional: bool,
}

impl Bind {
    pub(super) fn read(reader: &mut SettingsReader<'_>) -> Bind {
        Bind::read_setting(reader, "bind")
    }

    pub(super) fn read_setting(reader: &mut SettingsReader<'_>, name: &str) -> Bind {
        let mut given = reader.all(name, addresses).concat();
        if given.is_empty() {
            given = reader.value(name, addresses);
        }
        Bind::of(&given)
    }

    /// Leaves out addresses that are named twice, or that another one includes, because the system
    /// would refuse to open them.
    fn of(given: &[BindAddress]) -> Bind {
        let includes = |all: IpAddr, ip: IpAddr| all != ip && all.is_unspecified() && all.is_ipv4() == ip.is_ipv4();
        let mut kept: Vec<BindAddress> = Vec::new();
        for address in given.iter().filter(|address| !given.iter().any(|other| includes(other.ip, address.ip))) {
            if kept.iter().all(|other| other.ip != address.ip) {
                kept.push(*address);
            }
        }
        kept.sort_by_key(|address| (address.ip.is_loopback(), address.is_optional));
        Bind(kept)
    }

    /// The address for other nodes: the first that is not a loopback address, or else the first.
    pub fn main(&self) -> IpAddr {
        self.0[0].ip
    }

    pub fn addresses(&self) -> &[BindAddress] {
        &self.0
    }

    /// True if no other machine can connect.
    pub fn is_loopback(&self) -> bool {
        self.main().is_loopback()
    }
}

impl From<IpAddr> for Bind {
    fn from(ip: IpAddr) -> Bind {
        Bind(vec![BindAddress { ip, is_optional: false }])
    }
}

/// With spaces between the addresses, as in Redis' `CONFIG GET bind`.
impl fmt::Display for Bind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.iter().map(|address| address.ip.to_string()).collect::<Vec<_>>().join(" "))
    }
}

/// Addresses with commas or spaces between them. `localhost` stands for both loopback addresses.
fn addresses(text: &str) -> Result<Vec<BindAddress>, BadValue> {
    let hint = "write the IP address of an interface, such as 127.0.0.1, or 0.0.0.0 for all interfaces";
    let bad_value = |text: &str| BadValue::new(format!("`{text}` is not an IP address"), hint);
    let mut addresses = Vec::new();
    for word in text.split([',', ' ']).filter(|word| !word.is_empty()) {
        match word {
            "localhost" => addresses.extend([
                BindAddress { ip: Ipv4Addr::LOCALHOST.into(), is_optional: false },
                BindAddress { ip: Ipv6Addr::LOCALHOST.into(), is_optional: true },
            ]),
            _ => addresses.push(BindAddress { ip: word.parse().map_err(|_| bad_value(word))?, is_optional: false }),
        }
    }
    if addresses.is_empty() { Err(bad_value(text)) } else { Ok(addresses) }
}

#[cfg(test)]
mod tests {
    use crate::app::config::tests::{config, diagnostics};

    #[test]
    fn several_addresses_are_taken_with_the_outside_one_first() {
        let bind = |arguments: &[&str]| config(&[arguments, &["--insecure"]].concat(), &[]).listeners.bind.to_string();
        assert_eq!(bind(&[]), "127.0.0.1 ::1");
        assert_eq!(bind(&["--bind", "127.0.0.1"]), "127.0.0.1");
        assert_eq!(bind(&["--bind", "127.0.0.1 10.0.0.5", "--bind", "::1,10.0.0.5"]), "10.0.0.5 127.0.0.1 ::1");
        assert_eq!(bind(&["--bind", "localhost,0.0.0.0"]), "0.0.0.0 ::1");
    }

    #[test]
    fn an_outside_address_needs_a_password_in_any_position() {
        assert!(diagnostics(&["--bind", "127.0.0.1,10.0.0.5"], &[])[0].contains("can connect to 10.0.0.5"));
        assert!(diagnostics(&["--bind", "127.0.0.1,nowhere"], &[])[0].contains("`nowhere` is not an IP address"));
    }
}
