// The same tests run before and after the port. SHOP_CACHE is redis, forebay, off or down.
import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { after, beforeEach, mock, test } from "node:test";
import { cached } from "./after/cached.mjs";
import { cache, db } from "./connections.mjs";
import { AFFORDABLE, CART, PRODUCT } from "./queries.mjs";
import { server } from "./server.mjs";

const CACHE = process.env.SHOP_CACHE;
const { affordable, cart, getProduct } = await import(`./${process.env.SHOP_VERSION}/products.mjs`);
const warnings = mock.method(console, "warn", () => {}).mock;

await once(server.listen(0, "127.0.0.1"), "listening");
if (CACHE !== "down" && cache.status !== "ready") await once(cache, "ready");

const send = (method, path, body) => fetch(`http://127.0.0.1:${server.address().port}${path}`, { method, body });
const page = async () => (await send("GET", `/products/${kettle.id}`)).json();
let kettle;

beforeEach(async () => {
  const { rows } = await db.query(`
    WITH brand AS (INSERT INTO brands (name) VALUES ('Acme') RETURNING id)
    INSERT INTO products (brand_id, name, price, stock) SELECT id, 'Kettle', 24.90, 1 FROM brand RETURNING *`);
  kettle = rows[0];
  await page();
});

after(async () => {
  server.close();
  cache.disconnect();
  await db.end();
});

test("a read queries Postgres only without a cache", async (context) => {
  const query = context.mock.method(db, "query");
  assert.deepEqual(await page(), { name: "Kettle", price: "24.90", stock: 1, brand: "Acme" });
  assert.equal(query.mock.callCount(), ["redis", "forebay"].includes(CACHE) ? 0 : 1);
});

test("arrays and NULL give the rows of Postgres, from the cache if there is one", async (context) => {
  const queries = context.mock.method(db, "query").mock;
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
      const { rows } = await db.query(sql, values);
      assert.deepEqual(await read(values), rows);
      queries.resetCalls();
      assert.deepEqual(await read(values), rows);
      assert.equal(queries.callCount(), ["redis", "forebay"].includes(CACHE) ? 0 : 1);
    }
  }
});

test("a cached price keeps every digit", async () => {
  await send("PUT", `/products/${kettle.id}/price`, "123456789012345678.90");
  await page();
  assert.equal((await page()).price, "123456789012345678.90");
});

test("each read sees the commit before it", async () => {
  for (let price = 1; price <= 20; price++) {
    await send("PUT", `/products/${kettle.id}/price`, `${price}`);
    assert.equal((await page()).price, `${price}.00`);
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

test("only errors of the cache are logged", async () => {
  warnings.resetCalls();
  await page();
  assert.equal(warnings.callCount() > 0, CACHE === "down");
});

test("changed SQL does not read the old group", async () => {
  const read = cached("product", "SELECT brand, price, stock, name FROM product_pages WHERE id = $1");
  assert.deepEqual(await read([kettle.id]), await read([kettle.id]));
});

test("the key has the parameters and then the constants", async (context) => {
  const get = context.mock.method(cache, "get").mock;
  const read = cached("limited", AFFORDABLE, 10);
  await read([1, null]);
  await read([1, null]);
  assert.match(get.calls[0].arguments[0], /:\[1,null,10\]$/);
});

test("the groups have the application's SQL", () => {
  const groups = readFileSync("after/forebay.toml", "utf8");
  const loads = [...groups.matchAll(/^load *= ('{3}|"{3}|'|")(.*?)\1$/gms)].map((match) => match[2].trim());
  assert.deepEqual(loads, [PRODUCT, CART, AFFORDABLE]);
});

test("the helper has at most 30 lines", () => {
  assert.ok(readFileSync("after/cached.mjs", "utf8").trimEnd().split("\n").length <= 30);
});
