//! Keeps the rules of a feed's groups with `invalidated_by = "auto"` up to date, and completes
//! the lists of the other groups.
//!
//! **Invariant.** *A feed covers such a group only with rules that were derived after the last
//! change of the group's definitions.* Each attempt is stamped with the sum of the definitions from
//! before it. If a migration comes in between, the next sum differs, and the rules are derived
//! again.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use forebay_origin::QueriesConfig;
use forebay_origin::internals::{Label, SessionError};
use forebay_origin::{Cause, Derived, Diagnostic, Feed, GroupConfig, Keying, SessionInputs, TableName, WriteStrategy};

use super::analyzer::QueryAnalyzer;
use super::lists;
use super::needs::Need;
use super::rules::{Analysis, hides_all_rows};
use super::walk::Walked;

/// The SQLSTATEs "insufficient privilege" and "lock not available".
const NO_PRIVILEGE: &str = "42501";
const LOCKED: &str = "55P03";

const COMPLETED: &str = "the list of invalidated_by is incomplete, so these rules apply in addition:";

const LACKS_INPUTS: &str = "its result depends on the session, so ports offer it again with the role and its settings";

const BY_HAND: &str = "name the tables in a list, such as invalidated_by = [\"products(id)\"]";

/// A feed reads no changes during a catalog snapshot. So it derives further learned queries only
/// for this long, and leaves the others to the next one.
const TIME_FOR_QUERIES: Duration = Duration::from_millis(200);

/// The latest rules of each group.
#[derive(Debug)]
pub(crate) struct Deriver {
    /// The URL of the loads.
    url: String,
    queries: QueriesConfig,
    /// The time that the present catalog snapshot has left for learned queries.
    time_for_queries: Duration,
    attempts: HashMap<String, Attempt>,
}

#[derive(Debug)]
struct Attempt {
    group: GroupConfig,
    sum: u64,
    /// After a failure, these are the former rules. So the feed keeps its triggers and tables.
    /// `None` for a list that needs no further rules.
    analysis: Option<Analysis>,
    /// See [`Keying::reads_clock`]. After a failure, this is the former value.
    reads_clock: bool,
    failure: Option<SessionError>,
    /// The inputs that the query needs, if its profile lacks one of them.
    lacking_inputs: Option<SessionInputs>,
}

impl Deriver {
    pub(crate) fn new(url: &str) -> Deriver {
        let (queries, attempts) = Default::default();
        Deriver { url: url.to_owned(), queries, time_for_queries: TIME_FOR_QUERIES, attempts }
    }

    pub(crate) fn with_queries(self, queries: QueriesConfig) -> Deriver {
        Deriver { queries, ..self }
    }

    pub(crate) fn begin_catalog_read(&mut self) {
        self.time_for_queries = TIME_FOR_QUERIES;
    }

    pub(crate) fn has_time_for(&self, group: &GroupConfig) -> bool {
        !group.kind.is_untrusted() || !self.time_for_queries.is_zero()
    }

    /// Forgets all groups but those of `groups` that use `feed`.
    pub(crate) fn retain(&mut self, groups: &[GroupConfig], feed: Feed) {
        let is_derived = |group: &&GroupConfig| is_analysed(group) && group.change_feed() == Some(feed);
        let autos: HashMap<&String, _> = groups.iter().filter(is_derived).map(|it| (&it.name, it)).collect();
        let is_same = |one: &GroupConfig, other: &GroupConfig| {
            one.is_defined_as(other) && one.invalidated_by == other.invalidated_by
        };
        self.attempts.retain(|name, attempt| autos.get(name).is_some_and(|group| is_same(group, &attempt.group)));
    }

    /// The group with its derived rules as `invalidated_by`.
    pub(crate) fn with_rules(&self, group: &GroupConfig) -> GroupConfig {
        // Former rules are of no use after a lasting failure, unless they complete a list.
        let is_valid = !group.is_auto || self.failure(group).is_none_or(is_passing);
        let Some(analysis) = self.analysis(group).filter(|_| is_valid) else { return group.clone() };
        let invalidated_by = [&group.invalidated_by[..], &analysis.rules].concat();
        GroupConfig { invalidated_by, is_auto: true, ..group.clone() }
    }

