// Uses every view of the console as an operator does. Throws at the first difference.
import assert from "node:assert/strict";
import { existsSync, readFileSync, truncateSync } from "node:fs";

import { PHONE, VIEWS, accessibilityErrors, connect, frontend, nodes, open, runSteps, sql, visit } from "./shop.mjs";

const HTML = `<img src=x onerror="document.title='run'"><script>document.title='run'</script>`;

const redis = connect(frontend);
await redis.call("FOREBAY.SYNC", 60_000);
const page = await open(frontend.url);
const requests = [];
page.on("request", (request) => requests.push(request));

const card = (name) => page.getByRole("region", { name, exact: true });
const health = page.getByRole("status");
const row = (title, text) => card(title).locator("tbody tr", { hasText: text });
const cell = (row, heading) => row.locator(`[data-heading="${heading}"]`);
const shows = (locator, hasText) => locator.filter({ hasText }).first().waitFor();

async function lookUp(key) {
  await page.getByRole("textbox", { name: "Key" }).fill(key);
  await page.keyboard.press("Enter");
}

async function password() {
  for (const path of ["", "console/main.mjs", ...[...VIEWS, "keys"].map((view) => `api/console/${view}`)]) {
    assert.equal((await fetch(frontend.url + path)).status, 401, path);
    assert.equal((await fetch(nodes[0].url + path, { headers: { authorization: "Bearer wrong" } })).status, 401, path);
  }
  assert.match(await (await page.request.get(nodes[0].url)).text(), /^Forebay .* serving/);
}

async function overview() {
  for (let read = 0; read < 20; read++) await redis.get(`product:${read % 5}`);
  await shows(health, "All is well. 3 nodes are up");
  // The reads have cost five loads, and FOREBAY.SYNC has cost one barrier.
  await shows(page.locator(".savings"), "Queries saved14That is 70% of 20 reads");
  await shows(page.locator(".savings"), "Hits (75% of reads) and shared loads saved 15, and the feed cost 1.");
  for (const title of ["Requests", "Hit ratio", "Queries", "Latency", "Memory"]) {
    await card(title).locator(".line[d^=M]").first().waitFor({ state: "attached" });
  }
}

async function groups() {
  await visit(page, "groups");
  const expected = {
    Cached: /^5$/,
    Memory: /\d{3} B/,
    Reads: /^20$/,
    "Queries saved": /^15$/,
    "Hit ratio": "75%",
    "Load time": /\d .?s/,
    Failures: /^0$/,
  };
  for (const [heading, text] of Object.entries(expected))
    await shows(cell(row("Groups", "product").first(), heading), text);
  await shows(card("How product is loaded"), "JOIN brands b ON");
  await shows(card("How product stays fresh"), "A change of public.brands removes the keys product:{id} found through");
  await page.getByRole("link", { name: "users" }).click();
  await shows(card("How users stays fresh"), "A change of users removes the key users:{id}.An entry expires after 1 h");
}

// The counters are fixed, because the share of hits in a real stampede depends on timing.
async function viewsAgreeAfterAStampede() {
  const other = await open(frontend.url);
  const stampede = { usage: { reads: 100, misses: 100, loads: 1 }, feed_queries: 2 };
  for (const view of ["overview", "groups"]) {
    const json = await (await other.request.get(`${frontend.url}api/console/${view}`)).json();
    if (json.nodes) json.nodes = { 1: { ...Object.values(json.nodes)[0], ...stampede } };
    else Object.assign(json.groups[0].usage, stampede.usage);
    await other.route(`**/api/console/${view}*`, (route) => route.fulfill({ json }));
  }
  await shows(other.locator(".savings"), /97% of 100 reads.*Hits \(0% of reads\).*saved 99, and the feed cost 2/);
  await visit(other, "groups");
  await shows(cell(other, "Queries saved").first(), /^99$/);
  await shows(cell(other, "Hit ratio").first(), /^0%$/);
  await other.unrouteAll({ behavior: "wait" });
  await other.close();
}

