// The queries that applications send: what the cached ones save, and why the others are not cached.

/** @import {Port, Queries, Query, QueryDetails} from "./api.mjs" */
import { get } from "./api.mjs";
import { h } from "./dom.mjs";
import { count, duration, hitRatio, percent, plural, sentence, size } from "./format.mjs";
import { addressWith, bar, card, facts, link, note, prose, queryLink, table } from "./parts.mjs";
import { sql } from "./value.mjs";

/** The table shows both ends of a longer text, because the queries of an ORM differ in their last clauses. */
const HEAD = 60;
const TAIL = 80;

/** The query string of the latest refresh. */
let opened = "";

/** @type {import("./parts.mjs").View} */
export async function queries(query) {
  const data = await get("queries", query);
  // The chosen query stands above the tables.
  if (query !== opened) scrollTo(0, 0);
  opened = query;
  return data instanceof Error ? data : () => draw(data);
}

/** @param {Queries} data */
function draw({ cached, uncached, omitted, chosen, details, ports }) {
  /** @type {Record<string, (query: Query) => Element>} */
  const names = { Name: ({ digest }) => queryLink(digest), Query: shortened };
  return [
    chosen && one(chosen, details),
    card(
      "Cached",
      table(cached, "No query is cached. Nodes learn the reads that applications repeat at a Postgres port.", {
        ...names,
        "#Hits": (query) => `≈ ${count(query.hits)}`,
        "#Hit ratio": (query) => bar(ratio(query), percent(ratio(query))),
        "#Time saved": ({ saved_ms }) => `≈ ${saved_ms < 0 ? "−" : ""}${duration(Math.abs(saved_ms) * 1000)}`,
      }),
      cached.length > 0 && note("The time that hits have saved the database, without Forebay's own work there."),
    ),
    ports.length > 0 && portsInUse(ports),
    uncached.length > 0 &&
      card("Not cached", table(uncached, "", { ...names, Reason: (query) => sentence(query.reason ?? "") })),
    omitted > 0 && note(h("code", "forebay queries --all"), ` lists ${plural(omitted, "more query", "more queries")}.`),
  ];
}

/** @param {Port[]} ports */
function portsInUse(ports) {
  return card(
    "Sidecars and ports",
    table(ports, "", {
      Host: (port) => `${port.host} (${port.is_sidecar ? "sidecar" : "node"})`,
      "#Connections": (port) => count(port.connections),
      "#Hits": (port) => count(port.hits),
      "#Local hits": (port) => (port.is_sidecar ? count(port.local_hits) : ""),
      "#Local copies": (port) => (port.is_sidecar ? size(port.local_bytes) : ""),
      "#Relayed": (port) => count(port.relayed),
      "Why Postgres has answered": (port) => port.bypasses.map(([why, times]) => h("div", `${count(times)} × ${why}`)),
    }),
    note("The numbers are those since each start. A port leaves the list after a minute without a statement."),
  );
}

/** @param {Query} query */
const ratio = ({ hits, misses }) => hitRatio(hits + misses, misses);

/** @param {Query} query @param {QueryDetails | null} details */
function one(query, details) {
  return card(
    "Query",
    sql(query.sql),
    query.reason && h("p.notice.warning", `Not cached: ${query.reason}.`),
    facts({ Name: queryLink(query.digest), Hits: `≈ ${count(query.hits)}`, Misses: count(query.misses) }),
    details &&
      h(
        "ul",
        details.rules.map((rule) => h("li", prose(sentence(rule)))),
      ),
    details?.advice.map((advice) => h("p.notice.warning", prose(sentence(advice)))),
  );
}

/** An ORM's list of columns would fill the label. @param {Query} query */
function shortened({ digest, sql }) {
  const clauses = sql.length > HEAD + TAIL ? sql.replace(/^\s*SELECT\s.*?\sFROM\s/is, "SELECT … FROM ") : sql;
  const text = clauses.length > HEAD + TAIL ? `${clauses.slice(0, HEAD)} … ${clauses.slice(-TAIL)}` : clauses;
  return link(addressWith({ query: digest }), h("code", text));
}