    /// The part of the rules that every node needs, for a result of [`Self::with_rules`]. `remarks`
    /// are the feed's problems with the group.
    pub(crate) fn derived<'f>(&self, group: &GroupConfig, remarks: impl Iterator<Item = &'f Diagnostic>) -> Derived {
        let reads_clock = self.attempts.get(&group.name).is_some_and(|attempt| attempt.reads_clock);
        let mut keying = Keying { reads_clock, ..Keying::default() };
        for rule in &group.invalidated_by {
            if group.key.is_array() && !rule.is_of_whole_group() {
                keying.of_arrays.insert((rule.open, rule.refinement.folds.clone()));
            } else if !rule.refinement.folds.is_empty() {
                keying.folded.insert((rule.open, rule.refinement.folds.clone()));
            } else if !rule.open.is_empty() {
                keying.parts.insert(rule.open);
            }
        }
        let Some(Analysis { forms, sentences, blind_spots, .. }) = self.analysis(group) else {
            return Derived { keying, ..Derived::default() };
        };
        let remark = |Diagnostic { problem, hint, .. }: &Diagnostic| {
            if hint.is_empty() { problem.clone() } else { format!("{problem}; {hint}") }
        };
        let has_words = group.kind.is_declared();
        let sentences = if has_words && self.failure(group).is_none() { sentences.clone() } else { Vec::new() };
        Derived {
            keying: Keying { forms: forms.clone(), ..keying },
            sentences,
            remarks: remarks.filter(|_| has_words).map(remark).collect(),
            is_complete: blind_spots.is_empty(),
            only_table: group.only_table().filter(|_| group.write == WriteStrategy::Through).map(TableName::to_string),
        }
    }

    /// The derived rules in words.
    pub(crate) fn sentences(&self, group: &GroupConfig) -> &[String] {
        self.analysis(group).map_or(&[], |analysis| &analysis.sentences)
    }

    /// The derived rules that remove every key: the table and the sentence of each.
    pub(crate) fn wide_rules(&self, group: &GroupConfig) -> &[(TableName, String)] {
        self.analysis(group).map_or(&[], |analysis| &analysis.wide_rules)
    }

    /// The privileges that the role of a query with a profile needs.
    pub(crate) fn needs(&self, group: &GroupConfig) -> impl Iterator<Item = &Need> {
        self.analysis(group).into_iter().flat_map(|analysis| &analysis.needs)
    }

    fn analysis(&self, group: &GroupConfig) -> Option<&Analysis> {
        self.attempts.get(&group.name)?.analysis.as_ref()
    }

    /// True if the last attempt was made with these definitions.
    pub(crate) fn has_tried(&self, group: &GroupConfig, sum: u64) -> bool {
        self.attempts.get(&group.name).is_some_and(|attempt| attempt.sum == sum)
    }

    pub(crate) fn failure(&self, group: &GroupConfig) -> Option<&SessionError> {
        self.attempts.get(&group.name)?.failure.as_ref()
    }

    /// Derives the rules of each group. The sum of its definitions must have been computed before.
    pub(crate) async fn derive(&mut self, groups: &[(&GroupConfig, u64)]) {
        let (learned, declared): (Vec<_>, Vec<_>) =
            groups.iter().copied().partition(|(group, _)| group.kind.is_untrusted());
        let url_of_queries = self.queries.url.clone().unwrap_or_else(|| self.url.clone());
        for (groups, url) in [(declared, self.url.clone()), (learned, url_of_queries)] {
            if groups.first().is_some_and(|(group, _)| self.has_time_for(group)) {
                self.derive_at(&url, &groups).await;
            }
        }
    }

    async fn derive_at(&mut self, url: &str, groups: &[(&GroupConfig, u64)]) {
        let mut analyzer = QueryAnalyzer::connect(url).await;
        if let Some(analyzer) =
            analyzer.as_mut().ok().filter(|_| groups.iter().any(|(group, _)| group.kind.is_untrusted()))
        {
            analyzer.exclude(&self.queries.exclusions);
        }
        for (group, sum) in groups {
            if !self.has_time_for(group) {
                break;
            }
            let began = Instant::now();
            let mut walked = match &mut analyzer {
                Ok(analyzer) => analyzer.walk(group).await,
                Err(error) => Err(error.clone()),
            };
            let mut lacking_inputs = None;
            if group.kind.is_untrusted() {
                self.time_for_queries = self.time_for_queries.saturating_sub(began.elapsed());
                walked = walked.and_then(|walked| {
                    lacking_inputs = check_query(group, &walked)?;
                    if lacking_inputs.is_some() { Err(SessionError::unfit(LACKS_INPUTS, "")) } else { Ok(walked) }
                });
            }
            let former = self.attempts.remove(&group.name);
            let has_read_clock = former.as_ref().is_some_and(|attempt| attempt.reads_clock);
            let reads_clock = walked.as_ref().map_or(has_read_clock, |it| it.reads_clock && !group.is_auto);
            let former = former.and_then(|attempt| attempt.analysis);
            let (analysis, failure) = match walked {
                Ok(walked) => (missing_rules(group, &walked), None),
                Err(error) => (former.or_else(|| group.is_auto.then(Analysis::default)), Some(error)),
            };
            if let Some(error @ SessionError::Unreachable(_)) = &failure {
                analyzer = Err(error.clone());
            }
            let attempt =
                Attempt { group: (*group).clone(), sum: *sum, analysis, reads_clock, failure, lacking_inputs };
            self.attempts.insert(group.name.clone(), attempt);
        }
        if let Ok(analyzer) = analyzer {
            analyzer.close().await;
        }
    }

    /// The reason why no feed can cover the group.
    pub(crate) fn obstacle(&self, group: &GroupConfig) -> Option<Diagnostic> {
        let attempt = self.attempts.get(&group.name).filter(|attempt| attempt.group.is_auto)?;
        let (analysis, failure) = (attempt.analysis.as_ref()?, &attempt.failure);
        let (problem, hint) = match failure {
            Some(error) if !group.kind.is_declared() => (error.to_string(), String::new()),
            Some(SessionError::Statement { code, message, .. }) if code == NO_PRIVILEGE && message.contains("temp") => {
                (
                    format!("the rules cannot be derived from the query: {message}"),
                    format!("run: GRANT TEMPORARY ON DATABASE … TO …; or {BY_HAND}"),
                )
            }
            Some(error) => (format!("the rules cannot be derived from the query: {error}"), String::new()),
            None if !analysis.blind_spots.is_empty() && group.ttl.is_none() && !group.kind.is_of_table() => {
                (blind_spots(analysis), format!("give the group a `ttl`, or {BY_HAND}"))
            }
            None if analysis.rules.is_empty() => (
                "the query itself reads no table".to_owned(),
                format!("write invalidated_by = [] and set a `ttl`, or {BY_HAND}"),
            ),
            None => return None,
        };
        let cause = attempt.lacking_inputs.clone().map(Cause::Inputs).or_else(|| failure.as_ref()?.refusal());
        Some(group.diagnostic("invalidated_by", problem, hint).caused_by(cause))
    }

    /// The reasons why the group's rules are costly or incomplete. `missing_index` returns the
    /// statement for an index, unless one of the columns has one.
    pub(crate) fn advice(
        &self,
        group: &GroupConfig,
        missing_index: impl Fn(&TableName, &[String]) -> Option<String>,
    ) -> Vec<Diagnostic> {
        let Some(analysis) = self.analysis(group) else { return Vec::new() };
        let indexes = analysis.searched.iter().filter_map(|(table, columns)| {
            let statement = missing_index(table, columns)?;
            let columns = columns.iter().map(|column| Label(column).to_string()).collect::<Vec<_>>().join(", ");
            let problem = format!("`{table}` has no index on {columns}, so each reverse query reads the whole table");
            Some(
                group
                    .diagnostic("invalidated_by", problem, format!("run: {statement};"))
                    .of_table(table)
                    .fixed_by(vec![statement]),
            )
        });
        let is_blind = !analysis.blind_spots.is_empty() && group.kind.is_of_table();
        let hint = "if its result changes, write a group with a `ttl` for this table";
        let hidden = analysis.hidden.iter().map(|table| hides_all_rows(group, table));
        indexes
            .chain(hidden)
            .chain(
                is_blind.then(|| {
                    group.diagnostic("invalidated_by", blind_spots(analysis), hint).caused_by(Cause::BlindSpot)
                }),
            )
            .collect()
    }
}

