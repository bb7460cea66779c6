//! Looks up the tables that groups name. The result shows which tables a feed can follow, and how
//! keys spell the values of their columns.

mod found;
mod queries;
mod update;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use forebay_origin::internals::{Accepted, Filter, Refinement, SessionError, quoted, session_error};
use forebay_origin::{
    Cause, Derived, DerivedGroups, Diagnostic, Feed, GroupConfig, GroupKind, Invalidation, Refresh, TableName,
    WriteStrategy, nearest,
};
use forebay_rows::mapping::{ColumnFact, Mapping, TableFacts};
use sqlx::Row;
use sqlx::postgres::PgConnection;

use super::definitions::{Definitions, Object, SUM, Uses, words_of};
use super::derived::{Deriver, Need, is_analysed, is_passing};
use super::profiles::{self, CheckedProfile};
use crate::objects::identity::{Identities, Member};
use found::{Flaw, Found, FoundColumn};
use queries::{COLUMNS, TABLES};
pub(crate) use update::{CachedCatalog, Scope};

/// How often one catalog snapshot derives rules, while migrations alter their tables.
const DERIVATIONS: usize = 3;

/// The tables of all groups that use one feed.
#[derive(Debug, Clone, Default)]
pub(crate) struct CatalogSnapshot {
    /// The groups that were looked up. The results for the others are those of the catalog snapshot before.
    pub(crate) scope: Scope,
    /// The rules of the groups, including the derived ones.
    pub(crate) mapping: Mapping,
    /// The part of the rules that every node needs.
    pub(crate) derived: DerivedGroups,
    /// The same for the learned queries.
    pub(crate) learned: DerivedGroups,
    /// The kind of each group.
    pub(crate) kinds: BTreeMap<String, GroupKind>,
    /// The types of the columns, and how keys spell their values.
    pub(crate) facts: TableFacts,
    /// The tables that the feed can follow, with their schemas.
    pub(crate) tables: BTreeMap<TableName, Table>,
    /// The groups without an entry in `diagnostics`, each with a description of its tables and of its
    /// key's pattern. If the description changes, the feed reports that changes for the group may
    /// have been missed.
    pub(crate) covered: BTreeMap<String, Vec<String>>,
    /// Problems that exclude groups from the feed.
    pub(crate) diagnostics: Vec<Diagnostic>,
    /// Reasons why the feed invalidates more keys than necessary.
    pub(crate) advice: Vec<Diagnostic>,
    /// The named tables whose updates Postgres refuses while they are published.
    pub(crate) unpublishable: BTreeSet<TableName>,
    /// The objects on which the groups' values depend.
    pub(crate) definitions: Arc<Definitions>,
    /// Each group, with the objects that it uses directly.
    pub(crate) uses: Vec<(String, Arc<Uses>)>,
    /// For each table that the feed will give `REPLICA IDENTITY FULL`, the members that lack it.
    pub(crate) to_alter: Vec<Vec<Member>>,
    /// The time after which the feed tries these again.
    pub(crate) retry_after: Option<Duration>,
    /// True if the feed could not prepare a table for a passing reason, such as a lock.
    pub(crate) is_unfinished: bool,
}

/// A table that the feed can follow.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Table {
    pub(crate) oid: i64,
    pub(crate) owner: String,
    pub(crate) is_partitioned: bool,
    /// True if it inherits from another table, or is a partition.
    pub(crate) has_parent: bool,
    /// True if other tables inherit from it, except partitions.
    pub(crate) has_children: bool,
    /// The partitioned tables of which this one is a partition, directly or not.
    pub(crate) ancestors: Vec<TableName>,
    /// True if Postgres refuses updates of the table unless its generated columns are published.
    pub(crate) needs_generated: bool,
    /// The columns whose values are a part of keys, such as `id` in `pages(id; title)`.
    pub(crate) columns: BTreeSet<String>,
    /// The columns that groups name after the semicolon in `invalidated_by`, such as `title` in
    /// `pages(id; title)`. Updates that change no named column are skipped.
    pub(crate) relevant: BTreeSet<String>,
    /// True if at least one group needs all updates, even those that change none of these columns.
    pub(crate) every_update_counts: bool,
    /// For each of these columns, the oid of its type in `pg_type`.
    pub(crate) types: BTreeMap<String, u32>,
    /// True if the write-ahead log has complete old rows.
    pub(crate) has_complete_rows: bool,
    /// The columns that old rows include.
    pub(crate) identity: BTreeSet<String>,
    /// True if the user has the rights of the table's owner.
    pub(crate) is_owned: bool,
    /// True if the user may create functions in the table's schema.
    pub(crate) may_create: bool,
    /// The groups that name the table.
    pub(crate) groups: BTreeSet<String>,
}

