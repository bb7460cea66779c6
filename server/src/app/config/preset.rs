//! `--preset`: other defaults for several settings at once.

use super::parse;
use super::reader::BadValue;
use crate::core::identity::Preset;

/// The defaults for an application that was written for one Redis server.
const SINGLE_SERVER: [(&str, &str); 3] =
    [("placement", "together"), ("min-acks", "2"), ("maxmemory-policy", "noeviction")];

pub(super) fn parse(text: &str) -> Result<Preset, BadValue> {
    parse::choice(text, &[Preset::None, Preset::SingleServer].map(|preset| (preset.name(), preset)))
}

/// The value of a setting that no flag, variable or file gives.
pub(super) fn value(preset: Preset, setting: &str) -> Option<&'static str> {
    SINGLE_SERVER
        .into_iter()
        .find(|(name, _)| preset == Preset::SingleServer && *name == setting)
        .map(|(_, value)| value)
}

#[cfg(test)]
mod tests {
    use forebay_cluster::state::{MinAcks, Placement};
    use forebay_store::EvictionPolicy;

    use crate::app::config::tests::{config, diagnostics};

    #[test]
    fn single_settings_override_the_preset() {
        let chosen = |arguments: &[&str], environment: &[(&str, &str)]| {
            let config = config(arguments, environment);
            config.role.member().map(|member| (member.placement, member.min_acks, config.maxmemory_policy)).unwrap()
        };
        let (preset, policy) = ("--preset=single-server", Some(EvictionPolicy::NoEviction));
        assert_eq!(
            chosen(&["--preset=none"], &[("FOREBAY_PRESET", "single-server")]),
            (Placement::Spread, MinAcks::Auto, None)
        );
        assert_eq!(chosen(&[preset], &[("FOREBAY_MIN_ACKS", "")]), (Placement::Together, MinAcks::Exactly(2), policy));
        assert_eq!(
            chosen(&[preset, "--placement=spread"], &[("FOREBAY_MIN_ACKS", "3")]),
            (Placement::Spread, MinAcks::Exactly(3), policy)
        );
        assert_eq!(chosen(&[preset, "--copies=1"], &[]), (Placement::Together, MinAcks::Exactly(1), policy));
        assert_eq!(diagnostics(&[preset, "--copies=1", "--min-acks=2"], &[]).len(), 1);
        assert_eq!(diagnostics(&["--preset=single"], &[]).len(), 1);
    }
}