/// Returns the inputs that a learned query needs, if its profile lacks one of them.
///
/// # Errors
/// The reason why the query must not be cached.
fn check_query(group: &GroupConfig, walked: &Walked) -> Result<Option<SessionInputs>, SessionError> {
    let of_session = if group.profile.is_some() { &walked.beyond_inputs } else { &walked.of_session };
    let reason = match (walked.forbidden.first(), walked.blind_spots.first(), of_session.first()) {
        (Some(table), ..) => format!("Forebay's login may not read {table}"),
        (_, Some(spot), _) => format!("it uses {spot}, which no feed follows"),
        (.., Some(cause)) => format!("its result depends on the role or the session, because of {cause}"),
        _ if walked.has_unlike_list => "it compares a list of parameters with a column of another type".to_owned(),
        _ if walked.uses.is_empty() => "it reads no table".to_owned(),
        _ => {
            let given = group.profile.as_ref().and_then(|profile| profile.inputs.as_ref());
            return Ok(walked.inputs.clone().filter(|needed| !given.is_some_and(|given| given.covers(needed))));
        }
    };
    Err(SessionError::unfit(reason, ""))
}

/// True if a feed analyses the group's query. The list of a plain table is always complete.
pub(crate) fn is_analysed(group: &GroupConfig) -> bool {
    group.is_auto || !group.kind.is_of_table()
}

/// The rules of the query, unless the group's list covers it.
fn missing_rules(group: &GroupConfig, walked: &Walked) -> Option<Analysis> {
    if !group.is_auto && lists::is_complete(group, walked) {
        return None;
    }
    let mut analysis = Analysis::of(group, walked);
    if !group.is_auto {
        analysis.sentences.insert(0, COMPLETED.to_owned());
    }
    Some(analysis)
}

/// True if the same attempt can succeed a moment later.
pub(crate) fn is_passing(failure: &SessionError) -> bool {
    match failure {
        SessionError::Statement { code, .. } => code == LOCKED || code.starts_with("53") || code.starts_with("57"),
        SessionError::Unreachable(_) | SessionError::TooSlow => true,
        SessionError::Unfit { .. } | SessionError::TooLarge(_) => false,
    }
}

fn blind_spots(analysis: &Analysis) -> String {
    let spots: Vec<&str> = analysis.blind_spots.iter().map(String::as_str).collect();
    format!("the result can change without a change of its tables, because of {}", spots.join(" and "))
}