impl CatalogSnapshot {
    /// Looks up the tables of those of the groups that use `feed`.
    pub(crate) async fn make(
        connection: &mut PgConnection,
        mut groups: Vec<&GroupConfig>,
        feed: Feed,
        deriver: &mut Deriver,
        identities: &Identities,
    ) -> Result<CatalogSnapshot, SessionError> {
        groups.retain(|group| group.change_feed() == Some(feed));
        let mut derivations = 0;
        loop {
            let (mut catalog, sums) = CatalogSnapshot::look_up(connection, &groups, feed, deriver, identities).await?;
            let is_due = |(group, sum): &(&GroupConfig, u64)| {
                is_analysed(group)
                    && (!deriver.has_tried(group, *sum) || derivations == 0 && deriver.failure(group).is_some())
            };
            let due: Vec<(&GroupConfig, u64)> = groups.iter().copied().zip(sums).filter(is_due).collect();
            if derivations == DERIVATIONS || !due.iter().any(|(group, _)| deriver.has_time_for(group)) {
                for (group, _) in &due {
                    catalog.covered.remove(&group.name);
                }
                catalog.is_unfinished |= !due.is_empty();
                return Ok(catalog);
            }
            deriver.derive(&due).await;
            derivations += 1;
        }
    }

    /// Looks up the tables of the present rules. Also returns the sum of each group's definitions.
    async fn look_up(
        connection: &mut PgConnection,
        groups: &[&GroupConfig],
        feed: Feed,
        deriver: &Deriver,
        identities: &Identities,
    ) -> Result<(CatalogSnapshot, Vec<u64>), SessionError> {
        let profiles = profiles::check(connection, groups, deriver).await.map_err(session_error)?;
        let refusals = || profiles.iter().map(|profile| profile.as_ref().and_then(|it| it.refusal.as_ref()));
        // The feed follows no table for a role that may not run the query.
        let with_rules = |(group, refusal): (&&GroupConfig, Option<_>)| {
            if refusal.is_some() { GroupConfig::clone(group) } else { deriver.with_rules(group) }
        };
        let groups: Vec<GroupConfig> = groups.iter().zip(refusals()).map(with_rules).collect();
        let named: BTreeSet<&TableName> =
            groups.iter().flat_map(|group| &group.invalidated_by).map(|i| &i.table).collect();
        let texts: Vec<String> = named.iter().map(ToString::to_string).collect();
        let schemas: Vec<Option<&str>> = named.iter().map(|table| table.schema.as_deref()).collect();
        let names: Vec<&str> = named.iter().map(|table| table.name.as_str()).collect();
        let asked = sqlx::query(TABLES).bind(&texts).bind(schemas).bind(names);
        let rows = asked.fetch_all(&mut *connection).await.map_err(session_error)?;
        let mut found: BTreeMap<String, Found> = BTreeMap::new();
        for row in &rows {
            let table = Found::read(row).map_err(session_error)?;
            found.insert(row.try_get("named").map_err(session_error)?, table);
        }
        let oids: Vec<i64> = found.values().map(|table| table.oid).collect();
        let rows = sqlx::query(COLUMNS).bind(oids).fetch_all(&mut *connection).await.map_err(session_error)?;
        let mut columns: BTreeMap<i64, Vec<FoundColumn>> = BTreeMap::new();
        for row in &rows {
            let oid = row.try_get("table_oid").map_err(session_error)?;
            columns.entry(oid).or_default().push(FoundColumn::read(row).map_err(session_error)?);
        }
        // Groups can name the same table with its schema and without it.
        for table in found.values_mut() {
            table.columns = columns.get(&table.oid).cloned().unwrap_or_default();
        }
        let to_alter = if feed == Feed::Wal {
            plan_identities(connection, &groups, &mut found, identities).await?
        } else {
            Vec::new()
        };
        let mut catalog = CatalogSnapshot { to_alter, ..CatalogSnapshot::of(&groups, &found, feed, deriver) };
        for (group, refusal) in groups.iter().zip(refusals()).filter_map(|(group, it)| Some((group, it?))) {
            catalog.covered.remove(&group.name);
            catalog.diagnostics.push(group.diagnostic("load", refusal, ""));
        }
        let uses: Vec<Uses> = groups.iter().zip(profiles).map(|(group, it)| uses_of(group, it, &found)).collect();
        let roots: Vec<&Uses> = uses.iter().collect();
        catalog.definitions = Arc::new(Definitions::look_up(connection, &roots).await.map_err(session_error)?);
        let sums: Vec<u64> = uses.iter().map(|uses| catalog.definitions.sum(uses)).collect();
        for (group, sum) in groups.iter().zip(&sums) {
            if let Some(description) = catalog.covered.get_mut(&group.name) {
                description.push(format!("{sum:x}"));
            }
        }
        catalog.uses = groups.into_iter().map(|group| group.name).zip(uses.into_iter().map(Arc::new)).collect();
        Ok((catalog, sums))
    }

