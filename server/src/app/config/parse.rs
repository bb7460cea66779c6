//! Parses the text of a setting into its value.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use forebay_advisor::TableSelection;
use forebay_cluster::NodeId;
use forebay_cluster::discovery::Discovery;
use forebay_cluster::state::{MAX_WEIGHT, Placement};
use forebay_feed::is_feed_name;
use forebay_origin::{KafkaTls, KafkaToken, Reads, ReplicaIdentity, SaslMechanism, parse_duration};
use forebay_store::EvictionPolicy;

use super::LogFormat;
use super::origin_url::has_raw_password;
use super::reader::BadValue;
use crate::base::events::Classes;
use crate::base::size::parse_size;
use crate::cache::freshness::meter::samples::MOST_SAMPLES;
use crate::core::identity::{DebugCommands, OnUnsure};
use crate::replication::read_leases::ReplicaReads;

/// The largest value of `--databases`. A node's store is divided into shards, and each shard has a
/// pointer for each database. So even unused databases take memory.
const MAX_DATABASES: u16 = 1024;

pub(super) fn text(text: &str) -> Result<String, BadValue> {
    Ok(text.to_owned())
}

pub(super) fn size_above_zero(text: &str) -> Result<u64, BadValue> {
    match size(text)? {
        0 => Err(BadValue::new("it is 0", "write a size above 0, such as 512mb")),
        size => Ok(size),
    }
}

pub(super) fn feed_name(text: &str) -> Result<String, BadValue> {
    let hint = "write at most 40 lower case letters, digits and `_`, without a digit at the start";
    if is_feed_name(text) {
        Ok(text.to_owned())
    } else {
        Err(BadValue::new(format!("`{text}` cannot be the name of a change feed"), hint))
    }
}

/// One broker, or several with commas between them.
pub(super) fn brokers(text: &str) -> Result<Vec<String>, BadValue> {
    let broker = |text: &str| {
        let text = text.trim();
        let (host, port) = text.rsplit_once(':').unwrap_or((text, ""));
        if !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port > 0) {
            Ok(text.to_owned())
        } else {
            Err(BadValue::new(format!("`{text}` is not a broker's address"), "write HOST:PORT, such as kafka-1:9092"))
        }
    };
    text.split(',').map(broker).collect()
}

/// The name of a topic, with the characters and the length that Kafka allows.
pub(super) fn topic(text: &str) -> Result<String, BadValue> {
    let is_sign = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    let fits = (1..=249).contains(&text.len()) && text.bytes().all(is_sign) && text != "." && text != "..";
    if fits {
        Ok(text.to_owned())
    } else {
        Err(BadValue::new(
            format!("`{text}` cannot be the name of a topic"),
            "write at most 249 letters, digits, `.`, `_` and `-`",
        ))
    }
}

pub(super) fn broker_tls(text: &str) -> Result<KafkaTls, BadValue> {
    match text {
        "off" => Ok(KafkaTls::Off),
        "on" => Ok(KafkaTls::WellKnown),
        file if std::fs::File::open(file).is_ok() => Ok(KafkaTls::Authorities(file.to_owned())),
        other => {
            Err(BadValue::new(format!("the file `{other}` cannot be read"), "write off, on, or the path of a PEM file"))
        }
    }
}

/// A SASL mechanism for passwords, or `None` for the mechanism for tokens.
pub(super) fn mechanism(text: &str) -> Result<Option<SaslMechanism>, BadValue> {
    if text.eq_ignore_ascii_case(KafkaToken::MECHANISM) {
        return Ok(None);
    }
    let hint = "write plain, scram-sha-256, scram-sha-512 or oauthbearer";
    text.parse().map(Some).map_err(|()| BadValue::new(format!("`{text}` is not a SASL mechanism"), hint))
}

pub(super) fn path(text: &str) -> Result<PathBuf, BadValue> {
    if text.is_empty() {
        Err(BadValue::new("it is empty", "write the path of a file"))
    } else {
        Ok(PathBuf::from(text))
    }
}

