// Commits as they arrive, with the keys that they remove.

/** @import {Changes, Commit, Feed} from "./api.mjs" */
import { get } from "./api.mjs";
import { h } from "./dom.mjs";
import { NONE, count, duration, period, plural, sentence, time } from "./format.mjs";
import { badge, card, groupLink, incomplete, keyLink, note, queryLink, table } from "./parts.mjs";

/** @type {import("./parts.mjs").View} */
export async function changes() {
  const data = await get("changes");
  return data instanceof Error ? data : () => draw(data);
}

/** @param {Changes} changes */
function draw({ feeds, commits, silent }) {
  const noFeed = silent.length
    ? "No node that answers reads a feed."
    : "No feed runs. A group with `invalidated_by = []` has none, and SQLite's tables need `--feed notify`.";
  const ifEmpty = feeds.length ? "Change a row, and its commit appears here." : noFeed;
  return [
    card(
      "Commits",
      feeds.map(feed),
      table(commits, ifEmpty, {
        Time: (commit) => h("time", time(commit.at_ms)),
        Table: (commit) => (commit.gap ? note(sentence(commit.gap)) : commit.tables.join(", ") || NONE),
        "Changed keys": keys,
        "#Invalidated": (commit) =>
          commit.whole_groups.length + commit.whole_queries.length ? "all" : count(commit.removed),
        "#Delay": (commit) => (commit.gap ? NONE : duration(commit.delay_us)),
        "#Transaction": (commit) => String(commit.transaction ?? NONE),
      }),
      commits.length > 0 &&
        note("A changed key is invalidated if it was cached. The delay ends when no node serves the old value."),
    ),
    incomplete(silent),
  ];
}

/** @param {Feed} feed */
function feed({ name, state, node, transactions, lag_ms }) {
  const lag = lag_ms >= 1000 && ` It is ${period(lag_ms)} behind.`;
  const tone = { following: "good", starting: "plain" }[state] ?? "error";
  return h(
    "p",
    badge(tone, state),
    ` Node ${node} has read ${plural(transactions, "commit")} from the `,
    h("code", name),
    " feed.",
    lag,
  );
}

/** @param {Commit} commit */
function keys({ keys, changed, whole_groups, whole_queries }) {
  return h(
    "span.list",
    keys.map((key) => keyLink(key)),
    changed > keys.length &&
      h("span", keys.length > 0 ? `and ${count(changed - keys.length)} more` : plural(changed, "key")),
    whole_groups.map((group) => h("span", "all of ", groupLink(group))),
    whole_queries.map((digest) => h("span", digest ? ["all of query ", queryLink(digest)] : "all of a former query")),
  );
}