async function key() {
  await visit(page, "key");
  await lookUp("product:42");
  await shows(card("Value"), "not cached");
  assert.equal(await redis.dbsize(), 5);
  await page.getByRole("button", { name: "Load it" }).click();
  await shows(card("Value"), '"price": 51.90,');
  await lookUp(":1:users:42");
  await shows(card("Explanation"), /No group matches.*has the prefix ":1:"/);
  await lookUp("user:42");
  await shows(card("Explanation"), 'Did you mean "users:42"?');
  await card("Explanation").getByRole("link", { name: "users:42" }).click();
  await page.getByRole("button", { name: "Load it" }).click();
  await shows(row("Value", "name"), "User 42");
}

async function browsing() {
  await redis.get("product:4:reviews");
  await page.getByRole("combobox").selectOption("reviews");
  await shows(page.locator(".keys"), /^product:4:reviews$/);
  await visit(page, "key?group=product&prefix=product:4");
  await shows(page.locator(".keys"), /^product:4product:42$/);
  await redis.mset(Array.from({ length: 200 }, (_, number) => [`[*]${number}`, ""]).flat());
  const found = new Set();
  for (let cursor = "0"; cursor;) {
    const next = await (await page.request.get(`${frontend.url}api/console/keys?prefix=[*]&cursor=${cursor}`)).json();
    next.keys.forEach((key) => found.add(key));
    cursor = next.cursor;
  }
  assert.equal(found.size, 200);
}

async function keysAndValuesStayText() {
  const writes = { set: [], hset: [HTML], rpush: [], sadd: [], zadd: [1.5], xadd: ["*", HTML] };
  for (const [command, rest] of Object.entries(writes)) {
    await redis.call(command, HTML + command, ...rest, command + HTML);
    await lookUp(HTML + command);
    await shows(card("Value"), command + HTML);
  }
  await redis.set(Buffer.from("<\xff\x00&#", "latin1"), Buffer.alloc(100_000, 0xfe));
  await visit(page, "key?prefix=<");
  await shows(page.locator(".keys"), HTML);
  await page.getByRole("link", { name: "<\\xff\\x00&#" }).click();
  await shows(card("Value"), "\\xfe\\xfeThe beginning of 97.7 KiB");
  await assert.rejects(page.evaluate("document.body.innerHTML = '<b>'"), /TrustedHTML/);
}

async function changes() {
  await visit(page, "changes");
  await sql(`INSERT INTO notes VALUES ($$${HTML}$$, '')`);
  await redis.call("FOREBAY.SYNC");
  await redis.get(`note:${HTML}`);
  await sql(`UPDATE notes SET body = 'new' WHERE id = $$${HTML}$$`);
  await sql("UPDATE products SET stock = 99 WHERE id IN (1, 2, 777)");
  await sql("TRUNCATE reviews");
  await shows(row("Commits", "public.products"), "3 keys");
  await shows(cell(row("Commits", "public.products"), "Invalidated"), /^2$/);
  await shows(cell(row("Commits", "public.products"), "Delay"), /\d .?s/);
  await shows(row("Commits", "public.notes").first(), HTML);
  await shows(row("Commits", "public.reviews"), "all of reviews");
  await visit(page, "groups");
  await shows(cell(row("Groups", "product").first(), "Invalidated"), /^2$/);
  await visit(page, "overview");
  await shows(card("Freshness").locator(".readings"), /\d .?s/);
}

async function trouble() {
  await visit(page, "trouble");
  await Promise.all(Array.from({ length: 2000 }, () => redis.get(`${HTML}set`)));
  await shows(row("Hot keys", "").first(), HTML);
  await redis.set(`note:${HTML}`, "This text is too long for its column.");
  await redis.config("SET", "slowlog-log-slower-than", 0);
  await redis.echo(HTML);
  await sql("ALTER TABLE users RENAME plan TO tier");
  await assert.rejects(redis.hgetall("users:7"), /ORIGINERR/);
  await sql("SELECT pg_terminate_backend(active_pid) FROM pg_replication_slots");
  await shows(row("Errors", "feed wal"), /\w/);
  await shows(row("Large keys", "").first(), "<\\xff");
  await shows(row("Slow log", "echo"), HTML);
  await shows(row("Errors", "group users"), 'column "plan" does not exist');
  await shows(row("Dead letters", HTML), "violates check constraint");
  await shows(health, "The loads of the group users fail");
  await shows(health, "dead letters");
}

