//! Finds environment variables that name no setting, such as `FOREBAY_ORIGN`.

use forebay_origin::{Diagnostic, nearest};

use super::setting::Setting;
use super::table::{CONFIG_FILE, settings};

/// The prefix of the environment variables that contain settings.
const PREFIX: &str = "FOREBAY_";

/// Shorter names resemble a setting by chance, as `BIN` resembles `BIND`.
const SHORTEST_MISSPELLING: usize = 5;

/// The variables that begin with [`PREFIX`] but name no setting, except those that Kubernetes sets.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct UnknownVariables {
    /// These prevent a start, because the intended setting may be a password or an exclusion.
    pub misspelt: Vec<Diagnostic>,
    /// These cause a warning, because other programs can use the same prefix.
    pub others: Vec<Diagnostic>,
}

pub fn unknown_variables(names: impl IntoIterator<Item = String>) -> UnknownVariables {
    let keys: Vec<String> = std::iter::once(&CONFIG_FILE).chain(settings()).map(key).collect();
    let known: Vec<&str> = keys.iter().map(String::as_str).collect();
    let mut names: Vec<String> = names.into_iter().filter(|name| name.starts_with(PREFIX)).collect();
    names.sort();
    let is_setting = |key: &str| known.contains(&key);
    let unknown = names.iter().filter(|name| {
        let key = &name[PREFIX.len()..];
        !is_setting(key) && !is_of_kubernetes(key) && !is_port_of_kubernetes(name, &names)
    });
    let mut found = UnknownVariables::default();
    for name in unknown {
        let key = &name[PREFIX.len()..];
        let diagnostic = |hint: &str| Diagnostic::unplaced(name, "there is no such setting", hint);
        match nearest(key, &known).filter(|_| key.len() >= SHORTEST_MISSPELLING) {
            Some(meant) => found.misspelt.push(diagnostic(&format!("did you mean {PREFIX}{meant}?"))),
            None => found.others.push(diagnostic("it has no effect. `forebay --help` lists the settings")),
        }
    }
    found
}

fn key(setting: &Setting) -> String {
    setting.key().to_uppercase()
}

/// True if Kubernetes sets the variable for a service whose name begins with `forebay`, such as
/// `FOREBAY_SERVICE_HOST` or `FOREBAY_PORT_6379_TCP_ADDR`.
///
/// <https://kubernetes.io/docs/tutorials/services/connect-applications-service/#environment-variables>
fn is_of_kubernetes(key: &str) -> bool {
    let is_service = ["SERVICE_HOST", "SERVICE_PORT"].iter().any(|part| key.contains(part));
    let has_number = |(_, rest): (&str, &str)| rest.starts_with(|sign: char| sign.is_ascii_digit());
    is_service || key.split_once("PORT_").is_some_and(has_number)
}

/// True if Kubernetes sets the variable for a service, such as `FOREBAY_CACHE_PORT` for
/// `forebay-cache`. Kubernetes then also sets `FOREBAY_CACHE_SERVICE_HOST`.
fn is_port_of_kubernetes(name: &str, all: &[String]) -> bool {
    name.strip_suffix("PORT").is_some_and(|service| all.contains(&format!("{service}SERVICE_HOST")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unknown(names: &[&str]) -> UnknownVariables {
        unknown_variables(names.iter().map(|name| format!("{PREFIX}{name}")))
    }

    #[test]
    fn a_misspelt_variable_is_reported_with_the_nearest_setting() {
        let found = unknown(&["ORIGN", "PORT", "HTTP-PORT", "COLOUR_OF_THE_SKY", "BIN"]);
        let hints = Vec::from_iter(found.misspelt.iter().map(|it| it.hint.as_str()));
        assert_eq!(hints, ["did you mean FOREBAY_HTTP_PORT?", "did you mean FOREBAY_ORIGIN?"]);
        let others = Vec::from_iter(found.others.iter().map(|it| it.place.as_str()));
        assert_eq!(others, ["FOREBAY_BIN", "FOREBAY_COLOUR_OF_THE_SKY"]);
    }

    #[test]
    fn variables_of_other_programs_and_of_kubernetes_are_left_alone() {
        let others = ["PATH", "forebay_port"].map(str::to_owned);
        assert_eq!(unknown_variables(others), UnknownVariables::default());
        let services =
            ["SERVICE_HOST", "SERVICE_PORT", "SERVICE_PORT_RESP", "PORT", "PORT_6379_TCP", "PORT_6379_TCP_ADDR"];
        assert_eq!(unknown(&services), UnknownVariables::default());
        assert_eq!(
            unknown(&["METRICS_SERVICE_HOST", "METRICS_PORT", "METRICS_PORT_2112_TCP_PROTO"]),
            UnknownVariables::default()
        );
    }
}
