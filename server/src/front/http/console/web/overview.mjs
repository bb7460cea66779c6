// The cluster's load, and the queries that it saves the database.

/** @import {NodeState, Overview, Point} from "./api.mjs" */
/** @import {Chart} from "./chart.mjs" */
import { chart } from "./chart.mjs";
import { h } from "./dom.mjs";
import { count, duration, hitRatio, percent, plural, rate, size, sum } from "./format.mjs";
import { incomplete, link, note, prose } from "./parts.mjs";

/** @type {import("./parts.mjs").View} */
export const overview = async () => draw;

/** @param {Overview} overview */
function draw({ points, nodes, silent }) {
  const states = Object.values(nodes);
  const hasDatabase = states.some((node) => node.groups > 0 || node.queries !== null);
  return [
    hasDatabase && savings(states, points.at(-1)),
    h(
      "div.charts",
      charts(states, hasDatabase).map((each) => each && chart(points, each)),
    ),
    !hasDatabase &&
      states.length > 0 &&
      note(prose("Start with `--origin`, and with `--queries` or `--tables all`, to cache a database.")),
    incomplete(silent),
  ];
}

/** @param {NodeState[]} nodes @param {Point} [latest] */
function savings(nodes, latest) {
  const reads = sum(nodes, (node) => node.usage.reads);
  const misses = sum(nodes, (node) => node.usage.misses);
  const savedByGroups = reads - sum(nodes, (node) => node.usage.loads);
  const feedQueries = sum(nodes, (node) => node.feed_queries);
  const saved = reads && savedByGroups - feedQueries;
  const summary = reads
    ? [
        `That is ${percent(saved / reads)} of ${plural(reads, "read")} since the nodes started. `,
        `Hits (${percent(hitRatio(reads, misses))} of reads) and shared loads saved ${count(savedByGroups)}`,
        feedQueries > 0 ? `, and the feed cost ${count(feedQueries)}.` : ".",
      ]
    : nodes[0].groups > 0
      ? ["No client has read a row yet. ", link("#key", "Try a key"), "."]
      : "No cached query has been read yet.";
  /** @param {string} name @param {string} detail */
  const stage = (name, detail) => h("div.stage", h("b", name), detail);
  /** @param {string} name @param {number} share */
  const pipe = (name, share, value = 0) =>
    h(`div.pipe.${name}.width${Math.ceil(4 * share) || 0}`, h("b", rate(value)), h("hr"), name);
  const sent = latest ? latest.queries + latest.feed_queries : 0;
  const most = Math.max(latest?.group_reads ?? 0, sent);
  return h(
    "section.card.savings",
    h("div", h("h2", "Queries saved"), h("p.total", count(saved)), note(summary)),
    h(
      "div.flow",
      stage("Clients", "your code"),
      pipe("reads", (latest?.group_reads ?? 0) / most, latest?.group_reads),
      stage("Forebay", plural(nodes.length, "node")),
      pipe("queries", sent / most, sent),
      stage("Database", sources(nodes[0])),
    ),
  );
}

/** @param {NodeState} node */
function sources({ groups, queries }) {
  const kinds = [groups > 0 && plural(groups, "group"), queries !== null && plural(queries, "query", "queries")];
  return kinds.filter(Boolean).join(", ");
}

/** @param {NodeState[]} nodes @param {boolean} hasDatabase @returns {(Chart | false)[]} */
function charts(nodes, hasDatabase) {
  const limit = nodes.every((node) => node.max_memory_bytes) && sum(nodes, (node) => node.max_memory_bytes);
  const stale = Math.max(0, ...nodes.map((node) => node.stale_checks));
  const checks = Math.max(0, ...nodes.map((node) => node.fresh_checks)) + stale;
  return [
    { title: "Requests", format: rate, series: { "all commands": (point) => point.requests } },
    {
      title: "Hit ratio",
      format: percent,
      top: 1,
      series: {
        ...(hasDatabase && { groups: (point) => hitRatio(point.group_reads, point.group_misses) }),
        "all keys": (point) => point.hits / (point.hits + point.misses),
      },
    },
    hasDatabase && {
      title: "Queries",
      format: rate,
      series: {
        saved: (point) => Math.max(0, point.group_reads - point.loads - point.feed_queries),
        sent: (point) => point.queries + point.feed_queries,
      },
    },
    {
      title: "Latency",
      format: duration,
      series: {
        "command, p99": (point) => point.request_p99_us || NaN,
        ...(hasDatabase && { "query, mean": (point) => point.query_mean_us || NaN }),
      },
    },
    hasDatabase && {
      title: "Freshness",
      format: duration,
      series: { "commit to invalidation, max": (point) => point.commit_delay_us || NaN },
      remark: checks > 0 && `${count(stale)} of ${count(checks)} checks stale after 1 s`,
    },
    {
      title: "Memory",
      format: size,
      base: 1024,
      series: { "all nodes": (point) => point.memory_bytes },
      remark: limit ? `limit ${size(limit)}` : "no limit",
    },
  ];
}
