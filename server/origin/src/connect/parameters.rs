//! The meaning of a URL's parameters, as libpq and Prisma define them.
//!
//! A parameter without an effect causes a warning and no refusal, so that the application's own URL
//! can be used as it is. The exception is a misspelling of one of [`DECISIVE`].

use std::collections::BTreeMap;
use std::fmt;
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use sqlx::postgres::PgConnectOptions;

use super::encryption::Encryption;
use super::password::Password;
use super::secret::Secret;
use super::url;
use crate::config::diagnostic::nearest;

const DEFAULT_PORT: u16 = 5432;

/// The parameters that have an effect, each with libpq's environment variable for its default.
const KNOWN: [(&str, Option<&str>); 26] = [
    ("host", Some("PGHOST")),
    ("hostaddr", Some("PGHOSTADDR")),
    ("port", Some("PGPORT")),
    ("dbname", Some("PGDATABASE")),
    ("user", Some("PGUSER")),
    ("password", None),
    ("password_file", None),
    (url::URL_FILE, None),
    ("aws_iam", None),
    ("aws_secret", None),
    ("application_name", Some("PGAPPNAME")),
    ("options", Some("PGOPTIONS")),
    ("timezone", Some("PGTZ")),
    ("connect_timeout", Some("PGCONNECT_TIMEOUT")),
    ("target_session_attrs", Some("PGTARGETSESSIONATTRS")),
    ("ssl", None),
    ("sslmode", Some("PGSSLMODE")),
    ("sslrootcert", Some("PGSSLROOTCERT")),
    ("sslcert", Some("PGSSLCERT")),
    ("sslkey", Some("PGSSLKEY")),
    ("channel_binding", Some("PGCHANNELBINDING")),
    ("sslaccept", None),
    ("schema", None),
    ("pgbouncer", None),
    ("connection_limit", None),
    ("statement-cache-capacity", None),
];

/// Without one of these parameters, Forebay could read other rows or trust another server.
const DECISIVE: [&str; 8] =
    ["dbname", "options", "schema", "search_path", "sslmode", "sslrootcert", "target_session_attrs", "timezone"];

/// Returns the value of an environment variable.
pub(super) type Environment<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Everything that a URL and the environment say about a database.
#[derive(Debug)]
pub(super) struct Parameters {
    /// At least one.
    pub(super) hosts: Vec<Host>,
    /// The role of the sessions.
    pub(super) user: String,
    pub(super) password: Password,
    /// Replaces `user` and `password` in logins.
    pub(super) secret: Option<Arc<Secret>>,
    pub(super) database: String,
    pub(super) application_name: Option<String>,
    /// Command-line options of the session, such as `-c search_path=shop`.
    pub(super) options: Option<String>,
    pub(super) time_zone: Option<String>,
    /// The schema that is searched first.
    pub(super) schema: Option<String>,
    /// The time limit for each host.
    pub(super) connect_timeout: Option<Duration>,
    pub(super) wanted: Option<SessionAttrs>,
    pub(super) encryption: Encryption,
    /// True if the URL says that it leads to a pooler.
    pub(super) is_pooler: bool,
    pub(super) connection_limit: Option<NonZeroU32>,
    pub(super) statement_cache_capacity: Option<usize>,
    pub(super) warnings: Vec<Warning>,
}

/// A part of a URL that has no effect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Warning {
    pub(super) problem: String,
    pub(super) hint: String,
}

/// One server of a URL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Host {
    /// The name that the server's certificate must have.
    pub(super) name: String,
    /// A name, an IP address, or the directory of a Unix socket.
    pub(super) address: String,
    pub(super) port: u16,
}

/// The kind of server to choose among the hosts: `target_session_attrs`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SessionAttrs {
    Any,
    ReadWrite,
    ReadOnly,
    Primary,
    Standby,
    PreferStandby,
    /// The default for `--origin` and for change feeds. libpq has no such value.
    PreferPrimary,
}

