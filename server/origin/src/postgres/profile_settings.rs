//! Gives the loads of a learned query the settings of its [`Profile`].
//!
//! **Invariant.** *An exchange whose result depends on settings has those of its profile, or those
//! of the login if it has no profile.*
//!
//! 1. An exchange begins with a statement that applies the profile until its transaction ends.
//! 2. That statement costs Postgres as much as a small load. So after a run of exchanges with the same
//!    settings, a session that no pooler shares *keeps* them, and omits the statement.
//! 3. Before any other exchange, the session restores the login's settings. Keeping and restoring are
//!    transactions of their own, because a rollback would undo them.
//! 4. A profile that depends on its role is never kept, so Postgres checks the login's membership
//!    in that role for each load.

use std::sync::Arc;

use super::prepared::Statement;
use crate::learned::profile::Profile;
use crate::learned::session::names;
use crate::sql::quoting::literal;

/// Keeping and restoring take a round trip each. So profiles that alternate keep nothing.
const RUN_BEFORE_KEEPING: u32 = 8;

/// A profile, and the statement that applies it to one transaction.
#[derive(Debug)]
pub(crate) struct ProfileSettings {
    profile: Arc<Profile>,
    statement: Statement,
}

/// The settings of one session.
#[derive(Default)]
pub(crate) struct SessionSettings {
    /// The settings that the next exchange needs.
    pub(crate) wanted: Option<Arc<ProfileSettings>>,
    /// True while an exchange runs whose result depends on no setting.
    pub(crate) accepts_any: bool,
    /// The values that differ from the session's defaults. `None` if the session must keep nothing.
    of_login: Option<Vec<(&'static str, String)>>,
    /// The id of the last exchange's statement, and the number of exchanges in a row with it.
    last: Option<u64>,
    run: u32,
    is_kept: bool,
}

/// SQL that must run before the next exchange.
pub(super) enum SettingsChange {
    Keep(String),
    Restore(String),
}

impl ProfileSettings {
    pub(crate) fn new(profile: &Arc<Profile>) -> ProfileSettings {
        ProfileSettings { profile: Arc::clone(profile), statement: Statement::new(profile.statement()) }
    }
}

impl SessionSettings {
    /// For a session that no pooler shares.
    pub(super) fn keeping(of_login: Vec<(&'static str, String)>) -> SessionSettings {
        SessionSettings { of_login: Some(of_login), ..SessionSettings::default() }
    }

    /// Counts an exchange with the wanted settings. The session must run the change, or be closed.
    pub(super) fn begin_exchange(&mut self, has_prelude: bool) -> Option<SettingsChange> {
        let (of_login, wanted) = (self.of_login.as_ref().filter(|_| !self.accepts_any)?, self.wanted.as_deref());
        let id = wanted.map(|wanted| wanted.statement.id);
        if std::mem::replace(&mut self.last, id) != id {
            self.run = 1;
            let value = |name| of_login.iter().rfind(|(own, _)| *own == name).map(|(_, value)| &**value);
            let restore = || SettingsChange::Restore(for_session(names().map(|name| (name, value(name)))));
            return std::mem::take(&mut self.is_kept).then(restore);
        }
        self.run = self.run.saturating_add(1);
        let profile = &wanted?.profile;
        if self.is_kept || has_prelude || self.run < RUN_BEFORE_KEEPING || profile.inputs.is_some() {
            return None;
        }
        self.is_kept = true;
        // The equal values are set too, so that a reload of the server's configuration changes none.
        Some(SettingsChange::Keep(for_session(profile.settings.iter().map(|(name, value)| (&**name, Some(&**value))))))
    }

    /// Notes that Postgres has refused to keep the settings.
    pub(super) fn stop_keeping(&mut self) {
        (self.of_login, self.is_kept) = (None, false);
    }

    /// The statement that the exchange needs. A prelude applies the login's settings again, so it needs one.
    pub(super) fn statement(&self, has_prelude: bool) -> Option<&Statement> {
        self.wanted.as_deref().filter(|_| has_prelude || !self.is_kept).map(|wanted| &wanted.statement)
    }
}

/// A setting without a value gets its default.
fn for_session<'s>(settings: impl Iterator<Item = (&'s str, Option<&'s str>)>) -> String {
    let call = |(name, value): (&str, Option<&str>)| {
        format!("pg_catalog.set_config({}, {}, false)", literal(name), value.map_or("NULL".to_owned(), literal))
    };
    format!("SELECT {}", Vec::from_iter(settings.map(call)).join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::learned::inputs::SessionInputs;

    fn in_zone(zone: &str, inputs: Option<SessionInputs>) -> Option<Arc<ProfileSettings>> {
        let profile = Profile { settings: [("TimeZone".into(), zone.into())].into(), inputs, ..Profile::default() };
        Some(Arc::new(ProfileSettings::new(&Arc::new(profile))))
    }

    /// The changes in a long run of exchanges.
    fn changes(settings: &mut SessionSettings, wanted: Option<Arc<ProfileSettings>>) -> Vec<SettingsChange> {
        settings.wanted = wanted;
        (0..3 * RUN_BEFORE_KEEPING).filter_map(|_| settings.begin_exchange(false)).collect()
    }

    #[test]
    fn kept_settings_need_a_statement_only_after_a_prelude() {
        let mut settings = SessionSettings::keeping(vec![("search_path", "shop".into())]);
        assert!(matches!(changes(&mut settings, in_zone("UTC", None))[..], [SettingsChange::Keep(_)]));
        assert!(settings.statement(false).is_none() && settings.statement(true).is_some());
        let [SettingsChange::Restore(sql)] = &changes(&mut settings, None)[..] else { panic!("nothing is restored") };
        assert!(sql.contains("('search_path', 'shop', false)") && sql.contains("('TimeZone', NULL, false)"), "{sql}");
    }

    #[test]
    fn a_pooled_session_and_a_role_keep_nothing() {
        for (mut settings, inputs) in
            [(SessionSettings::default(), None), (SessionSettings::keeping(Vec::new()), Some(SessionInputs::default()))]
        {
            assert!(changes(&mut settings, in_zone("UTC", inputs)).is_empty());
            assert!(settings.statement(false).is_some());
        }
    }
}
