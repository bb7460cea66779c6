// One key: its value, and FOREBAY.EXPLAIN in words.

/** @import {Explanation, Group, Key} from "./api.mjs" */
import { get } from "./api.mjs";
import { browser, forgetListing, listing } from "./browse.mjs";
import { element, h } from "./dom.mjs";
import { period, plural, sentence, size } from "./format.mjs";
import { badge, card, failure, field, groupLink, keyLink, note, prose, table } from "./parts.mjs";
import { sql, value } from "./value.mjs";

const SUGGESTED_PATTERNS = 8;

/** The database may be repaired meanwhile, so the error of a load stays only this long. */
const ERROR_MS = 10_000;

/** The error of the latest load. @type {{query: string, error: Error, until: number} | null} */
let failedLoad = null;

/** @type {import("./parts.mjs").View} */
export async function key(query) {
  const parameters = new URLSearchParams(query);
  const [found, [page, known]] = await Promise.all([
    parameters.get("key") && get("key", `load=0&${query}`),
    listing(parameters),
  ]);
  const groups = known instanceof Error ? [] : known.groups;
  const box = () => h("form", field("key", "Key", parameters), h("button.primary", "Look up"));
  const result = () => (found instanceof Error ? failure(found) : found ? details(found, query) : suggestions(groups));
  return () =>
    h(
      "div.split",
      h("div.stack", card("Try a key", box()), result()),
      browser(
        page,
        groups.map(({ name }) => name),
        parameters,
      ),
    );
}

/** Loads the key, as a client's read does. @param {string} query */
export async function loadKey(query) {
  const result = await get("key", `load=1&${query}`);
  failedLoad = result instanceof Error ? { query, error: result, until: Date.now() + ERROR_MS } : null;
  forgetListing();
}

/** @param {Group[]} groups */
function suggestions(groups) {
  return card(
    "Key patterns",
    table(groups.slice(0, SUGGESTED_PATTERNS), "There are no groups, so all keys come from clients.", {
      Keys: (group) => h("code", group.key),
      Group: (group) => groupLink(group.name),
    }),
    note("Inspecting a key neither loads it nor counts as a use."),
  );
}

/** @param {Key} key @param {string} query */
function details({ node, explain, value: preview }, query) {
  const [tone, label, words] = state(explain);
  const isLoadable = explain.group !== undefined && explain.state === "missing";
  return [
    card(
      "Value",
      h("p", badge(tone, label), " ", words),
      preview && value(explain.type ?? "", preview),
      isLoadable && failedLoad?.query === query && Date.now() < failedLoad.until && failure(failedLoad.error),
      isLoadable && h("p", element("button", { id: "load" }, "Load it from the database")),
    ),
    card(
      "Explanation",
      explain.group === undefined ? withoutGroup(explain) : withGroup(explain.group, explain),
      h(
        "ul",
        sentences(node, explain).map((words) => words && h("li", sentence(words))),
      ),
      h(
        "details",
        h("summary", "FOREBAY.EXPLAIN"),
        h(
          "pre",
          Object.entries(explain).map(([name, fact]) => `${name.padEnd(24)}${fact}\n`),
        ),
      ),
    ),
  ];
}

/** @param {Explanation} explanation */
function state({ state, group, written_by, age_ms = 0, expires_in_ms = 1, changed_ms_ago }) {
  if (state === "missing" && !group)
    return ["plain", "missing", "No client has written this key, and no group loads it."];
  if (state === "missing") {
    const reason =
      changed_ms_ago === undefined ? "No client has read it lately, or its entry was removed." : "Its row has changed.";
    return ["plain", "not cached", `${reason} The next read loads it.`];
  }
  if (state !== "present") return ["plain", "no row", "No row has this key, and the cache remembers that."];
  if (expires_in_ms <= 0) return ["warning", "expired", "Clients get this value only while the database fails."];
  if (written_by === "origin") return ["good", "cached", `Loaded from the database ${period(age_ms)} ago.`];
  return group
    ? [
        "warning",
        "written",
        "A client has written this value, so it can differ from the row. FOREBAY.INVALIDATE has it loaded again.",
      ]
    : ["good", "stored", "A client has written this value."];
}

/** @param {string} group @param {Explanation} explanation */
function withGroup(group, { query = "", warnings }) {
  return [
    h("p", "The group ", groupLink(group), " loads this key:"),
    sql(query),
    warnings && h("p.notice.warning", prose(sentence(warnings))),
  ];
}

/** @param {Explanation} explanation */
function withoutGroup({ problem = "", hint = "", nearest_group, nearest_key }) {
  return [
    h(nearest_group ? "p.notice.warning" : "p", prose(`${sentence(problem)} ${sentence(hint)}`)),
    nearest_group &&
      h(
        "p",
        "The nearest group is ",
        groupLink(nearest_group),
        ".",
        nearest_key && [" Open ", keyLink(nearest_key), "."],
      ),
  ];
}

/** @param {number} node @param {Explanation} explanation */
function sentences(node, { slot, replicas, rules, type, bytes = 0, expires_in_ms, changed_ms_ago }) {
  const lifetime = expires_in_ms === undefined ? "has no ttl" : `expires in ${period(Math.max(0, expires_in_ms))}`;
  return [
    ...(rules?.split("; ") ?? []),
    changed_ms_ago !== undefined && `a commit changed the key ${period(changed_ms_ago)} ago`,
    type && `the ${type} takes ${size(bytes)}, and ${lifetime}`,
    `node ${node} owns its slot, ${slot}, which has ${plural(replicas.split(" ").filter(Boolean).length, "replica")}`,
  ];
}
