use crate::app::config::table::settings;
use crate::app::config::tests::{config, diagnostics, file, path};

const SECRET: &str = "0123456789abcdef";

fn risks(arguments: &str) -> Vec<String> {
    let arguments: Vec<&str> = arguments.split_whitespace().collect();
    config(&arguments, &[]).risks().into_iter().map(|risk| risk.place).collect()
}

#[test]
fn only_insecure_opens_the_peer_ports_and_causes_a_warning() {
    let (outside, insecure) = ("--bind 10.0.0.5 --requirepass x", "--bind 10.0.0.5 --insecure");
    let with_secret = format!("{insecure} --cluster-secret {SECRET}");
    for open in [insecure, &format!("{with_secret} --require-cluster-secret=false")] {
        assert_eq!(risks(open), ["--cluster-secret"], "{open}");
    }
    let certificates = format!("{insecure} --peer-tls-cert c --peer-tls-key k --peer-tls-ca a");
    for closed in ["", "--join a:1", outside, &format!("{insecure} --peer-port off"), &with_secret, &certificates] {
        assert_eq!(risks(closed), [""; 0], "{closed}");
    }
}

#[test]
fn a_member_that_would_admit_no_other_is_refused() {
    for guard in ["--requirepass x", "--bind 10.0.0.5 --tls-cert c --tls-key k --tls-ca a"] {
        let arguments: Vec<&str> = guard.split(' ').chain(["--join", "a:1"]).collect();
        assert!(diagnostics(&arguments, &[])[0].contains("the same FOREBAY_CLUSTER_SECRET"), "{guard}");
        config(&arguments, &[("FOREBAY_CLUSTER_SECRET", SECRET)]);
        config(&arguments, &[("FOREBAY_INSECURE", "true")]);
    }
}

#[test]
fn a_server_certificate_alone_opens_no_port_to_other_machines() {
    let encrypted = "--peer-port off --tls-cert c --tls-key k";
    for open in ["--bind 127.0.0.1,10.0.0.5", "--bind 10.0.0.5 --tls-ca a --tls-optional"] {
        let found = diagnostics(&Vec::from_iter(encrypted.split(' ').chain(open.split(' '))), &[]);
        assert!(found[0].contains("no password or certificate"), "{found:?}");
    }
    for guard in ["--tls-ca a", "--requirepass x", "--insecure"] {
        assert_eq!(risks(&format!("{encrypted} --bind 10.0.0.5 {guard}")), [""; 0], "{guard}");
    }
    assert_eq!(risks(encrypted), [""; 0]);
}

#[test]
fn a_short_or_missing_secret_is_refused_without_being_quoted() {
    let short = diagnostics(&["--cluster-secret", "hunter2", "--require-cluster-secret"], &[]);
    assert!(short.len() == 1 && short[0].contains("fewer than 16") && !short[0].contains("hunter2"), "{short:?}");
    assert!(diagnostics(&["--require-cluster-secret"], &[])[0].contains("set FOREBAY_CLUSTER_SECRET"));
    assert!(diagnostics(&["--other-cluster-secret", SECRET], &[])[0].contains("set FOREBAY_CLUSTER_SECRET"));
}

#[test]
fn every_secret_has_a_setting_for_a_file_that_the_same_tasks_read() {
    for secret in settings().filter(|setting| setting.is_secret && setting.name != "feed-token-command") {
        let file = secret.file().unwrap_or_else(|| panic!("{} has no file", secret.name));
        assert_eq!((file.audience, file.not_for_frontends), (secret.audience, secret.not_for_frontends));
    }
}

#[test]
fn a_secret_is_read_from_a_file_as_editors_save_it() {
    for text in
        ["pass word", "pass word\n", "pass word\r\n", "\u{feff}pass word\r\n\r\n", "pass word \r", " pass word\t\n  \n"]
    {
        let saved = file(text);
        let read = config(&[], &[("FOREBAY_REQUIREPASS_FILE", path(&saved))]);
        assert_eq!(read.requirepass.as_deref(), Some("pass word"), "{text:?}");
    }
    let (primary, replicas) = (file("postgres://u:p@a/db\n"), file("postgres://u:p@b/db\npostgres://u:p@c/db\n"));
    let arguments = ["--origin-file", path(&primary), "--origin-replica-file", path(&replicas)];
    let origin = config(&arguments, &[]).origin.expect("an origin");
    let url = format!("postgres://u:p@a/db?url_file={}", path(&primary));
    assert_eq!((&origin.url, origin.replicas.len()), (&url, 2));
    let feed = config(&["feed", "list", "--origin-file", path(&primary)], &[]);
    assert_eq!(feed.origin.expect("an origin").url, url);
}

#[test]
fn a_secret_and_its_file_follow_the_order_of_the_sources() {
    let saved = file("of the file");
    let password = |arguments: &[&str], environment: &[(&str, &str)]| config(arguments, environment).requirepass;
    let of_file = password(&["--requirepass-file", path(&saved)], &[("FOREBAY_REQUIREPASS", "other")]);
    assert_eq!(of_file.as_deref(), Some("of the file"));
    assert_eq!(password(&["--requirepass", "flag"], &[("FOREBAY_REQUIREPASS_FILE", "/none")]).as_deref(), Some("flag"));
    let both = diagnostics(&["--requirepass", "x", "--requirepass-file", path(&saved)], &[]);
    assert!(both[0].contains("give only one of them"), "{both:?}");
    let both = |value| [("FOREBAY_REQUIREPASS", value), ("FOREBAY_REQUIREPASS_FILE", path(&saved))];
    assert_eq!(password(&[], &both("of the file")).as_deref(), Some("of the file"));
    assert!(diagnostics(&[], &both("other"))[0].contains("FOREBAY_REQUIREPASS has another value"));
}

#[test]
fn a_missing_or_empty_file_does_not_start_a_node_without_a_password() {
    let (empty, two_lines) = (file("\n"), file("a\nb\n"));
    for (name, problem) in
        [("/none", "cannot be read"), (path(&empty), "is empty"), (path(&two_lines), "several lines")]
    {
        let found = diagnostics(&[], &[("FOREBAY_REQUIREPASS_FILE", name)]);
        assert!(found[0].contains("FOREBAY_REQUIREPASS_FILE") && found[0].contains(problem), "{found:?}");
    }
}

#[test]
fn disabled_commands_must_exist() {
    let disabled = |names: &str| config(&["--disable-commands", names], &[]).disabled_commands;
    assert_eq!(disabled("KEYS,config|SET flushall"), ["keys", "config|set", "flushall"]);
    assert!(["config", "debug", "shutdown"].iter().all(|name| disabled("elasticache").contains(name)));
    assert!(diagnostics(&["--disable-commands", "flushal"], &[])[0].contains("did you mean `flushall`?"));
    assert!(diagnostics(&["--disable-commands", "forebay.exec"], &[])[0].contains("not a command"));
}
