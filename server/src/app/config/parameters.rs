//! The settings that give parameters of `CONFIG SET` their first values. They have the names and
//! units of redis.conf, and `CONFIG SET`'s own code checks and applies them.

use super::reader::{BadValue, SettingsReader};
use super::setting::{Setting, Topic};
use super::table::NO_DATA;
use crate::command::server::config::ParameterValue;

/// The defaults are only for the help. An end-to-end test compares them with those of a node.
pub(super) static PARAMETERS: &[Setting] = &[
    row("timeout", "SECONDS", "0", "Close a connection that is idle for this long; 0 for never"),
    row("tcp-keepalive", "SECONDS", "300", "The interval of TCP keep-alive probes; 0 for none"),
    row("proto-max-bulk-len", "SIZE", "512mb", "The longest argument of a request"),
    row("client-query-buffer-limit", "SIZE", "1gb", "The most bytes of an incomplete request"),
    row(
        "client-output-buffer-limit",
        "LIMITS",
        "normal 0 0 0 pubsub 32mb 8mb 60",
        "Limits on unsent replies: class, hard limit, soft limit and seconds, for one or more classes",
    ),
    row("tracking-table-max-keys", "COUNT", "1000000", "The most keys that CLIENT TRACKING remembers; 0 for no limit"),
    row("slowlog-log-slower-than", "MICROS", "10000", "Commands that take this long enter the slow log; -1 for none"),
    row("slowlog-max-len", "COUNT", "128", "The most entries of the slow log"),
    row("acllog-max-len", "COUNT", "128", "The most entries of ACL LOG, up to 10000"),
    row("acl-pubsub-default", "RULE", "resetchannels", "The channels of a new user: resetchannels or allchannels"),
    row("latency-monitor-threshold", "MILLIS", "0", "Events that take this long enter LATENCY HISTORY; 0 for none"),
    row("latency-tracking", "BOOL", "yes", "Keep a latency histogram for each command"),
    row("latency-tracking-info-percentiles", "NUMBERS", "50 99 99.9", "The percentiles in INFO latencystats"),
    of_data("busy-reply-threshold", "MILLIS", "5000", "Clients get BUSY once a script has run this long; 0 for never"),
    of_data(
        "lua-unpack-limit",
        "COUNT",
        "8000",
        "The most values of unpack in a script, by default as in Redis; 0 for a million",
    ),
    of_data("stop-writes-on-bgsave-error", "BOOL", "no", "Refuse commands that add data while periodic saves fail"),
    of_log("appendfsync", "WHEN", "everysec", "When the append-only log is synced: always, everysec or no"),
    of_log(
        "auto-aof-rewrite-percentage",
        "PERCENT",
        "100",
        "Compact the log at this share of its snapshot; 0 for never",
    ),
    of_log("auto-aof-rewrite-min-size", "SIZE", "64mb", "A shorter log is not compacted"),
    of_data("compress-over", "SIZE", "0", "Compress strings that are longer than this and than 1kb; 0 for none"),
    of_data("maxmemory-samples", "COUNT", "5", "Entries that a sampling eviction policy compares"),
    of_data("lfu-log-factor", "NUMBER", "10", "With a higher factor, an LFU counter needs more hits to rise"),
    of_data("lfu-decay-time", "MINUTES", "1", "The idle time in which an LFU counter falls by one; 0 for never"),
    of_data("activedefrag", "BOOL", "yes", "Compact memory when much more is resident than in use"),
    of_data("active-defrag-ignore-bytes", "SIZE", "16mb", "The wasted memory that needs no compaction"),
    of_data("active-defrag-threshold-lower", "PERCENT", "6", "The share of wasted memory that needs no compaction"),
    of_data("hash-max-listpack-entries", "COUNT", "512", "The most fields of a compact hash"),
    of_data("hash-max-listpack-value", "SIZE", "64", "The longest field or value of a compact hash"),
    of_data("list-max-listpack-size", "NUMBER", "-2", "The most elements in a list's chunk; -1 to -5 for 4kb to 64kb"),
    of_data("set-max-intset-entries", "COUNT", "512", "The most members of a compact set of integers"),
    of_data("set-max-listpack-entries", "COUNT", "128", "The most members of any other compact set"),
    of_data("set-max-listpack-value", "SIZE", "64", "The longest member of a compact set"),
    of_data("zset-max-listpack-entries", "COUNT", "128", "The most members of a compact sorted set"),
    of_data("zset-max-listpack-value", "SIZE", "64", "The longest member of a compact sorted set"),
    of_data("hll-sparse-max-bytes", "SIZE", "3000", "The most bytes of a HyperLogLog in its sparse form"),
    of_data("stream-node-max-entries", "COUNT", "100", "The most entries in a block of a stream"),
    of_data("stream-node-max-bytes", "SIZE", "4kb", "The most bytes in a block of a stream"),
];

const fn row(name: &'static str, value: &'static str, default: &'static str, help: &'static str) -> Setting {
    Setting::new(Topic::Tuning, name, value, default, help)
}

const fn of_data(name: &'static str, value: &'static str, default: &'static str, help: &'static str) -> Setting {
    row(name, value, default, help).of_nodes(NO_DATA)
}

const fn of_log(name: &'static str, value: &'static str, default: &'static str, help: &'static str) -> Setting {
    Setting::new(Topic::Snapshots, name, value, default, help).of_nodes(NO_DATA)
}

/// The values of the parameters that the configuration names.
pub(super) fn read_parameters(reader: &mut SettingsReader<'_>) -> Vec<ParameterValue> {
    PARAMETERS.iter().filter_map(|setting| reader.optional(setting.name, |text| parse(setting, text))).collect()
}

fn parse(setting: &Setting, text: &str) -> Result<ParameterValue, BadValue> {
    let text = match setting.value {
        "BOOL" if super::parse::switch(text)? => "yes",
        "BOOL" => "no",
        _ => text,
    };
    ParameterValue::parse(setting.name, text).map_err(|reason| {
        let hint = format!("write {} as for CONFIG SET; the default is {}", setting.value, setting.default);
        BadValue::new(format!("`{text}` is not valid: {reason}"), hint)
    })
}

#[cfg(test)]
mod tests {
    use crate::app::config::table::settings;
    use crate::command::server::config::names_with_effect;

    #[test]
    fn every_parameter_with_an_effect_is_a_setting() {
        assert!(names_with_effect().any(|name| name == "timeout"));
        for name in names_with_effect() {
            assert!(settings().any(|setting| setting.name == name), "add a row for {name} to PARAMETERS");
        }
    }
}
