// The JSON API under /api/console/, with the types of its responses.

/**
 * @typedef {string | {base64: string}} Bytes
 * @typedef {{node: number, reason: string}} Silent
 * @typedef {{level: string, problem: string, advice: string, script?: string, query?: string | null,
 *   nodes: number[]}} Finding
 * @typedef {Record<"at_ms" | "requests" | "hits" | "misses" | "group_reads" | "group_misses" | "queries" | "commits"
 *   | "loads" | "request_p99_us" | "query_mean_us" | "commit_delay_us" | "memory_bytes"
 *   | "feed_queries", number>} Point
 * @typedef {Record<"reads" | "misses" | "loads" | "queries" | "query_us" | "invalidated_keys"
 *   | "invalidated_whole", number>} Usage
 * @typedef {{uptime_ms: number, raft_role: string | null, connections: number, memory_bytes: number,
 *   max_memory_bytes: number, groups: number, usage: Usage, fresh_checks: number, stale_checks: number,
 *   feed_queries: number, queries: number | null}} NodeState
 * @typedef {{version: string, here: number | null, now_ms: number, findings: Finding[], points: Point[],
 *   nodes: Record<string, NodeState>, silent: Silent[]}} Overview
 *
 * @typedef {{name: string, key: string, as: string, load: string, load_many: string | null, write: string,
 *   save: string | null, remove: string | null, ttl_ms: number | null, feed: string | null, rules: string[],
 *   warnings: string[], cached: Record<"keys" | "absent" | "written" | "bytes", number>, usage: Usage,
 *   failures: number, is_failing: boolean, hiding_writes: number, refused_writes: number}} Group
 * @typedef {{groups: Group[], coverage: number, silent: Silent[]}} Groups
 *
 * @typedef {{slot: number, replicas: string, state: string}
 *   & Partial<Record<"group" | "query" | "rules" | "warnings" | "nearest_group" | "nearest_key" | "problem" | "hint"
 *     | "type" | "written_by", string>>
 *   & Partial<Record<"bytes" | "expires_in_ms" | "age_ms" | "changed_ms_ago", number>>} Explanation
 * @typedef {{length: number, elements: Bytes[][], is_cut: boolean}} Preview
 * @typedef {{node: number, explain: Explanation, value: Preview | null}} Key
 * @typedef {{keys: Bytes[], cursor: string | null}} Page
 *
 * @typedef {{at_ms: number, transaction: number | null, tables: string[], keys: Bytes[], changed: number,
 *   removed: number, whole_groups: string[], whole_queries: (string | null)[], delay_us: number,
 *   gap: string | null}} Commit
 * @typedef {{node: number, name: string, state: string, transactions: number, lag_ms: number}} Feed
 * @typedef {{feeds: Feed[], commits: Commit[], silent: Silent[]}} Changes
 *
 * @typedef {{node: number, id: string, address: string, zone: string | null, standing: string,
 *   version: string | null, owned: number, replicated: number, syncing: number}} Member
 * @typedef {{first: number, last: number, owner: number | null, moves_to?: number}} SlotRange
 * @typedef {{epoch: number, placement: string, copies: number, feed_leader: number | null, members: Member[],
 *   ring: SlotRange[]}} Cluster
 *
 * @typedef {{node: number | null, at_ms: number}} Incident
 * @typedef {{slow: (Incident & {duration_us: number, arguments: Bytes[], client: string})[],
 *   hot_keys: {db: number, key: Bytes, per_second: number}[],
 *   large_keys: {db: number, key: Bytes, type: string, bytes: number}[], coverage: number,
 *   errors: (Incident & {source: string, message: string, count: number})[], error_replies: Record<string, number>,
 *   dead_letters: (Incident & {group: string, key: Bytes, error: string})[], hidden: string[],
 *   silent: Silent[]}} Trouble
 *
 * @typedef {{digest: string, sql: string, hits: number, misses: number, saved_ms: number, reason: string | null}} Query
 * @typedef {{rules: string[], advice: string[]}} QueryDetails
 * @typedef {{host: string, is_sidecar: boolean, connections: number, hits: number, local_hits: number,
 *   local_bytes: number, relayed: number, bypasses: [string, number][]}} Port
 * @typedef {{cached: Query[], uncached: Query[], omitted: number, chosen: Query | null,
 *   details: QueryDetails | null, ports: Port[]}} Queries
 *
 * @typedef {{overview: Overview, groups: Groups, key: Key, keys: Page, changes: Changes, cluster: Cluster,
 *   trouble: Trouble, queries: Queries}} Responses
 */

/** Longer than a request waits for a failover. */
const TIMEOUT_MS = 8000;

/**
 * Fetches a view. A failure is returned and not thrown, because every caller shows it.
 * @template {keyof Responses} Name
 * @param {Name} view
 * @returns {Promise<Responses[Name] | Error>}
 */
export async function get(view, query = "") {
  // Relative to the page, for proxies. The page's own URL may have a password, which fetch refuses.
  const url = new URL(`api/console/${view}?${query}`, location.origin + location.pathname);
  try {
    // The header shows that no other site has sent the request.
    const headers = { "X-Requested-With": "console" };
    const response = await fetch(url, { headers, signal: AbortSignal.timeout(TIMEOUT_MS) });
    return response.ok ? await response.json() : new Error((await response.text()).trim() || response.statusText);
  } catch {
    return new Error(`${location.host} does not answer`);
  }
}
