//! Asks Postgres' planner what a group's statements cost.

use bytes::Bytes;
use serde::Deserialize;

use super::exchange::Step;
use super::load::arguments;
use super::plan::{PostgresPlan, Wrapped};
use super::session::PostgresSession;
use crate::group::invalidation::TableName;
use crate::session::{MatchedKey, SessionError};
use crate::sql::quoting::quoted_name;

/// The number of elements that the planner assumes for an array that it cannot see.
const ASSUMED_KEYS: f64 = 10.0;

/// A joined batch may cost this many times as much as its keys alone, because it saves statements.
const TOLERANCE: f64 = 1.5;

/// A plan below this cost reads a handful of pages.
const NEGLIGIBLE_COST: f64 = 40.0;

/// The keys whose own plans are compared with the batch. One key may switch a filter off.
const SAMPLES: usize = 3;

/// A table with this many pages is worth an index.
const LARGE_PAGES: u64 = 128;

/// The joined statement locks every partition, and no load must wait for that.
const SETTINGS: &str = "SELECT pg_catalog.set_config('lock_timeout', '20', true)";

/// The beginning of the names of the keys' columns in a plan.
const KEY_COLUMN: &str = "__forebay_k.c";

/// A cast to one of these types takes about as long as a comparison.
const SIMPLE_TYPES: [&str; 6] = ["text", "bpchar", "integer", "bigint", "numeric", "uuid"];

/// The pages of the table `$2` in the schema `$1`, and its columns with which no index begins.
const TABLE: &str = "
    SELECT pg_catalog.pg_relation_size(c.oid) / 8192, attname FROM pg_catalog.pg_class c
    JOIN pg_catalog.pg_namespace s ON s.oid = c.relnamespace
    LEFT JOIN pg_catalog.pg_attribute ON attrelid = c.oid AND attnum > 0
        AND NOT EXISTS (SELECT FROM pg_catalog.pg_index WHERE indrelid = c.oid AND indkey[0] = attnum)
    WHERE nspname = $1::text AND relname = $2::text ORDER BY attnum";

/// A large table that each load reads completely.
pub struct LargeScan {
    pub table: TableName,
    pub pages: u64,
    /// The columns without an index that the scan compares by `=`.
    pub columns: Vec<String>,
}

/// A node in the output of EXPLAIN.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct PlanNode {
    #[serde(rename = "Node Type")]
    kind: String,
    #[serde(rename = "Total Cost")]
    cost: f64,
    #[serde(rename = "Relation Name")]
    table: String,
    schema: String,
    filter: String,
    #[serde(rename = "One-Time Filter")]
    one_time_filter: String,
    #[serde(rename = "Join Filter")]
    join_filter: String,
    #[serde(rename = "Recheck Cond")]
    recheck: String,
    output: Vec<String>,
    #[serde(rename = "Parent Relationship")]
    role: String,
    /// Only set at the top.
    #[serde(skip)]
    has_hashed_subquery: bool,
    plans: Vec<PlanNode>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Explained {
    plan: PlanNode,
}

impl PostgresSession {
    /// Sets [`PostgresPlan::least_joined`]. If the keys' own statements have no plan now, a later batch
    /// tries again.
    pub(crate) async fn weigh_batch(&mut self, plan: &PostgresPlan, keys: &[&MatchedKey]) -> Result<(), SessionError> {
        let Some(batched) = &plan.batched else { return Ok(()) };
        let weighing = async {
            let mut samples = Vec::new();
            for key in keys.iter().take(SAMPLES) {
                samples.push((&plan.single, arguments(plan, &plan.single, &[(0, key)])?.to_vec()));
            }
            let singles = self.explain(&samples).await?;
            let cheapest = singles.iter().min_by(|one, other| one.cost.total_cmp(&other.cost)).ok_or(None)?;
            let joined = self.explain(&[(batched, arguments(plan, batched, &[])?.to_vec())]).await?;
            Ok(joined.first().and_then(|joined| least_joined(joined, cheapest)).unwrap_or(usize::MAX))
        };
        let weighed: Result<_, Option<SessionError>> = plan.least_joined.get_or_try_init(|| weighing).await;
        weighed.err().flatten().map_or(Ok(()), Err)
    }

    /// The large tables that the load of a typical key scans.
    pub(crate) async fn large_scans(&mut self, plan: &PostgresPlan) -> Result<Vec<LargeScan>, SessionError> {
        let examples = plan.load.parameters.iter().map(|parameter| parameter.kind.example().into()).collect();
        let (plans, mut scans) = (self.explain(&[(&plan.single, examples)]).await?, Vec::new());
        // A scan that costs more than its whole plan ends early, at a LIMIT.
        let complete = plans.iter().flat_map(|top| top.sequential_scans().filter(|scan| scan.cost <= top.cost));
        for PlanNode { schema, table, filter, .. } in complete.collect::<Vec<_>>() {
            let rows = self.own_rows(TABLE, &[schema.clone().into(), table.clone().into()]).await?;
            let pages = rows.first().and_then(|row| row.first()?.parse().ok()).unwrap_or_default();
            let is_compared = |name: &&String| {
                let is_in =
                    |name: &str| ["", ")::text"].iter().any(|cast| filter.contains(&format!(".{name}{cast} = ")));
                is_in(name) || is_in(&quoted_name(name))
            };
            let columns = rows.iter().filter_map(|row| row.get(1)).filter(is_compared).cloned().collect();
            let table = TableName { schema: Some(schema.clone()), name: table.clone() };
            scans.extend((pages >= LARGE_PAGES).then_some(LargeScan { table, pages, columns }));
        }
        Ok(scans)
    }

