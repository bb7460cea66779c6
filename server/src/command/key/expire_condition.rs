//! The options of EXPIRE and related commands, which decide whether a new deadline replaces the
//! current one.

use forebay_store::UnixMillis;

use crate::base::error::CommandError;
use crate::command::call::Call;

bitflags::bitflags! {
    /// The conditions for a new deadline. Some of them can be combined.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub(crate) struct ExpireCondition: u8 {
        /// The key has no deadline.
        const NX = 1 << 0;
        /// The key has a deadline.
        const XX = 1 << 1;
        /// The new deadline is later than the current one.
        const GT = 1 << 2;
        /// The new deadline is earlier than the current one.
        const LT = 1 << 3;
    }
}

impl ExpireCondition {
    /// Parses the arguments from `first` on.
    pub(super) fn parse(call: &Call<'_>, first: usize) -> Result<ExpireCondition, CommandError> {
        let mut conditions = ExpireCondition::empty();
        for at in first..call.args.len() {
            conditions |= ExpireCondition::named(call, at)?;
        }
        conditions.check()?;
        Ok(conditions)
    }

    /// True if `deadline` may replace `current`. For `GT` and `LT`, a missing deadline counts as
    /// later than any other.
    pub(crate) fn admits(self, deadline: UnixMillis, current: Option<UnixMillis>) -> bool {
        let holds = |condition| match condition {
            ExpireCondition::NX => current.is_none(),
            ExpireCondition::XX => current.is_some(),
            ExpireCondition::GT => current.is_some_and(|current| deadline > current),
            _ => current.is_none_or(|current| deadline < current),
        };
        self.iter().all(holds)
    }

    /// The condition of this name, in upper or lower case.
    pub(crate) fn of_word(word: &[u8]) -> Option<ExpireCondition> {
        let mut conditions = ExpireCondition::all().iter_names();
        conditions.find(|(name, _)| word.eq_ignore_ascii_case(name.as_bytes())).map(|(_, condition)| condition)
    }

    fn named(call: &Call<'_>, at: usize) -> Result<ExpireCondition, CommandError> {
        let named = ExpireCondition::of_word(call.arg(at));
        named.ok_or_else(|| CommandError::from(format!("ERR Unsupported option {}", call.text(at))))
    }

    /// Fails if the conditions contradict each other.
    pub(crate) fn check(self) -> Result<(), CommandError> {
        let (nx, others) = (ExpireCondition::NX, ExpireCondition::all() - ExpireCondition::NX);
        if self.contains(nx) && self.intersects(others) {
            return Err(CommandError::text("ERR NX and XX, GT or LT options at the same time are not compatible"));
        }
        if self.contains(ExpireCondition::GT | ExpireCondition::LT) {
            return Err(CommandError::text("ERR GT and LT options at the same time are not compatible"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_deadline_counts_as_the_latest() {
        for (condition, without, later, earlier) in [
            (ExpireCondition::empty(), true, true, true),
            (ExpireCondition::NX, true, false, false),
            (ExpireCondition::XX, false, true, true),
            (ExpireCondition::GT, false, true, false),
            (ExpireCondition::LT, true, false, true),
            (ExpireCondition::XX | ExpireCondition::LT, false, false, true),
            (ExpireCondition::XX | ExpireCondition::GT, false, true, false),
        ] {
            assert_eq!(condition.admits(100, None), without, "{condition:?}");
            assert_eq!(condition.admits(101, Some(100)), later, "{condition:?}");
            assert_eq!(condition.admits(99, Some(100)), earlier, "{condition:?}");
        }
        assert!(!ExpireCondition::GT.admits(100, Some(100)) && !ExpireCondition::LT.admits(100, Some(100)));
    }

    #[test]
    fn incompatible_conditions_are_refused() {
        for (conditions, together) in [
            (ExpireCondition::XX | ExpireCondition::GT, true),
            (ExpireCondition::XX | ExpireCondition::LT, true),
            (ExpireCondition::NX | ExpireCondition::XX, false),
            (ExpireCondition::NX | ExpireCondition::GT, false),
            (ExpireCondition::NX | ExpireCondition::LT, false),
            (ExpireCondition::GT | ExpireCondition::LT, false),
            (ExpireCondition::all(), false),
        ] {
            assert_eq!(conditions.check().is_ok(), together, "{conditions:?}");
        }
    }
}