pub(super) fn path_or_none(text: &str) -> Result<Option<PathBuf>, BadValue> {
    Ok((!text.is_empty()).then(|| PathBuf::from(text)))
}

pub(super) fn port(text: &str) -> Result<u16, BadValue> {
    text.parse().map_err(|_| {
        let hint = if text.starts_with("tcp://") {
            // https://kubernetes.io/docs/tutorials/services/connect-applications-service/#environment-variables
            "Kubernetes sets this variable for a service named forebay: set enableServiceLinks: false in the pod, or \
             pass the flag"
        } else {
            "write a number from 0 to 65535; 0 takes a free port"
        };
        BadValue::new(format!("`{text}` is not a port"), hint)
    })
}

pub(super) fn port_or_off(text: &str) -> Result<Option<u16>, BadValue> {
    match text {
        "off" => Ok(None),
        _ => port(text).map(Some),
    }
}

pub(super) fn at_least_one<N: FromStr + PartialOrd + From<u8>>(text: &str) -> Result<N, BadValue> {
    let number = text.parse::<N>().ok().filter(|number| *number >= N::from(1));
    let problem = || format!("`{text}` is not a whole number above 0, or is too large");
    number.ok_or_else(|| BadValue::new(problem(), "write a number from 1"))
}

pub(super) fn count(text: &str) -> Result<u64, BadValue> {
    let problem = || format!("`{text}` is not a whole number, or is too large");
    text.parse().map_err(|_| BadValue::new(problem(), "write a number from 0"))
}

pub(super) fn samples(text: &str) -> Result<u64, BadValue> {
    let hint = format!("write a number from 0 to {MOST_SAMPLES}");
    match count(text) {
        Ok(count) if count <= MOST_SAMPLES => Ok(count),
        _ => Err(BadValue::new(format!("`{text}` is not a number of samples per second"), hint)),
    }
}

pub(super) fn event_classes(text: &str) -> Result<Classes, BadValue> {
    let hint = "write K or E, and letters of `Ag$lshzxetmn`; for example, Ex publishes expired keys";
    Classes::parse(text).ok_or_else(|| BadValue::new(format!("`{text}` is not a list of event classes"), hint))
}

pub(super) fn databases(text: &str) -> Result<u16, BadValue> {
    let hint = format!("write a number from 1 to {MAX_DATABASES}");
    match at_least_one(text) {
        Ok(count) if count <= MAX_DATABASES => Ok(count),
        _ => Err(BadValue::new(format!("`{text}` is not a number of databases"), hint)),
    }
}

pub(super) fn size(text: &str) -> Result<u64, BadValue> {
    let hint = "write a number of bytes, or a number with kb, mb or gb, such as 512mb";
    parse_size(text).ok_or_else(|| BadValue::new(format!("`{text}` is not a size"), hint))
}

pub(super) fn time(text: &str) -> Result<Duration, BadValue> {
    let hint = "write numbers with the units us, ms, s, m, h or d, such as 1m30s";
    parse_duration(text).ok_or_else(|| BadValue::new(format!("`{text}` is not a duration"), hint))
}

pub(super) fn time_above_zero(text: &str) -> Result<Duration, BadValue> {
    match time(text)? {
        length if length < Duration::from_millis(1) => {
            Err(BadValue::new("it is shorter than a millisecond", "write at least 1ms"))
        }
        length => Ok(length),
    }
}

pub(super) fn interval_or_off(text: &str) -> Result<Option<Duration>, BadValue> {
    if text.eq_ignore_ascii_case("off") {
        return Ok(None);
    }
    let hint = "write one interval, such as 60s or 5m, or `off`";
    time_above_zero(text).map(Some).map_err(|_| BadValue::new(format!("`{text}` is not an interval"), hint))
}

/// Also reads Redis' pairs of seconds and changes. With the shortest of their times, no save comes
/// later than there.
pub(super) fn save_interval(text: &str) -> Result<Option<Duration>, BadValue> {
    let numbers: Result<Vec<u32>, _> = text.trim_matches('"').split_whitespace().map(str::parse).collect();
    let Some(pairs) = numbers.ok().filter(|numbers| numbers.len().is_multiple_of(2)) else {
        return interval_or_off(text);
    };
    pairs.iter().step_by(2).min().map_or(Ok(None), |seconds| interval_or_off(&format!("{seconds}s")))
}

