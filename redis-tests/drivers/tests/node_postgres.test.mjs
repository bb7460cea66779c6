// The features of node-postgres that the scene lacks. test_node_postgres.py runs each case on fresh rows.
import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { load, url } from "../programs/node/requests.mjs";

const { Client } = load("pg");
const Cursor = load("pg-cursor");

const NAME = "SELECT name FROM items WHERE id = $1";
const RENAME = "UPDATE items SET name = $1 WHERE id = 1";
const WAIT_LIMIT_MS = 60_000;
const POLL_MS = 50;

const readName = async (client) => (await client.query(NAME, [1])).rows[0].name;

async function hits() {
  const metrics = await (await fetch(process.env.METRICS_URL)).text();
  return Number(metrics.match(/^forebay_port_hits_total\S* (\d+)/m)[1]);
}

async function awaitHit(client, expected) {
  const before = await hits();
  for (const deadline = Date.now() + WAIT_LIMIT_MS; Date.now() < deadline; await sleep(POLL_MS)) {
    assert.equal(await readName(client), expected);
    if ((await hits()) > before) return;
  }
  assert.fail("the read never hit");
}

/** A client whose read of item 1 has hit. */
async function connect(t, options = {}) {
  const client = new Client({ connectionString: url, ...options });
  await client.connect();
  t.after(() => client.end());
  await awaitHit(client, "kettle");
  return client;
}

test("queued and pipelined queries run in order and see earlier writes", async (t) => {
  for (const pipeline of [false, true]) {
    const client = await connect(t, { pipeline });
    const run = (...query) => client.query(...query).then(({ command }) => command);
    const results = await Promise.all([
      readName(client),
      run("BEGIN"),
      run(RENAME, ["undone"]),
      readName(client),
      run("ROLLBACK"),
      readName(client),
      run(RENAME, ["queued"]),
      readName(client),
      run(RENAME, ["kettle"]),
    ]);
    const expected = ["kettle", "BEGIN", "UPDATE", "undone", "ROLLBACK", "kettle", "UPDATE", "queued", "UPDATE"];
    assert.deepEqual(results, expected);
  }
});

test("a write that was committed before an error is visible", async (t) => {
  const [reader, writer] = [await connect(t), await connect(t)];
  const text = "BEGIN; UPDATE items SET name = 'partial' WHERE id = 1; COMMIT; SELECT 1 / 0";
  await assert.rejects(writer.query(text), { code: "22012" });
  await awaitHit(reader, "partial");
});

test("a transaction that begins among several statements reads its own write", async (t) => {
  const client = await connect(t);
  await client.query("SELECT 1; BEGIN; UPDATE items SET name = 'undone' WHERE id = 1");
  assert.equal(await readName(client), "undone");
  await client.query("ROLLBACK");
  await awaitHit(client, "kettle");
});

test("a cursor fetches its rows in parts", async (t) => {
  const client = await connect(t);
  const cursor = client.query(new Cursor("SELECT id FROM items WHERE id < $1 ORDER BY id", [4]));
  assert.deepEqual([await cursor.read(2), await cursor.read(2)], [[{ id: 1 }, { id: 2 }], [{ id: 3 }]]);
  await cursor.close();
  await awaitHit(client, "kettle");
});

test("a client gets the reason why Postgres closes its connection", async (t) => {
  const client = (await connect(t)).on("error", () => {});
  await assert.rejects(client.query("SELECT pg_terminate_backend(pg_backend_pid())"), { code: "57P01" });
});