    /// Adds a stamp for each table to the descriptions of its groups. A stamp changes whenever the
    /// table's triggers or its entry in the publication change. So the feed also notices that they
    /// were switched off and on again between two checks.
    pub(crate) fn add_stamps(&mut self, stamp_of: impl Fn(&TableName, &Table) -> String) {
        for (name, table) in &self.tables {
            let stamp = stamp_of(name, table);
            for group in &table.groups {
                let is_query = self.kinds.get(group).is_some_and(|kind| !kind.is_declared());
                match self.covered.get_mut(group).map(|description| (is_query, description)) {
                    // A query gets one checksum for all its tables, so that the checkpoint stays small.
                    Some((true, description)) => {
                        description[0] = format!("{:x}", SUM.checksum([&*description[0], &stamp].concat().as_bytes()));
                    }
                    Some((false, description)) => description.push(stamp.clone()),
                    None => {}
                }
            }
        }
    }

    /// All problems, followed by the advice.
    pub(crate) fn all_diagnostics(&self) -> Vec<Diagnostic> {
        self.diagnostics.iter().chain(&self.advice).cloned().collect()
    }

    /// The groups that name one of these tables.
    pub(crate) fn groups_of(&self, tables: &BTreeSet<TableName>) -> BTreeSet<String> {
        let named = tables.iter().filter_map(|table| self.tables.get(table));
        named.flat_map(|table| table.groups.iter().cloned()).collect()
    }

