// Uses the console of a cluster that has no groups, and learns queries. Throws at the first difference.
import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";

import { accessibilityErrors, connect, frontend, nodes, open, runSteps, sql, visit } from "./shop.mjs";

const COLUMNS = Array.from({ length: 20 }, (_, number) => `price AS price_number_${number}`).join(", ");
const PRODUCT = `SELECT ${COLUMNS} FROM products WHERE id = $1`;
const STARS = "SELECT sum(stars) FROM reviews";

const redis = connect(nodes[0]);
const page = await open(frontend.url, { viewport: { width: 1280, height: 300 } });

const card = (name) => page.getByRole("region", { name, exact: true });
const shows = (locator, hasText) => locator.filter({ hasText }).first().waitFor();
const text = async () => (await page.request.get(nodes[0].url)).text();

async function beforeTheFirstQuery() {
  await shows(page.getByRole("status"), "All is well");
  await shows(page.locator(".savings"), "No cached query has been read yet");
  assert.match(await text(), /No query is cached yet/);
}

async function overview() {
  const listed = async () => (await page.request.get(`${frontend.url}api/console/queries`)).json();
  while ((await listed()).cached.filter(({ hits }) => hits > 0).length < 2) {
    await redis.call("FOREBAY.QUERY", PRODUCT, '["1"]');
    await redis.call("FOREBAY.QUERY", STARS, "[]");
    await sleep(50);
  }
  await shows(page.locator(".savings"), /Hits \(.*Database2 queries/);
  await card("Freshness").waitFor();
  assert.doesNotMatch(await text(), /ttl|no key is loaded|No query is cached/);
}

async function aQueryOpensInTheWindow() {
  await visit(page, "queries");
  await shows(card("Cached").locator('[data-heading="Hits"]'), /^≈ \d+$/);
  const label = page.getByRole("link", { name: "SELECT … FROM products WHERE id = $1" });
  await label.evaluate((link) => link.scrollIntoView());
  assert.ok((await page.evaluate("scrollY")) > 0);
  await label.click();
  await shows(card("Query"), "A change of public.products removes the results whose parameters match");
  assert.equal(await page.evaluate("scrollY"), 0);
}

async function changesLeadToTheQuery() {
  await sql("UPDATE reviews SET stars = 6 - stars");
  await visit(page, "changes");
  await card("Commits").locator("span", { hasText: "all of query" }).getByRole("link").first().click();
  await shows(card("Query"), STARS);
  await shows(card("Query"), "A change of public.reviews removes every result of the query, because");
  await shows(card("Query"), "Commits remove fewer results if the query selects the rows of public.reviews");
  assert.deepEqual(await accessibilityErrors(page), []);
}

async function aSidecarShowsItsHitsAndBypasses() {
  await visit(page, "queries");
  const ports = card("Sidecars and ports");
  const localHits = ports.locator('[data-heading="Local hits"]').filter({ hasText: /^[1-9]/ });
  while ((await localHits.count()) === 0) {
    await sql("SELECT name FROM brands WHERE id = 1");
    await sleep(50);
  }
  await shows(ports, "(sidecar)");
  await shows(ports, /\d+ × the query is not cached/);
  assert.deepEqual(await accessibilityErrors(page), []);
}

async function hiddenListsSaySo() {
  await redis.acl("SETUSER", "watcher", "on", ">secret", "+info");
  const other = await open(nodes[0].url, { httpCredentials: { username: "watcher", password: "secret" } });
  await visit(other, "trouble");
  await shows(other.getByRole("region", { name: "Errors" }), "your user may not use");
  await other.close();
}

async function twoKilledNodes() {
  await page.goto(`${nodes[0].url}#cluster`);
  for (const { pid } of nodes.slice(1)) process.kill(pid, "SIGKILL");
  for (const zone of "bc") await shows(card(`Zone eu-west-1${zone}`).locator(".badge.error"), "does not answer");
  await shows(page.getByRole("status"), "cannot reach a majority");
}

const STEPS = [
  beforeTheFirstQuery,
  overview,
  aQueryOpensInTheWindow,
  changesLeadToTheQuery,
  aSidecarShowsItsHitsAndBypasses,
  hiddenListsSaySo,
  twoKilledNodes,
];
await runSteps(STEPS, page, redis);
