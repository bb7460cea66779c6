// The same tests run before and after the port. SHOP_CACHE is redis, forebay or down.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { after, beforeEach, mock, test } from "node:test";
import { setTimeout } from "node:timers/promises";
import pg from "pg";
import { db } from "./database.mjs";
import { AFFORDABLE, CART, PRODUCT } from "./queries.mjs";
import { server } from "./server.mjs";

const CACHE = process.env.SHOP_CACHE;
// Only a failure waits this long, so the limit can suit a slow and busy machine.
const TIMEOUT_MS = 120_000;
const POLL_MS = 50;

const { affordable, cart, getProduct } = await import(`./${process.env.SHOP_VERSION}/products.mjs`);
const redis = CACHE === "redis" ? (await import("./before/cache.mjs")).cache : null;
const direct = new pg.Pool({ connectionString: process.env.DIRECT_URL });
// Each query with parameters begins with a Parse message.
const parses = mock.method(pg.Connection.prototype, "parse").mock;
// Hides the log lines for errors of the cache.
mock.method(console, "warn", () => {});

await once(server.listen(0, "127.0.0.1"), "listening");
if (redis && redis.status !== "ready") await once(redis, "ready");

/** Repeats `attempt` until its assertions hold. */
async function eventually(attempt, deadline = performance.now() + TIMEOUT_MS) {
  try {
    return await attempt();
  } catch (error) {
    if (!(error instanceof assert.AssertionError) || performance.now() > deadline) throw error;
    await setTimeout(POLL_MS);
    return eventually(attempt, deadline);
  }
}

/** The number of reads that the sidecar has answered from the cache. */
async function hits() {
  if (CACHE === "redis") return 0;
  const metrics = await (await fetch(process.env.METRICS_URL)).text();
  return Number(metrics.match(/^forebay_port_hits_total (\d+)/m)[1]);
}

/** Counts the queries that reach Postgres. */
async function withQueryCount(read) {
  const count = async () => parses.callCount() - (await hits());
  const before = await count();
  return { result: await read(), queries: (await count()) - before };
}

/** Repeats a read until it runs no query. While the cache is down, reads once. */
function fromCache(read) {
  return eventually(async () => {
    const { result, queries } = await withQueryCount(read);
    assert.ok(queries === 0 || CACHE === "down", "the read still queries Postgres");
    return result;
  });
}

const send = (method, path, body) => fetch(`http://127.0.0.1:${server.address().port}${path}`, { method, body });
const page = async () => (await send("GET", `/products/${kettle.id}`)).json();
let kettle;

beforeEach(async () => {
  const { rows } = await db.query(`
    WITH brand AS (INSERT INTO brands (name) VALUES ('Acme') RETURNING id)
    INSERT INTO products (brand_id, name, price, stock) SELECT id, 'Kettle', 24.90, 1 FROM brand RETURNING *`);
  kettle = rows[0];
  await fromCache(page);
});

after(async () => {
  server.close();
  redis?.disconnect();
  await Promise.all([db.end(), direct.end()]);
});

test("a read queries Postgres only without a cache", async () => {
  const { result, queries } = await fromCache(() => withQueryCount(page));
  assert.deepEqual(result, { name: "Kettle", price: "24.90", stock: 1, brand: "Acme" });
  assert.equal(queries, CACHE === "down" ? 1 : 0);
});

test("arrays and NULL give the rows of Postgres after each write", async () => {
  const reads = [
    [async ([id]) => [await getProduct(id)], PRODUCT, [kettle.id]],
    [cart, CART, [[kettle.id, kettle.id - 1, 0]]],
    [cart, CART, [[]]],
    [affordable, AFFORDABLE, [kettle.brand_id, null]],
    [affordable, AFFORDABLE, [kettle.brand_id, "20.00"]],
  ];
  await db.query("UPDATE products SET tags = $2 WHERE id = $1", [kettle.id, ['ä, "b"', "", null]]);
  for (const price of ["19.90", "20.01"]) {
    await send("PUT", `/products/${kettle.id}/price`, price);
    for (const [read, sql, values] of reads) {
      const { rows } = await direct.query(sql, values);
      assert.deepEqual(await read(values), rows);
      assert.deepEqual(await fromCache(() => read(values)), rows);
    }
  }
});

test("a cached price keeps every digit", async () => {
  await send("PUT", `/products/${kettle.id}/price`, "123456789012345678.90");
  assert.equal((await fromCache(page)).price, "123456789012345678.90");
});

test("each read sees the commit before it", async () => {
  for (let price = 1; price <= 20; price++) {
    await send("PUT", `/products/${kettle.id}/price`, `${price}`);
    assert.equal((await page()).price, `${price}.00`);
    await fromCache(page);
  }
});

test("a renamed brand shows on its products", async () => {
  await send("PUT", `/brands/${kettle.brand_id}/name`, "Apex");
  assert.equal((await page()).brand, "Apex");
});

test("a transaction sees its own write, and a rollback leaves no trace", async () => {
  for (const status of [204, 409]) {
    assert.equal((await send("POST", `/products/${kettle.id}/orders`)).status, status);
    assert.equal((await page()).stock, 0);
  }
});

test("an unknown product is not found", async () => {
  assert.equal((await send("GET", "/products/0")).status, 404);
});

test("only cache-aside misses plain SQL", async () => {
  await db.query("UPDATE products SET name = 'Teapot' WHERE id = $1", [kettle.id]);
  assert.equal((await page()).name, CACHE === "redis" ? "Kettle" : "Teapot");
});

test("a write of another program arrives", { skip: CACHE === "redis" && "cache-aside misses it" }, async () => {
  const sql = `UPDATE products SET name = 'Teapot' WHERE id = ${kettle.id}`;
  execFileSync(process.env.PSQL, ["--no-psqlrc", "--command", sql, process.env.DIRECT_URL]);
  await eventually(async () => assert.equal((await fromCache(page)).name, "Teapot"));
});