    fn of(groups: &[GroupConfig], found: &BTreeMap<String, Found>, feed: Feed, deriver: &Deriver) -> CatalogSnapshot {
        let mut catalog = CatalogSnapshot { mapping: Mapping::of(groups, feed), ..CatalogSnapshot::default() };
        for table in found.values() {
            for column in &table.columns {
                let spelling = column.spelling(table);
                let fact = ColumnFact { type_oid: column.type_oid, spelling };
                catalog.facts.insert(&table.schema, &table.name, &column.name, fact);
            }
            // The other feeds set `OldRow::is_complete` correctly for every table.
            if table.is_full || feed != Feed::Wal {
                catalog.facts.insert_complete_rows(&table.schema, &table.name);
            }
            if table.is_full && table.kind == "p" && feed == Feed::Wal {
                let witnesses = table.columns.iter().filter(|it| !it.may_identify).map(|it| it.name.clone());
                catalog.facts.insert_witnesses(&table.schema, &table.name, witnesses.collect());
            }
            // The write-ahead log reports the changes of a partition under the name of its topmost
            // published ancestor.
            for ancestor in table.ancestors.iter().filter(|_| feed == Feed::Wal) {
                catalog.facts.insert_partition(ancestor, table.full_name());
            }
        }
        let missing_index =
            |table: &TableName, columns: &[String]| found.get(&table.to_string())?.missing_index(columns);
        for group in groups {
            catalog.kinds.insert(group.name.clone(), group.kind);
            let (diagnostics_before, advice_before) = (catalog.diagnostics.len(), catalog.advice.len());
            catalog.diagnostics.extend(deriver.obstacle(group));
            catalog.advice.extend(deriver.advice(group, missing_index));
            catalog.is_unfinished |= deriver.failure(group).is_some_and(is_passing);
            for named in &group.invalidated_by {
                catalog.check_table(group, named, found.get(&named.table.to_string()), feed);
            }
            let remarks = catalog.diagnostics[diagnostics_before..].iter().chain(&catalog.advice[advice_before..]);
            let mut derived = deriver.derived(group, remarks);
            derived.keying.has_group_index = needs_group_index(group, found, feed);
            let derived = Some(derived).filter(|derived| *derived != Derived::default());
            let rules = if group.kind.needs_coverage() { &mut catalog.learned } else { &mut catalog.derived };
            rules.extend(derived.map(|derived| (group.name.clone(), Arc::new(derived))));
            if catalog.diagnostics.len() == diagnostics_before {
                let of = |named: &Invalidation| describe(group, named, found.get(&named.table.to_string()), feed);
                let description: Vec<String> = group.invalidated_by.iter().map(of).collect();
                // Derived rules are long, and the checkpoint must hold those of thousands of groups.
                let sum = || vec![format!("{:x}", SUM.checksum(description.join("\0").as_bytes()))];
                catalog.covered.insert(group.name.clone(), if group.is_auto { sum() } else { description });
            }
        }
        catalog
    }

    /// Adds advice unless its group has it already. The advice of the present group comes last.
    fn advise(&mut self, advice: Option<Diagnostic>) {
        let is_known =
            |new: &Diagnostic| self.advice.iter().rev().take_while(|it| it.group() == new.group()).any(|it| it == new);
        let new = advice.filter(|it| !is_known(it));
        self.advice.extend(new);
    }

