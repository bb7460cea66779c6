// Chooses the view by the address, and refreshes it while the page is visible.

/** @import {Overview} from "./api.mjs" */
/** @import {Draw, View} from "./parts.mjs" */
import { get } from "./api.mjs";
import { forgetListing } from "./browse.mjs";
import { changes } from "./changes.mjs";
import { moveCursor } from "./chart.mjs";
import { cluster } from "./cluster.mjs";
import { element, find, h, show } from "./dom.mjs";
import { plural, sentence, time } from "./format.mjs";
import { groups } from "./groups.mjs";
import { key, loadKey } from "./key.mjs";
import { overview } from "./overview.mjs";
import { address, addressWith, failure, link, notice } from "./parts.mjs";
import { queries } from "./queries.mjs";
import { trouble } from "./trouble.mjs";

/** @type {Record<string, View>} */
const VIEWS = {
  Overview: overview,
  Groups: groups,
  Key: key,
  Changes: changes,
  Cluster: cluster,
  Trouble: trouble,
  Queries: queries,
};
const TITLES = Object.keys(VIEWS);

const REFRESH_MS = 2000;
const HISTORY_MS = 300_000;

/** The latest overview, with the points of earlier ones. @type {Overview | undefined} */
let state;
/** @type {{title: string, draw: Draw} | undefined} */
let shown;
/** The number of the latest refresh. The responses of earlier ones are dropped. */
let round = 0;
let timer = 0;
let isPaused = false;

async function refresh() {
  const [own, [name, query]] = [++round, address()];
  const title = TITLES.find((title) => title.toLowerCase() === name) ?? TITLES[0];
  const isNew = title !== shown?.title;
  if (isNew) enter(title);
  clearTimeout(timer);
  const [latest, view] = await Promise.all([
    get("overview", `since=${state?.points.at(-1)?.at_ms ?? 0}`),
    VIEWS[title](query),
  ]);
  if (own !== round) return;
  timer = window.setTimeout(refreshIfWatched, REFRESH_MS);
  const isLost = latest instanceof Error;
  if (!isLost) remember(latest);
  if (!isLost || isNew) shown = { title, draw: view instanceof Error ? () => failure(view) : view };
  show(find("#health"), isLost ? lostContact(latest) : health(latest));
  find("main").classList.toggle("outdated", isLost);
  redraw();
}

function refreshIfWatched() {
  if (!isPaused && !document.hidden) refresh();
}

function redraw() {
  if (!state || !shown) return;
  const source = state.here === null ? location.host : `node ${state.here}`;
  show(find("main"), h("h1", shown.title), shown.draw(state));
  show(
    find("footer"),
    h("span", `Forebay ${state.version}, served by ${source} at ${time(state.now_ms)}`),
    h("span", "Press 1 to 7 for the views, and / for a key"),
  );
}

/** @param {string} title */
function enter(title) {
  document.title = `${title} · Forebay`;
  show(
    find("nav"),
    TITLES.map((each) =>
      element("a", { href: `#${each.toLowerCase()}`, "aria-current": each === title && "page" }, each),
    ),
  );
  forgetListing();
  find("main").classList.add("outdated");
  scrollTo(0, 0);
}

/** Earlier points stay, so the charts keep the load of a node that has died since. @param {Overview} latest */
function remember(latest) {
  const points = [...(state?.points ?? []), ...latest.points];
  state = { ...latest, points: points.filter(({ at_ms }) => Math.abs(latest.now_ms - at_ms) < HISTORY_MS) };
}

/** @param {Overview} overview */
function health({ findings: [first, ...more], nodes }) {
  if (first && shown?.title === "Trouble") {
    return [first, ...more].map((each) => [
      notice(each, each.nodes.length > 0 && `(node ${each.nodes.join(", ")})`),
      each.script && h("pre", each.script),
    ]);
  }
  if (first?.script) return notice(first, link("#trouble", "Show the script and all problems"));
  if (first) return notice(first, more.length > 0 && link("#trouble", plural(more.length, "more problem")));
  const advice = `${plural(Object.keys(nodes).length, "node is", "nodes are")} up, and nothing needs attention.`;
  return notice({ level: "good", problem: "All is well.", advice, nodes: [] });
}

/** @param {Error} error */
function lostContact(error) {
  const advice = "The data below is outdated. Check this process, or open the console of another node.";
  return notice({ level: "error", problem: sentence(error.message), advice, nodes: [] });
}

/** Also refreshes if the address stays the same. @param {string} hash */
function go(hash) {
  if (hash !== location.hash) history.pushState(null, "", hash);
  return refresh();
}

/** @param {string | null} theme `null` follows the system. */
function setTheme(theme) {
  const isDark = theme ? theme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
  document.documentElement.className = theme ?? "";
  find("#theme").textContent = isDark ? "Light" : "Dark";
}

/** The actions of buttons, by their ids. @type {Record<string, (button: HTMLElement) => unknown>} */
const ACTIONS = {
  load: () => loadKey(address()[1]).then(refresh),
  pause(button) {
    isPaused = button.classList.toggle("primary");
    button.textContent = isPaused ? "Resume" : "Pause";
    refreshIfWatched();
  },
  theme(button) {
    localStorage.setItem("theme", button.innerText.toLowerCase());
    setTheme(localStorage.getItem("theme"));
  },
};

addEventListener("click", ({ target }) => target instanceof HTMLElement && ACTIONS[target.id]?.(target));
addEventListener("change", ({ target }) => target instanceof HTMLSelectElement && target.form?.requestSubmit());
addEventListener("submit", (event) => {
  event.preventDefault();
  const fields = [...new FormData(/** @type {HTMLFormElement} */ (event.target))];
  forgetListing();
  go(addressWith({ ...Object.fromEntries(fields.map(([name, value]) => [name, String(value)])), cursor: "" }));
});
addEventListener("keydown", async (event) => {
  const isTyping = event.target instanceof Element && event.target.matches("input, select");
  if (event.key === "Escape" && event.target instanceof HTMLElement) event.target.blur();
  if (isTyping || event.ctrlKey || event.metaKey || event.altKey) return;
  const title = TITLES[Number(event.key) - 1];
  if (title) go(`#${title.toLowerCase()}`);
  if (event.key !== "/") return;
  event.preventDefault();
  if (shown?.title !== "Key") await go("#key");
  document.querySelector("input")?.select();
});
for (const type of ["pointermove", "keydown", "focusout"]) {
  addEventListener(type, (event) => moveCursor(event) && requestAnimationFrame(redraw));
}
addEventListener("hashchange", refresh);
document.addEventListener("visibilitychange", refreshIfWatched);
refresh();
setTheme(localStorage.getItem("theme"));
