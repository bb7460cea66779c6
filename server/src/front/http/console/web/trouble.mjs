// Hot and large keys, slow commands, errors and dead letters.

/** @import {Incident, Trouble} from "./api.mjs" */
import { get } from "./api.mjs";
import { h } from "./dom.mjs";
import { count, duration, percent, printable, rate, size, time } from "./format.mjs";
import { bar, card, facts, groupLink, incomplete, keyLink, note, table } from "./parts.mjs";

/** @type {Record<string, (incident: Incident) => Element>} */
const WHEN_AND_WHERE = {
  Time: ({ at_ms }) => h("time", time(at_ms)),
  Node: ({ node }) => h("data", String(node ?? "frontend")),
};

/** @type {import("./parts.mjs").View} */
export async function trouble() {
  const data = await get("trouble");
  if (data instanceof Error) return data;
  return () => [
    h("div.halves", hot(data), large(data)),
    errors(data),
    deadLetters(data),
    slow(data),
    incomplete(data.silent),
  ];
}

/** The text in place of a list without rows. @param {string[]} hidden @param {string} list @param {string} text */
const ifEmpty = (hidden, list, text) =>
  hidden.includes(list) ? "This list needs a command or keys that your user may not use." : text;

/** @param {Trouble} trouble */
function hot({ hot_keys, hidden }) {
  return card(
    "Hot keys",
    table(hot_keys, ifEmpty(hidden, "hot_keys", "No key stands out in the last seconds."), {
      Key: ({ key, db }) => keyLink(key, db),
      "#Requests": ({ per_second }) => bar(per_second / hot_keys[0].per_second, rate(per_second)),
    }),
  );
}

/** @param {Trouble} trouble */
function large({ large_keys, coverage, hidden }) {
  return card(
    "Large keys",
    table(large_keys, ifEmpty(hidden, "large_keys", "There are no keys."), {
      Key: ({ key, db }) => keyLink(key, db),
      Type: ({ type }) => h("data", type),
      "#Memory": ({ bytes }) => bar(bytes / large_keys[0].bytes, size(bytes)),
    }),
    coverage < 1 && note(bar(coverage, percent(coverage)), " searched. The search goes on while this view is open."),
  );
}

/** @param {Trouble} trouble */
function errors({ errors, error_replies, hidden }) {
  const replies = Object.entries(error_replies).map(([code, number]) => [code, count(number)]);
  return card(
    "Errors",
    table(errors, ifEmpty(hidden, "errors", "No errors of a database or a feed."), {
      ...WHEN_AND_WHERE,
      Source: (error) => error.source,
      "Latest error": (error) => error.message,
      "#Count": (error) => count(error.count),
    }),
    replies.length > 0 && [h("h3", "Error replies since the start"), facts(Object.fromEntries(replies))],
  );
}

/** @param {Trouble} trouble */
function deadLetters({ dead_letters, hidden }) {
  return card(
    "Dead letters",
    table(dead_letters, ifEmpty(hidden, "dead_letters", "No refused writes of write-behind groups."), {
      ...WHEN_AND_WHERE,
      Group: (letter) => groupLink(letter.group),
      Key: (letter) => keyLink(letter.key),
      Error: (letter) => letter.error,
    }),
  );
}

/** @param {Trouble} trouble */
function slow({ slow, hidden }) {
  return card(
    "Slow log",
    table(slow, ifEmpty(hidden, "slow", "No entries. `slowlog-log-slower-than` sets the threshold."), {
      ...WHEN_AND_WHERE,
      Command: (entry) => h("code", entry.arguments.map(printable).join(" ")),
      Client: (entry) => h("data", entry.client),
      "#Duration": (entry) => duration(entry.duration_us),
    }),
  );
}
