//! The kinds of groups, and how they differ.

/// Where a group comes from. The code that makes the group sets it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub enum GroupKind {
    /// A groups file has the group.
    #[default]
    Written,
    /// `--tables` has made the group.
    Table,
    /// A client's text has become a [learned query](crate::LearnedQuery).
    Learned,
}

impl GroupKind {
    /// True if an operator has asked for the group. Only such groups appear in lists, warnings and
    /// channels, and can fail a feed. Only their keys can be named in ordinary commands.
    pub fn is_declared(self) -> bool {
        self != GroupKind::Learned
    }

    /// True if the group follows its table: a migration replaces or removes it, and its list of
    /// rules is known without an analysis.
    pub fn is_of_table(self) -> bool {
        self == GroupKind::Table
    }

    /// True if the query runs with the login and the exclusions of learned queries, and its
    /// analysis and its reverse queries have a budget.
    pub fn is_untrusted(self) -> bool {
        self == GroupKind::Learned
    }

    /// True if the group is served only while a feed covers it. So it never serves an old value,
    /// and the feed reports each change that outdates its plan.
    pub fn needs_coverage(self) -> bool {
        self == GroupKind::Learned
    }

    /// True if a value has the names and types of the columns, besides the rows.
    pub(crate) fn describes_columns(self) -> bool {
        self == GroupKind::Learned
    }

    /// True if the group gets a new name each time it is made.
    pub(crate) fn has_unique_name(self) -> bool {
        self == GroupKind::Learned
    }
}
