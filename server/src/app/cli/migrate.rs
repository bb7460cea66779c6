//! Gives [`forebay_migrate`] the table of commands and the signals.

use forebay_migrate::command_line::Migration;
use forebay_migrate::{CommandTraits, MigrateError};
use tokio::runtime::Runtime;

use crate::app::start::signals::Signals;
use crate::command::call::spec::{Flags, KeyUse, Spec};
use crate::command::table::Table;

pub(crate) fn run(migration: &Migration, runtime: &Runtime) -> Result<bool, MigrateError> {
    forebay_migrate::run(migration, traits, |stop| {
        let _context = runtime.enter();
        let mut signals = Signals::listen()?;
        // The task ends with the runtime.
        runtime.spawn(async move {
            loop {
                signals.next().await;
                stop();
            }
        });
        Ok(())
    })
}

fn traits(name: &str) -> Option<CommandTraits> {
    let spec = Table::get().by_full_name(name.as_bytes())?.spec;
    Some(CommandTraits {
        group: spec.group,
        writes: spec.flags.contains(Flags::WRITE),
        blocks: spec.flags.contains(Flags::BLOCKING),
        runs_script: spec.code.is_some(),
        needs_one_owner: needs_one_owner(spec),
    })
}

fn needs_one_owner(spec: &Spec) -> bool {
    let (first, last, _) = spec.legacy_range();
    let has_keys = spec.keys.iter().any(|keys| !keys.uses.contains(KeyUse::NOT_KEY));
    let has_several_keys = has_keys && (spec.keys.len() > 1 || first == 0 || first != last);
    spec.flags.contains(Flags::ENDS_TRANSACTION) || has_several_keys && spec.split.is_none()
}