impl Parameters {
    pub(super) fn parse(url: &str, environment: Environment<'_>) -> Result<Self, String> {
        let mut given = Given::read(url, environment)?;
        let (uses_iam, secret) = given.aws_login()?;
        let user = given.take("user").or_else(|| whoami::username().ok()).unwrap_or_else(|| "anonymous".to_owned());
        let seconds = given.parsed("connect_timeout", "a number of seconds", |text| text.parse::<i32>().ok());
        let kinds = "any, read-write, read-only, primary, standby or prefer-standby";
        Ok(Parameters {
            hosts: given.hosts()?,
            password: if uses_iam { Password::IamToken } else { Password::read(&mut given) },
            secret: secret.map(Secret::shared),
            database: given.take("dbname").unwrap_or_else(|| user.clone()),
            user,
            application_name: given.take("application_name"),
            options: given.take("options"),
            time_zone: given.take("timezone"),
            schema: given.take("schema"),
            connect_timeout: seconds.filter(|seconds| *seconds > 0).map(|seconds| Duration::from_secs(seconds as u64)),
            wanted: given.parsed("target_session_attrs", kinds, SessionAttrs::named),
            encryption: Encryption::read(&mut given, environment)?,
            is_pooler: given.parsed("pgbouncer", "true or false", |text| text.parse().ok()).unwrap_or(false),
            connection_limit: given.parsed("connection_limit", "a number above 0", |text| text.parse().ok()),
            statement_cache_capacity: given.parsed("statement-cache-capacity", "a number", |text| text.parse().ok()),
            warnings: given.warnings,
        })
    }
}

impl Host {
    /// The path of the Unix socket. `None` for TCP.
    pub(super) fn socket(&self) -> Option<PathBuf> {
        self.address.starts_with('/').then(|| PathBuf::from(&self.address).join(format!(".s.PGSQL.{}", self.port)))
    }
}

impl fmt::Display for Host {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} port {}", self.address, self.port)
    }
}

impl SessionAttrs {
    fn named(name: &str) -> Option<Self> {
        Some(match name {
            "any" => SessionAttrs::Any,
            "read-write" => SessionAttrs::ReadWrite,
            "read-only" => SessionAttrs::ReadOnly,
            "primary" => SessionAttrs::Primary,
            "standby" => SessionAttrs::Standby,
            "prefer-standby" => SessionAttrs::PreferStandby,
            _ => return None,
        })
    }
}

/// The values of the known parameters, as text.
#[derive(Default)]
pub(super) struct Given {
    values: BTreeMap<&'static str, String>,
    warnings: Vec<Warning>,
}

impl Given {
    fn read(url: &str, environment: Environment<'_>) -> Result<Self, String> {
        let mut given = Given::default();
        let parameters = url::parameters(url)?;
        // The address in the environment belongs to the host in the environment.
        let has_host = parameters.iter().any(|(name, _)| name == "host");
        for (name, variable) in KNOWN.into_iter().filter(|(name, _)| !has_host || *name != "hostaddr") {
            given.values.extend(variable.and_then(environment).map(|value| (name, value)));
        }
        for (name, value) in parameters {
            if let Some(meant) =
                nearest(&name.to_lowercase(), &DECISIVE).filter(|_| !is_known(&name) && !value.is_empty())
            {
                return Err(format!("it has the unknown parameter `{name}`: did you mean `{meant}`?"));
            }
            given.set(&name, value);
        }
        Ok(given)
    }

    fn set(&mut self, name: &str, value: String) {
        if let Some(setting) = usual_name(name).strip_prefix("options[").and_then(|rest| rest.strip_suffix(']')) {
            let option = format!("{setting}={value}").replace('\\', r"\\").replace(' ', r"\ ");
            return self.set("options", format!("-c {option}"));
        }
        match KNOWN.iter().find(|(known, _)| *known == usual_name(name)) {
            Some(("options", _)) => {
                let all = self.take("options").into_iter().chain([value]).collect::<Vec<_>>();
                self.values.insert("options", all.join(" "));
            }
            Some((name, _)) => drop(self.values.insert(name, value)),
            // Such a name may be a password, or the rest of one after an `&`.
            None if value.is_empty() => self.warn(
                "the URL has an unknown parameter without a value, which has no effect",
                "write NAME=VALUE, and %26 for an `&` in a value",
            ),
            None => self.warn(format!("the URL's parameter `{name}` has no effect"), replacement(name)),
        }
    }

    /// An empty value counts as missing.
    pub(super) fn take(&mut self, name: &str) -> Option<String> {
        self.values.remove(name).filter(|value| !value.is_empty())
    }

    /// An invalid value counts as missing, and causes a warning.
    fn parsed<T>(&mut self, name: &str, valid: &str, parse: impl Fn(&str) -> Option<T>) -> Option<T> {
        let text = self.take(name)?;
        let value = parse(&text);
        if value.is_none() {
            self.warn(
                format!("`{}` is no value of `{name}`, so it has no effect", shown(&text)),
                format!("write {valid}"),
            );
        }
        value
    }

    pub(super) fn warn(&mut self, problem: impl Into<String>, hint: impl Into<String>) {
        self.warnings.push(Warning { problem: problem.into(), hint: hint.into() });
    }