    fn check_table(&mut self, group: &GroupConfig, named: &Invalidation, table: Option<&Found>, feed: Feed) {
        let diagnostic =
            |problem: String, hint: String| group.diagnostic("invalidated_by", problem, hint).of_table(&named.table);
        let Some(table) = table else {
            let hint = match named.table.schema {
                Some(_) => "is it spelled as in the database, and is it in this database?",
                None => "is it spelled as in the database? write schema.table if it is not in the search path",
            };
            return self.diagnostics.push(
                diagnostic(format!("there is no table `{}`", named.table), hint.to_owned())
                    .caused_by(Cause::MissingName),
            );
        };
        let of_flaw = |Flaw { problem, hint, fix }| diagnostic(problem, hint).fixed_by(fix);
        if let Some((problem, hint)) = table.unfit(feed) {
            return self.diagnostics.push(diagnostic(problem, hint));
        }
        if let Some(flaw) = table.unpublishable().filter(|_| feed == Feed::Wal) {
            self.unpublishable.insert(table.full_name());
            return self.diagnostics.push(of_flaw(flaw));
        }
        let advice =
            table.advice_on_upgrades().filter(|_| feed == Feed::Wal).map(|(problem, hint)| diagnostic(problem, hint));
        self.advise(advice);
        let is_named = |child: &&TableName| group.invalidated_by.iter().any(|named| named.table.may_be(child));
        for child in table.children.iter().filter(|child| !group.is_auto && !is_named(child)) {
            let problem = format!("queries of `{}` also return rows of `{child}`, which inherits from it", named.table);
            let entry = quoted(&Invalidation { table: child.clone(), ..named.clone() });
            self.diagnostics.push(diagnostic(problem, format!("add {entry} to invalidated_by")));
        }
        for name in named.columns.iter().chain(&named.relevant) {
            let Some(column) = table.column(name) else {
                let known: Vec<&str> = table.columns.iter().map(|column| column.name.as_str()).collect();
                let (problem, hint) = no_column(&named.table, name, &known);
                self.diagnostics.push(diagnostic(problem, hint).caused_by(Cause::MissingName));
                continue;
            };
            let advice = if named.columns.contains(name) {
                table.advice(column, named, feed)
            } else {
                table.advice_on_relevant(column, feed).filter(|_| !group.is_auto)
            };
            self.advise(advice.map(of_flaw));
        }
        if !named.relevant.is_empty() && feed == Feed::Wal && !table.is_full && !group.is_auto {
            self.advice.push(of_flaw(table.advice_on_rows()));
        }
        let followed = self.tables.entry(table.full_name()).or_insert_with(|| Table {
            oid: table.oid,
            owner: table.owner.clone(),
            has_parent: table.has_parent,
            is_partitioned: table.kind == "p",
            has_children: !table.children.is_empty(),
            ancestors: table.ancestors.clone(),
            needs_generated: table.columns.iter().any(FoundColumn::must_be_published),
            identity: table.identity(),
            is_owned: table.is_owned,
            may_create: table.may_create,
            has_complete_rows: table.is_full,
            ..Table::default()
        });
        followed.groups.insert(group.name.clone());
        let is_comparable = |name: &&String| table.column(name).is_some_and(|column| !column.is_virtual);
        followed.columns.extend(named.columns.iter().filter(is_comparable).cloned());
        // A trigger must send the values of a filter, and they must be short.
        let is_sent = |Filter { column, accepted }: &&Filter| {
            let fits = |column: &FoundColumn| column.is_short() || matches!(accepted, Accepted::OneOf(_));
            feed == Feed::Notify && !named.is_void() && table.column(column).is_some_and(fits)
        };
        let filtered = named.refinement.filters.iter().filter(is_sent).map(|filter| &filter.column);
        followed.columns.extend(filtered.clone().filter(is_comparable).cloned());
        followed.relevant.extend(named.relevant.iter().filter(is_comparable).cloned());
        let compares =
            !named.relevant.is_empty() && named.columns.iter().chain(&named.relevant).all(|name| is_comparable(&name));
        followed.every_update_counts |= !compares;
        let types = named.columns.iter().chain(&named.relevant).chain(filtered);
        followed.types.extend(types.filter_map(|name| Some((name.clone(), table.column(name)?.type_oid))));
    }
}

/// Decides about the tables whose rules need old rows, and returns [`CatalogSnapshot::to_alter`].
async fn plan_identities(
    connection: &mut PgConnection,
    groups: &[GroupConfig],
    found: &mut BTreeMap<String, Found>,
    identities: &Identities,
) -> Result<Vec<Vec<Member>>, SessionError> {
    let mut oids = Vec::new();
    for group in groups {
        let needing =
            |rule: &Invalidation| found.get(&rule.table.to_string()).filter(|it| it.needs_old_rows(group, rule));
        // The log may report a partition's rows under another table.
        let pays =
            |it: &&Found| group.kind.is_declared() || !it.has_identity || it.has_parent || identities.pays_for(it.oid);
        oids.extend(group.invalidated_by.iter().filter_map(needing).filter(pays).map(|table| table.oid));
    }
    let mut to_alter = Vec::new();
    for (oid, plan) in identities.plan(connection, &oids).await? {
        to_alter.extend((plan.will_alter && !plan.lacking.is_empty()).then(|| plan.lacking.clone()));
        let plan = Arc::new(plan);
        for table in found.values_mut().filter(|table| table.oid == oid) {
            table.set_plan(&plan, identities.is_check);
        }
    }
    Ok(to_alter)
}