    /// The plan of each statement. Empty if Postgres refuses one of them.
    async fn explain(&mut self, statements: &[(&Wrapped, Vec<Bytes>)]) -> Result<Vec<PlanNode>, SessionError> {
        let mut steps = vec![Step::RunOnce(SETTINGS, &[])];
        steps.extend(statements.iter().map(|(wrapped, arguments)| Step::Explain(&wrapped.statement, arguments)));
        let answers = match self.exchange(&steps).await.map_err(SessionError::from) {
            Err(error @ SessionError::Unreachable(_)) => return Err(error),
            answers => answers.unwrap_or_default(),
        };
        let plans = answers.iter().skip(1).map(|answer| {
            let text = answer.rows.first()?.first()?;
            let [Explained { plan }] = serde_json::from_str(text).ok()?;
            Some(PlanNode { has_hashed_subquery: text.contains("hashed SubPlan"), ..plan })
        });
        Ok(plans.collect::<Option<_>>().unwrap_or_default())
    }
}

/// The least number of keys for which the joined statement is as good as single ones.
fn least_joined(joined: &PlanNode, single: &PlanNode) -> Option<usize> {
    if joined.may_mix_keys() || joined.all().any(PlanNode::repeats_work) {
        return None;
    }
    let keys = joined.cost / (TOLERANCE * single.cost);
    if joined.scans().count() > single.scans().count() {
        // The values of the key remove partitions or branches.
        None
    } else if joined.cost < NEGLIGIBLE_COST {
        Some(0)
    } else if joined.sequential_scans().count() > single.sequential_scans().count() {
        // A hash join reads its table for any number of keys.
        (keys <= ASSUMED_KEYS).then_some(keys.ceil() as usize)
    } else {
        (keys <= ASSUMED_KEYS).then_some(0)
    }
}

impl PlanNode {
    /// True if one key could get the rows of another. When several nodes share a hashed subquery, as
    /// the scans of partitions do, Postgres can leave one with the previous key's hash table. With
    /// other statistics, it can hash a subquery that it repeats now.
    fn may_mix_keys(&self) -> bool {
        let has_subquery = |node: &PlanNode| node.all().any(|below| below.role == "SubPlan");
        let of_table = |node: &&PlanNode| node.role == "Member" && !node.table.is_empty();
        let repeated = self.all().filter(|node| node.role == "Inner" || node.role == "SubPlan");
        self.has_hashed_subquery
            || self.all().filter(of_table).any(has_subquery)
            || repeated.flat_map(PlanNode::all).any(PlanNode::may_keep_init_plan)
    }

    /// True if the node may keep the result of an uncorrelated subquery for the next key. When
    /// Postgres 15 removes a needless subquery scan, it moves the scan's init plans to the node
    /// below, which does not notice a new key. The plan does not show such a move. Only a node that
    /// merely returns its subqueries' results is sure to be their original place.
    fn may_keep_init_plan(&self) -> bool {
        let is_init_plan = |below: &PlanNode| below.role == "InitPlan";
        let only_returns_them = self.kind == "Result"
            && self.filter.is_empty()
            && self.one_time_filter.is_empty()
            && self.plans.iter().all(is_init_plan);
        self.plans.iter().any(is_init_plan) && !only_returns_them
    }

    /// True if the node computes something from a key for each row. In a key's own statement, the planner
    /// does that once, and turns a long list into a hash table. Its estimates show neither.
    fn repeats_work(&self) -> bool {
        let conditions = [&self.filter, &self.join_filter, &self.recheck];
        conditions.into_iter().flat_map(|it| KeyUse::all_in(it)).any(|usage| usage.is_argument() || usage.is_parsed())
            || self.output.iter().flat_map(|it| KeyUse::all_in(it)).any(|usage| usage.is_parsed())
    }

    fn all(&self) -> impl Iterator<Item = &PlanNode> {
        let mut next = vec![self];
        std::iter::from_fn(move || next.pop().inspect(|node| next.extend(&node.plans)))
    }

    /// The nodes that read a table.
    fn scans(&self) -> impl Iterator<Item = &PlanNode> {
        self.all().filter(|node| !node.table.is_empty())
    }

    fn sequential_scans(&self) -> impl Iterator<Item = &PlanNode> {
        self.scans().filter(|node| node.kind == "Seq Scan")
    }
}

/// The text around a column of the keys, in an expression of a plan.
struct KeyUse<'e> {
    before: &'e str,
    after: &'e str,
}

impl KeyUse<'_> {
    fn all_in(expression: &str) -> impl Iterator<Item = KeyUse<'_>> {
        expression.match_indices(KEY_COLUMN).map(|(at, name)| KeyUse {
            before: &expression[..at],
            after: expression[at + name.len()..].trim_start_matches(|sign: char| sign.is_ascii_digit()),
        })
    }

    /// True for the argument of a function, `ANY` or `ALL`.
    fn is_argument(&self) -> bool {
        let before = self.before.trim_end_matches('(');
        let follows_name = before.ends_with(|sign: char| sign.is_alphanumeric() || sign == '_' || sign == '"');
        follows_name || [", ", "ANY ", "ALL "].iter().any(|end| before.ends_with(end))
    }

    /// True if it is cast to a type that takes long to read, such as an array or `jsonb`.
    fn is_parsed(&self) -> bool {
        let mut rest = self.after;
        while let Some(cast) = rest.strip_prefix(")::") {
            match SIMPLE_TYPES.iter().find_map(|name| cast.strip_prefix(name)) {
                Some(after) if !after.starts_with('[') => rest = after,
                _ => return true,
            }
        }
        false
    }
}
