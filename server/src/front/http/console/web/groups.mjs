// The table of all groups, and the definition of one.

/** @import {Group, Groups} from "./api.mjs" */
import { get } from "./api.mjs";
import { element, h } from "./dom.mjs";
import { count, duration, encoded, hitRatio, percent, period, plural, sentence, size } from "./format.mjs";
import { addressWith, badge, bar, card, facts, field, incomplete, link, note, prose, table } from "./parts.mjs";
import { sql } from "./value.mjs";

/** With more groups, the table lists the most read ones, and has a filter. */
const LISTED = 15;

/** @type {import("./parts.mjs").View} */
export async function groups(query) {
  const data = await get("groups");
  return data instanceof Error ? data : () => draw(data, new URLSearchParams(query));
}

/** @param {Groups} data @param {URLSearchParams} parameters */
function draw({ groups, coverage, silent }, parameters) {
  const matching = groups.filter(({ name }) => name.includes(parameters.get("filter") ?? ""));
  const isCut = matching.length > LISTED && !parameters.has("all");
  const listed = isCut ? matching.toSorted((a, b) => b.usage.reads - a.usage.reads).slice(0, LISTED) : matching;
  const chosen = groups.find(({ name }) => name === parameters.get("group")) ?? listed[0];
  const about = coverage < 1 ? "≈ " : "";
  return [
    card(
      "Groups",
      groups.length > LISTED && h("form", field("filter", "Part of a name", parameters), h("button", "Filter")),
      table(listed, "No groups. `--tables` and `--groups` define the keys that are loaded from the database.", {
        Group: (group) => name(group, group === chosen),
        Keys: (group) => h("code", group.key),
        "#Cached": (group) => about + count(group.cached.keys),
        "#Memory": (group) => about + size(group.cached.bytes),
        "#Reads": (group) => count(group.usage.reads),
        "#Queries saved": ({ usage }) => count(usage.reads - usage.loads),
        "#Hit ratio": ({ usage }) =>
          bar(hitRatio(usage.reads, usage.misses), percent(hitRatio(usage.reads, usage.misses))),
        "#Load time": ({ usage }) => duration(usage.query_us / usage.queries),
        "#Invalidated": (group) => count(group.usage.invalidated_keys),
        "#Emptied": (group) => count(group.usage.invalidated_whole),
        "#Failures": (group) => count(group.failures),
      }),
      listed.length > 0 && note("A hit saves a query, and so does a miss that shares another read's load."),
      isCut &&
        note("These groups have the most reads. ", link(addressWith({ all: "1" }), `Show all ${matching.length}`)),
      about && note(`Keys and memory are estimated from ${percent(coverage)} of the entries.`),
    ),
    chosen && h("div.halves", definition(chosen), invalidation(chosen)),
    incomplete(silent),
  ];
}

/** @param {Group} group @param {boolean} isChosen */
function name(group, isChosen) {
  return [
    element("a", { href: addressWith({ group: group.name, all: "" }), "aria-current": isChosen && "true" }, group.name),
    group.is_failing && badge("error", "failing"),
    group.hiding_writes > 0 && badge("warning", "written by clients"),
  ];
}

/** @param {Group} group */
function definition(group) {
  const statements = { load_many: group.load_many, save: group.save, remove: group.remove };
  return card(
    `How ${group.name} is loaded`,
    sql(group.load),
    Object.entries(statements).map(([setting, text]) => text && [h("h3", setting), sql(text)]),
    facts({
      Value: group.as,
      Queries: count(group.usage.queries),
      "Keys without a row": count(group.cached.absent),
      Writes: group.write !== "none" && `write-${group.write}`,
      "Writes that hid a row": group.hiding_writes > 0 && count(group.hiding_writes),
      "Rows hidden now": group.hiding_writes > 0 && count(group.cached.written),
      "Refused writes": group.refused_writes > 0 && count(group.refused_writes),
    }),
    h("p", link(`#key?group=${encoded(group.name)}`, "Browse the cached keys")),
  );
}

/** @param {Group} group */
function invalidation({ name, rules, feed, ttl_ms, warnings, usage }) {
  const sentences = [
    ...rules,
    !feed && "the group has no `invalidated_by`, so commits do not remove its keys",
    ttl_ms === null ? "entries have no ttl" : `an entry expires after ${period(ttl_ms)}`,
  ];
  return card(
    `How ${name} stays fresh`,
    h(
      "ul",
      sentences.map((words) => words && h("li", prose(sentence(words)))),
    ),
    warnings.map((warning) => h("p.notice.warning", prose(sentence(warning)))),
    feed &&
      facts({
        Feed: feed,
        "Keys invalidated": count(usage.invalidated_keys),
        Emptied: plural(usage.invalidated_whole, "time"),
      }),
  );
}