async function keyboardThemesAndPhone() {
  const phone = await open(nodes[1].url, { ...PHONE, colorScheme: "dark" });
  for (const [index, view] of VIEWS.entries()) {
    await page.keyboard.press(String(index + 1));
    await page.locator("h1", { hasText: view }).waitFor({ state: "attached" });
    await visit(phone, `${view}?key=${encodeURIComponent(`${HTML}hset`)}`);
    assert.equal(await phone.evaluate("document.documentElement.scrollWidth"), PHONE.viewport.width, view);
    assert.deepEqual(await accessibilityErrors(index % 2 ? page : phone), [], view);
  }
  const background = (of) => of.evaluate("getComputedStyle(document.body).backgroundColor");
  assert.notEqual(await background(page), await background(phone));
  await page.getByRole("button", { name: "Dark" }).press("Enter");
  assert.equal(await background(page), await background(phone));
  await phone.close();

  await page.keyboard.press("/");
  await page.locator("input:focus").waitFor();
  await page.keyboard.type("product:3");
  await page.locator("footer", { hasNotText: await page.locator("footer").textContent() }).waitFor();
  assert.equal(await page.locator("input:focus").inputValue(), "product:3", "a refresh keeps the focus and the text");
}

async function solvedProblemsDisappear() {
  await sql("ALTER TABLE users RENAME tier TO plan");
  await redis.hgetall("users:7");
  for (const { pid } of nodes) {
    const args = readFileSync(`/proc/${pid}/cmdline`, "utf8").split("\0");
    const file = `${args[args.indexOf("--data-dir") + 1]}/dead-letters.jsonl`;
    if (existsSync(file)) truncateSync(file);
  }
  await shows(health, "All is well");
}

async function leftoverCacheAside() {
  // The warning ends with the owner of the key, which the last step kills.
  const direct = connect(nodes[2]);
  const id = await direct.cluster("MYID");
  direct.disconnect();
  let number = 100;
  while (!(await redis.call("FOREBAY.EXPLAIN", `product:${number}`)).includes(id)) number++;
  await redis.set(`product:${number}`, "old");
  await visit(page, "groups?group=product");
  await shows(health, "Clients have written keys of the group product");
  await shows(card("How product is loaded"), "Writes that hid a row1");
}

async function clusterWithAKilledNode() {
  await visit(page, "cluster");
  for (const zone of "abc") await shows(card(`Zone eu-west-1${zone}`), /up.*Raft.*Slots5,\d{3}/);
  assert.equal(await page.getByText("Raft leader").count(), 1);
  assert.equal(await page.locator(".ring .owner").count(), 3);
  const atVictim = await open(nodes[2].url);
  await atVictim.locator(".savings").waitFor();
  process.kill(nodes[2].pid, "SIGKILL");
  await shows(health, /Node \d is down. Start it again/);
  await shows(card("Zone eu-west-1c"), "downSlots0");
  await shows(card("Ring"), "slots on 2 nodes");
  await shows(atVictim.getByRole("status"), "does not answer. The data below is outdated");
  await visit(page, "groups");
  await shows(page.locator("main"), "This view lacks the data of node");
}

const STEPS = [
  password,
  overview,
  groups,
  viewsAgreeAfterAStampede,
  key,
  browsing,
  keysAndValuesStayText,
  changes,
  trouble,
  keyboardThemesAndPhone,
  solvedProblemsDisappear,
  leftoverCacheAside,
  clusterWithAKilledNode,
];
await runSteps(STEPS, page, redis, async () => {
  assert.equal(await page.locator("body :is(script, img[onerror])").count(), 0);
  assert.ok(requests.every((request) => request.method() === "GET" && request.url().startsWith(frontend.url)));
});