pub(super) fn policy(text: &str) -> Result<EvictionPolicy, BadValue> {
    text.parse().map_err(|error: forebay_store::UnknownPolicy| BadValue::new(error.to_string(), ""))
}

pub(super) fn node_id(text: &str) -> Result<NodeId, BadValue> {
    NodeId::parse(text).map_err(|error| BadValue::new(error.to_string(), ""))
}

/// The URL of a database. Errors never quote it, because it can contain a password.
pub(super) fn origin_url(text: &str) -> Result<String, BadValue> {
    let is_postgres = text.starts_with("postgres://") || text.starts_with("postgresql://");
    if is_postgres && has_raw_password(text) {
        return Err(BadValue::new(
            "its password contains a `#`, `?` or `/`, which ends the password in a URL",
            "percent-encode it: write %23 for `#`, %3F for `?`, %2F for `/`, %40 for `@` and %25 for `%`",
        ));
    }
    if is_postgres || text.starts_with("sqlite:") {
        Ok(text.to_owned())
    } else {
        Err(BadValue::new(
            "it is not the URL of a database that Forebay can read",
            "write postgres://user:password@host:5432/database or sqlite://FILE",
        ))
    }
}

/// The tables of `--tables`.
pub(super) fn tables(text: &str) -> Result<TableSelection, BadValue> {
    text.parse::<TableSelection>().map_err(|error| BadValue::new(error.to_string(), error.hint()))
}

/// The host name or address by which clients and nodes reach this node.
pub(super) fn host(text: &str) -> Result<String, BadValue> {
    let hint = "write a name or an address without a port, such as node-1.internal or 10.0.0.7";
    let bare = text.strip_prefix('[').and_then(|text| text.strip_suffix(']')).unwrap_or(text);
    let is_name = |text: &str| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    match bare.parse::<IpAddr>() {
        Ok(all) if all.is_unspecified() => {
            Err(BadValue::new(format!("`{text}` means all interfaces, so clients cannot connect to it"), hint))
        }
        Ok(IpAddr::V4(_)) | Err(_) if bare != text => Err(BadValue::new(format!("`{text}` is not a host"), hint)),
        Ok(_) => Ok(text.to_owned()),
        // A DNS name has at most 253 characters.
        Err(_) if (1..=253).contains(&text.len()) && is_name(text) => Ok(text.to_owned()),
        Err(_) => Err(BadValue::new(format!("`{text}` is not a host"), hint)),
    }
}

/// A node's host name or address, and its peer port.
pub(super) fn host_and_port(text: &str) -> Result<String, BadValue> {
    let hint = "write HOST:PEER_PORT, such as 10.0.0.7:8001, and an IPv6 address in brackets";
    let parts =
        text.rsplit_once(':').filter(|(host, _)| !host.is_empty() && (!host.contains(':') || host.ends_with(']')));
    match parts.map(|(_, port)| port.parse::<u16>()) {
        Some(Ok(1..)) => Ok(text.to_owned()),
        _ => Err(BadValue::new(format!("`{text}` is not the address of a node"), hint)),
    }
}

/// A source that lists nodes.
/// A host and a port for clients. Redis' replies have IPv6 addresses without brackets.
pub(super) fn client_address(text: &str) -> Result<(String, u16), BadValue> {
    let split = |(name, number): (&str, &str)| {
        let name = host(name.trim_start_matches('[').trim_end_matches(']')).ok()?;
        Some((name, number.parse().ok().filter(|port| *port != 0)?))
    };
    let bad_value = || BadValue::new(format!("{text:?} is not a host with a port"), "write cache.example.com:6379");
    text.rsplit_once(':').and_then(split).ok_or_else(bad_value)
}

pub(super) fn discovery(text: &str) -> Result<Discovery, BadValue> {
    text.parse::<Discovery>().map_err(|invalid| BadValue::new(invalid.problem, invalid.hint))
}

