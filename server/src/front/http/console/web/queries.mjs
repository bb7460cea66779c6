// The queries that applications send: what the cached ones save, and why the others are not cached.

/** @import {Queries, Query} from "./api.mjs" */
import { get } from "./api.mjs";
import { h } from "./dom.mjs";
import { count, duration, hitRatio, percent, plural, sentence } from "./format.mjs";
import { addressWith, bar, card, link, note, table } from "./parts.mjs";
import { sql } from "./value.mjs";

/** The table shows both ends of a longer text, because the queries of an ORM differ in their last clauses. */
const HEAD = 40;
const TAIL = 80;

/** @type {import("./parts.mjs").View} */
export async function queries(query) {
  const data = await get("queries");
  return data instanceof Error ? data : () => draw(data, new URLSearchParams(query));
}

/** @param {Queries} data @param {URLSearchParams} parameters */
function draw({ cached, uncached, omitted }, parameters) {
  const chosen = [...cached, ...uncached].find(({ digest }) => digest === parameters.get("query"));
  /** @param {Query} query */
  const ratio = ({ hits, misses }) => hitRatio(hits + misses, misses);
  return [
    chosen && card("Query", sql(chosen.sql)),
    card(
      "Cached",
      table(cached, "No query is cached. Nodes learn the reads that applications repeat at a Postgres port.", {
        Query: shortened,
        "#Hits": (query) => count(query.hits),
        "#Hit ratio": (query) => bar(ratio(query), percent(ratio(query))),
        "#Time saved": (query) => duration(query.saved_ms * 1000),
      }),
      cached.length > 0 && note("Each hit saves the database the average time of a load."),
    ),
    uncached.length > 0 &&
      card("Not cached", table(uncached, "", { Query: shortened, Reason: (query) => sentence(query.reason ?? "") })),
    omitted > 0 && note(h("code", "forebay queries --all"), ` lists ${plural(omitted, "more query", "more queries")}.`),
  ];
}

/** @param {Query} query */
function shortened({ digest, sql }) {
  const text = sql.length > HEAD + TAIL ? `${sql.slice(0, HEAD)} … ${sql.slice(-TAIL)}` : sql;
  return link(addressWith({ query: digest }), h("code", text));
}