    /// The values of `aws_iam` and `aws_secret`.
    fn aws_login(&mut self) -> Result<(bool, Option<String>), String> {
        let uses_iam = self.parsed("aws_iam", "true or false", |text| text.parse().ok()).unwrap_or(false);
        let secret = self.take("aws_secret");
        let has = |name| self.values.get(name).is_some_and(|value| !value.is_empty());
        let problem = match (uses_iam, &secret) {
            (false, None) => return Ok((false, None)),
            (true, Some(_)) => "it has both aws_iam and aws_secret",
            _ if has("password") => "it has a password, although AWS provides it",
            _ if !has("user") => "it names no user, which aws_iam and aws_secret need",
            _ if !forebay_aws::IS_BUILT => forebay_aws::NOT_BUILT,
            _ => return Ok((uses_iam, secret)),
        };
        Err(problem.to_owned())
    }

    fn hosts(&mut self) -> Result<Vec<Host>, String> {
        let [names, addresses, ports] = ["host", "hostaddr", "port"].map(|name| self.take(name).unwrap_or_default());
        let [names, addresses, ports] = [&names, &addresses, &ports].map(|list| list.split(',').collect::<Vec<_>>());
        let count = names.len().max(addresses.len());
        if ports.len() != 1 && ports.len() != count {
            return Err(format!("it has {} ports for {count} hosts", ports.len()));
        }
        let host = |index: usize| {
            let part = |list: &[&str]| list.get(index).filter(|part| !part.is_empty()).map(|part| unbracketed(part));
            let address = part(&addresses).or_else(|| part(&names)).unwrap_or_else(local_host);
            let port = match ports[index % ports.len()] {
                "" => DEFAULT_PORT,
                port => port.parse().map_err(|_| "it has an invalid port number")?,
            };
            Ok(Host { name: part(&names).unwrap_or_else(|| address.clone()), address, port })
        };
        (0..count).map(host).collect()
    }
}

/// True if the parameter has an effect.
pub(super) fn is_known(name: &str) -> bool {
    usual_name(name).starts_with("options[") || KNOWN.iter().any(|(known, _)| *known == usual_name(name))
}

/// An invalid value for a message.
pub(super) fn shown(value: &str) -> &str {
    if url::has_password(value) { "…" } else { value }
}

fn unbracketed(host: &str) -> String {
    host.trim_matches(['[', ']']).to_owned()
}

/// The directory of the local server's Unix socket, or else `localhost`.
fn local_host() -> String {
    PgConnectOptions::new_without_pgpass().get_host().to_owned()
}

/// libpq's name for a parameter that other drivers spell differently.
fn usual_name(name: &str) -> &str {
    match name {
        "ssl-mode" => "sslmode",
        "ssl-root-cert" | "ssl-ca" => "sslrootcert",
        "ssl-cert" => "sslcert",
        "ssl-key" => "sslkey",
        "TimeZone" => "timezone",
        "search_path" | "currentSchema" => "options[search_path]",
        name => name,
    }
}