pub(super) fn socket(text: &str) -> Result<SocketAddr, BadValue> {
    let hint = "write ADDRESS:PORT, such as 127.0.0.1:53, and an IPv6 address in brackets";
    text.parse().map_err(|_| BadValue::new(format!("`{text}` is not an IP address with a port"), hint))
}

pub(super) fn copies(text: &str) -> Result<u8, BadValue> {
    let most = forebay_cluster::MAX_COPIES as u8;
    match at_least_one(text) {
        Ok(copies) if copies <= most => Ok(copies),
        _ => Err(BadValue::new(
            format!("`{text}` is not a number of replicas"),
            format!("write a number from 1 to {most}"),
        )),
    }
}

pub(super) fn placement(text: &str) -> Result<Placement, BadValue> {
    let bad_value = || BadValue::new(format!("`{text}` is not a placement"), "write spread or together");
    Placement::of(text).ok_or_else(bad_value)
}

pub(super) fn replica_reads(text: &str) -> Result<ReplicaReads, BadValue> {
    let bad_value = || BadValue::new(format!("`{text}` is not a valid mode"), "write auto, always or off");
    ReplicaReads::of(text).ok_or_else(bad_value)
}

/// The weight in thousandths.
pub(super) fn weight(text: &str) -> Result<u32, BadValue> {
    let most = f64::from(MAX_WEIGHT) / 1000.0;
    let weight = text.parse::<f64>().ok().filter(|weight| (0.001..=most).contains(weight));
    let hint =
        format!("write a number from 0.001 to {most}; a node of weight 2.0 takes twice as many slots as one of 1.0");
    weight
        .map(|weight| (weight * 1000.0).round() as u32)
        .ok_or_else(|| BadValue::new(format!("`{text}` is not a weight"), hint))
}

pub(super) fn switch(text: &str) -> Result<bool, BadValue> {
    choice(text, &[("true", true), ("yes", true), ("1", true), ("false", false), ("no", false), ("0", false)])
}

/// True if `--feed` asks for triggers.
pub(super) fn uses_triggers(text: &str) -> Result<bool, BadValue> {
    choice(text, &[("auto", false), ("notify", true)])
}

pub(super) fn replica_identity(text: &str) -> Result<ReplicaIdentity, BadValue> {
    choice(text, &[("auto", ReplicaIdentity::Full), ("full", ReplicaIdentity::Full), ("keep", ReplicaIdentity::Keep)])
}

pub(super) fn debug_commands(text: &str) -> Result<DebugCommands, BadValue> {
    choice(text, &[("no", DebugCommands::No), ("local", DebugCommands::Local), ("yes", DebugCommands::Yes)])
}

pub(super) fn reads(text: &str) -> Result<Reads, BadValue> {
    choice(text, &[("cached", Reads::Cached), ("current", Reads::Current)])
}

pub(super) fn on_unsure(text: &str) -> Result<OnUnsure, BadValue> {
    choice(text, &[OnUnsure::Error, OnUnsure::Disconnect].map(|action| (action.name(), action)))
}

pub(super) fn log_level(text: &str) -> Result<tracing::Level, BadValue> {
    use tracing::Level;
    choice(
        text,
        &[
            ("error", Level::ERROR),
            ("warn", Level::WARN),
            ("info", Level::INFO),
            ("debug", Level::DEBUG),
            ("trace", Level::TRACE),
        ],
    )
}

pub(super) fn log_format(text: &str) -> Result<LogFormat, BadValue> {
    choice(text, &[("text", LogFormat::Text), ("json", LogFormat::Json)])
}

pub(super) fn choice<T: Copy>(text: &str, choices: &[(&str, T)]) -> Result<T, BadValue> {
    let found = choices.iter().find(|(name, _)| name.eq_ignore_ascii_case(text));
    found.map(|(_, value)| *value).ok_or_else(|| {
        let names: Vec<_> = choices.iter().map(|(name, _)| *name).collect();
        BadValue::new(format!("`{text}` is not one of its values"), format!("write {}", names.join(", ")))
    })
}
