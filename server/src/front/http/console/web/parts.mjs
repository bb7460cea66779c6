// Elements that several views use.

/** @import {Bytes, Finding, Overview, Silent} from "./api.mjs" */
/** @import {Content} from "./dom.mjs" */
import { element, h } from "./dom.mjs";
import { encoded, printable, sentence } from "./format.mjs";

/**
 * A view fetches its data for a query string, and returns the function that draws it.
 * @typedef {(overview: Overview) => Content} Draw
 * @typedef {(query: string) => Promise<Draw | Error>} View
 */

/** @param {string} title @param {Content[]} content */
export const card = (title, ...content) => element("section.card", { "aria-label": title }, h("h2", title), ...content);

/** @param {string} href @param {Content[]} content */
export const link = (href, ...content) => element("a", { href }, ...content);

/** @param {Bytes} key */
export const keyLink = (key, db = 0) =>
  link(`#key?key=${encoded(key)}${db ? `&db=${db}` : ""}`, h("code", printable(key)), db > 0 && ` (db ${db})`);

/** @param {string} name */
export const groupLink = (name) => link(`#groups?group=${encoded(name)}`, name);

/** The first digits of a learned query's digest name it. @param {string} digest */
export const queryLink = (digest) => link(`#queries?query=${encoded(digest)}`, h("code", digest.slice(0, 8)));

/** @param {string} tone @param {string} text */
export const badge = (tone, text) => h(`span.badge.${tone}`, text);

/** @param {Content[]} content */
export const note = (...content) => h("p.note", ...content);

/** Text in which backticks mark code. @param {string} text */
export const prose = (text) => text.split("`").map((part, index) => (index % 2 ? h("code", part) : part));

/** @param {Error} error */
export const failure = (error) => element("p.notice.error", { role: "alert" }, sentence(error.message));

/** A number beside a bar. @param {number} share @param {string} text */
export const bar = (share, text) =>
  h("span.bar", element("progress", { value: share || 0, "aria-hidden": "true" }), h("span", text));

/** @param {Finding} finding @param {Content} [more] */
export const notice = ({ level, problem, advice, query }, more) =>
  h(`p.notice.${level}`, h("strong", prose(problem)), " ", prose(advice), " ", query && showQuery(query), more);

/** @param {string} digest */
const showQuery = (digest) => h("span", "See ", queryLink(digest), ". ");

/** @param {Silent[]} silent */
export const incomplete = (silent) =>
  silent.length > 0 && note(`This view lacks the data of node ${silent.map(({ node }) => node).join(", ")}.`);

/** @param {Record<string, Content>} pairs */
export const facts = (pairs) =>
  h(
    "dl",
    Object.entries(pairs).map(([name, value]) => value && h("div", h("dt", name), h("dd", value))),
  );

/**
 * A table. A heading that begins with # marks a column of numbers.
 * @template T
 * @param {T[]} rows
 * @param {string} ifEmpty
 * @param {Record<string, (row: T) => Content>} cells
 */
export function table(rows, ifEmpty, cells) {
  if (rows.length === 0) return h("p.empty", prose(ifEmpty));
  const columns = Object.entries(cells).map(([name, cell]) => ({
    heading: name.replace("#", ""),
    kind: name.startsWith("#") ? ".number" : "",
    cell,
  }));
  /** @param {T} row */
  const line = (row) =>
    h(
      "tr",
      columns.map(({ heading, kind, cell }) => element(`td${kind}`, { "data-heading": heading }, h("div", cell(row)))),
    );
  const head = h(
    "tr",
    columns.map(({ heading, kind }) => h(`th${kind}`, heading)),
  );
  return h(columns.length > 3 ? "table.wide" : "table", h("thead", head), h("tbody", rows.map(line)));
}

/** A text field. @param {string} name @param {string} label @param {URLSearchParams} parameters */
export const field = (name, label, parameters) =>
  element("input", {
    name,
    value: parameters.get(name) ?? "",
    placeholder: label,
    "aria-label": label,
    autocomplete: "off",
    autocapitalize: "off",
    spellcheck: "false",
  });

/**
 * The present address with other parameters. The remaining ones stay encoded, because keys can be any bytes.
 * @param {Record<string, Bytes>} changes
 */
export function addressWith(changes) {
  const [view, query] = address();
  const kept = query.split("&").filter((pair) => pair && !Object.hasOwn(changes, pair.split("=")[0]));
  const added = Object.entries(changes).flatMap(([name, value]) => (value ? [`${name}=${encoded(value)}`] : []));
  return `#${view}?${[...kept, ...added].join("&")}`;
}

/** The present view and its query string. */
export function address() {
  const [view, ...query] = location.hash.slice(1).split("?");
  return [view, query.join("?")];
}