/// True if ordinary commits invalidate the whole group, or need a reverse query. Some settings rely on
/// a new generation of the group instead: they keep written values, or load keys by themselves.
fn needs_group_index(group: &GroupConfig, found: &BTreeMap<String, Found>, feed: Feed) -> bool {
    let lacks_keys = |rule: &Invalidation, table: &Found| {
        rule.columns.iter().filter_map(|name| table.column(name)).any(|it| table.advice(it, rule, feed).is_some())
    };
    let is_wide = |rule: &Invalidation| {
        let table = found.get(&rule.table.to_string());
        rule.is_of_whole_group() || rule.lookup.is_some() || table.is_some_and(|table| lacks_keys(rule, table))
    };
    let is_passive =
        group.preload.is_none() && group.refresh != Refresh::OnChange && group.write == WriteStrategy::None;
    is_passive && group.invalidated_by.iter().any(is_wide)
}

/// All that decides which keys the feed reports for a rule: the key's pattern, and the old rows.
fn describe(group: &GroupConfig, rule: &Invalidation, table: Option<&Found>, feed: Feed) -> String {
    let identity = match table {
        Some(table) if table.is_full && feed != Feed::Notify && !rule.relevant.is_empty() => " full",
        Some(table) if !table.is_uniform && feed == Feed::Wal => " mixed",
        _ => "",
    };
    let lookup = rule.lookup.as_ref().map_or("", |lookup| &lookup.sql);
    let refined =
        if rule.refinement == Refinement::default() { String::new() } else { format!("{:?}", rule.refinement) };
    format!("{rule} {}{identity}{lookup}{refined}", group.key)
}

/// The problem of a missing column, with a hint.
pub(crate) fn no_column(table: &TableName, name: &str, known: &[&str]) -> (String, String) {
    let hint = match nearest(name, known) {
        Some(meant) => format!("did you mean `{meant}`?"),
        None => format!("its columns are {}", known.join(", ")),
    };
    (format!("`{table}` has no column `{name}`"), hint)
}

/// True if a migration has dropped or renamed a table of `--tables`, or its key. The node is about
/// to remove or replace that group, so the error needs no warning.
pub(crate) fn is_of_former_table(diagnostic: &Diagnostic, groups: &[GroupConfig]) -> bool {
    let is_missing = diagnostic.cause() == Some(&Cause::MissingName);
    is_missing
        && groups.iter().find(|group| group.has_diagnostic(diagnostic)).is_none_or(|group| group.kind.is_of_table())
}

/// The tables that a group names, and the words of its queries.
fn uses_of(group: &GroupConfig, profile: Option<CheckedProfile>, found: &BTreeMap<String, Found>) -> Uses {
    let named = || group.invalidated_by.iter().map(|named| &named.table);
    let tables = named().filter_map(|table| found.get(&table.to_string()));
    let mut words = words_of(&group.load);
    words.extend(group.load_many.iter().flat_map(|query| words_of(query)));
    // With these words, the feed notices when a missing table appears.
    words.extend(named().flat_map(|table| table.schema.iter().chain([&table.name])).cloned());
    let mut objects = Vec::from_iter(tables.map(|table| Object::relation(table.oid)));
    if let Some(profile) = &group.profile {
        words.extend(profiles::schemas_of(profile));
        words.extend(profile.settings.get("default_text_search_config").into_iter().flat_map(|name| words_of(name)));
    }
    for need in profile.iter().flat_map(|profile| &profile.needs) {
        match need {
            Need::Select { table, column: None, .. } => objects.push(Object::relation((*table).into())),
            Need::Role(oid) => objects.push(Object::role(*oid)),
            Need::Usage(schema) => drop(words.insert(schema.clone())),
            _ => {}
        }
    }
    Uses { objects, words, profile }
}