/// The hint for a parameter that has no effect.
fn replacement(name: &str) -> String {
    let known = KNOWN.map(|(name, _)| name);
    match (name, nearest(&name.to_lowercase(), &known)) {
        ("pool_timeout" | "socket_timeout" | "statement_timeout", _) => "use --origin-load-timeout".to_owned(),
        ("max_connection_lifetime", _) => "use --origin-max-lifetime".to_owned(),
        ("max_idle_connection_lifetime", _) => "use --origin-idle-timeout".to_owned(),
        ("sslidentity" | "sslpassword", _) => "give unencrypted PEM files as sslcert and sslkey".to_owned(),
        (_, Some(meant)) => format!("did you mean `{meant}`?"),
        (_, None) => "remove it; write a setting of the session as options=-c%20NAME%3DVALUE".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(url: &str) -> Parameters {
        Parameters::parse(url, &|_| None).unwrap()
    }

    fn hosts(url: &str) -> Vec<String> {
        parsed(url).hosts.iter().map(Host::to_string).collect()
    }

    #[test]
    fn a_login_by_aws_needs_a_user_and_no_other_password() {
        let problem = |url| Parameters::parse(url, &|_| None).err().unwrap_or_default();
        assert!(problem("postgres://ann@db?aws_iam=true&aws_secret=s").contains("both"));
        assert!(problem("postgres://ann:hunter2@db?aws_secret=s").contains("has a password"));
        assert!(problem("postgres://db?aws_iam=true").contains("no user"));
        assert_eq!(problem("postgres://ann@db?aws_iam=true").is_empty(), forebay_aws::IS_BUILT);
        assert_eq!(problem("postgres://ann:hunter2@db?aws_iam=false"), "");
    }

    #[test]
    fn each_host_has_its_port() {
        assert_eq!(hosts("postgres://a:1,[::1],c:3/shop"), ["a port 1", "::1 port 5432", "c port 3"]);
        assert_eq!(hosts("postgres:///shop?host=a,b&port=7"), ["a port 7", "b port 7"]);
        let socket = parsed("postgres://ann@%2Frun%2Fpostgresql/shop").hosts[0].socket();
        assert_eq!(socket, Some("/run/postgresql/.s.PGSQL.5432".into()));
        let named = parsed("postgres://db.example?hostaddr=192.0.2.1").hosts;
        assert_eq!(named, [Host { name: "db.example".into(), address: "192.0.2.1".into(), port: 5432 }]);
        for url in ["postgres://db:port", "postgres://a,b,c?port=1,2"] {
            assert!(Parameters::parse(url, &|_| None).unwrap_err().contains("port"), "{url}");
        }
    }

    #[test]
    fn the_url_overrides_the_environment() {
        let variables = [("PGUSER", "bob"), ("PGPORT", "7"), ("PGHOSTADDR", "192.0.2.1"), ("PGOPTIONS", "-c a=1")];
        let environment = |name: &str| BTreeMap::from(variables).get(name).map(|value| (*value).to_owned());
        let read = Parameters::parse("postgres://ann@db?options=-c%20b=2&options[c]=3 4", &environment).unwrap();
        assert_eq!((read.user.as_str(), read.database.as_str()), ("ann", "ann"));
        assert_eq!(read.hosts[0].to_string(), "db port 7");
        assert_eq!(read.options.as_deref(), Some(r"-c a=1 -c b=2 -c c=3\ 4"));
    }

    #[test]
    fn the_default_user_is_the_account_of_the_process() {
        let account = std::process::Command::new("id").arg("-un").output().unwrap().stdout;
        assert_eq!(parsed("postgres:///shop").user, String::from_utf8_lossy(&account).trim());
    }

    #[test]
    fn a_url_of_prisma_causes_no_warning() {
        let read = parsed("postgresql://ann@db/app?schema=shop&pgbouncer=true&connection_limit=3&connect_timeout=10");
        assert_eq!((read.schema.as_deref(), read.is_pooler), (Some("shop"), true));
        assert_eq!((read.connection_limit, read.connect_timeout), (NonZeroU32::new(3), Some(Duration::from_secs(10))));
        assert_eq!(read.warnings, []);
    }

    #[test]
    fn the_search_paths_of_other_drivers_take_effect() {
        for name in ["search_path", "currentSchema"] {
            let read = parsed(&format!("postgres://db?{name}=tenant,public"));
            assert_eq!((read.options.as_deref(), read.warnings), (Some("-c search_path=tenant,public"), Vec::new()));
        }
    }

    #[test]
    fn a_misspelling_is_refused_if_it_changes_the_rows_or_the_trusted_server() {
        for (name, meant) in [("sslmod", "sslmode"), ("sslMode", "sslmode"), ("searchpath", "search_path")] {
            let problem = Parameters::parse(&format!("postgres://db?{name}=x"), &|_| None).unwrap_err();
            assert!(problem.ends_with(&format!("`{name}`: did you mean `{meant}`?")), "{problem}");
        }
        for name in ["sslcrl", "sslsni", "sslcertmode", "gssencmode", "ApplicationName", "keepalives", "service"] {
            assert_eq!(parsed(&format!("postgres://db?{name}=x")).warnings.len(), 1, "{name}");
        }
    }

    #[test]
    fn a_demand_for_the_servers_identity_verifies_its_certificate() {
        let encryption = |query: &str| format!("{:?}", parsed(&format!("postgres://db?{query}")).encryption);
        for query in ["channel_binding=require", "sslmode=require&channel_binding=require", "sslaccept=strict"] {
            assert_eq!(encryption(query), encryption("sslmode=verify-full"), "{query}");
        }
        assert_eq!(encryption("channel_binding=disable&sslaccept=accept_invalid_certs"), encryption("sslmode=prefer"));
    }

    #[test]
    fn a_parameter_without_effect_is_named_and_its_value_is_not() {
        let read = parsed("postgres://ann:hunter2@db?connect_timeot=1&sslpassword=hunter2&target_session_attrs=writer");
        let warnings: Vec<String> =
            read.warnings.iter().map(|found| format!("{}: {}", found.problem, found.hint)).collect();
        assert_eq!(warnings[0], "the URL's parameter `connect_timeot` has no effect: did you mean `connect_timeout`?");
        assert!(warnings[1].contains("`sslpassword`") && warnings[2].contains("`writer`"), "{warnings:?}");
        assert!(!format!("{read:?}").contains("hunter2"));
    }
}
