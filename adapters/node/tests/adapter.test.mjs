// What is particular to node-postgres and its libraries. adapters/cases checks the shared rules.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { createServer } from "node:net";
import { pipeline } from "node:stream/promises";
import { after, before, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { counters, driver, uncached } from "forebay";
import pg from "pg";
import copyStreams from "pg-copy-streams";
import Cursor from "pg-cursor";
import { openLibraries } from "./libraries.mjs";

const { DATABASE_URL, FOREBAY_URL } = process.env;
const cached = driver(FOREBAY_URL);
const plain = new pg.Client(DATABASE_URL);
const client = new cached.Client(DATABASE_URL);
const libraries = await openLibraries(cached, DATABASE_URL);

const NAME = "SELECT name FROM node_users WHERE id = $1";
const RENAME = "UPDATE node_users SET name = $1 WHERE id = 1";
const VALUES = "SELECT * FROM node_values WHERE id = ANY($1) AND at < $2 ORDER BY id";
const PARAMETERS = [[1, 2], new Date("2030-01-01T00:00:00Z")];

const readName = async (from = client, id = 1) => (await from.query(NAME, [id])).rows[0]?.name;

/** Repeats all reads until each of them hits, and returns their results. */
async function untilHits(...reads) {
  for (const deadline = Date.now() + 60_000; Date.now() < deadline; await sleep(50)) {
    const results = [];
    for (const read of reads) {
      const { hits } = counters();
      const result = await read();
      if (counters().hits > hits) results.push(result);
    }
    if (results.length === reads.length) return results;
  }
  assert.fail("a read never hit");
}

async function assertNoHit(block) {
  const { hits } = counters();
  await block();
  assert.equal(counters().hits, hits);
}

before(async () => {
  await Promise.all([plain.connect(), client.connect()]);
  await client.query(`
    DROP TABLE IF EXISTS node_users, node_values;
    CREATE TABLE node_users (id int PRIMARY KEY, name text);
    INSERT INTO node_users VALUES (1, 'Ada');
    CREATE TABLE node_values (id int PRIMARY KEY, at timestamptz, big int8, price numeric(6, 2),
      yes bool, data bytea, doc jsonb, tags text[], span interval, code varchar(5));
    INSERT INTO node_values VALUES
      (1, '2020-02-03 04:05:06.789+01', 9007199254740993, 1.50, true, '\\x00ff', '{"a": [1]}',
        '{x,"y z"}', '1 day 2 hours', 'é'),
      (2, '2021-01-01Z', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL)`);
  const reads = Object.values(libraries).map(({ read }) => read);
  await untilHits(readName, () => client.query(VALUES, PARAMETERS), ...reads);
});

after(async () => {
  await Promise.all(Object.values(libraries).map(({ close }) => close()));
  await Promise.all([plain.end(), client.end()]);
});

for (const [name, { read, write }] of Object.entries(libraries)) {
  test(`${name} reads from the cache and sees its own write`, async () => {
    await untilHits(read);
    await write(name);
    assert.equal(await read(), name);
    assert.deepEqual(await untilHits(read), [name]);
  });
}

test("a hit equals the driver's result, with each option of a query", async () => {
  const types = { getTypeParser: (oid) => (text) => `${oid}:${text}` };
  const visible = ({ command, rowCount, oid, fields, rows, constructor }) => {
    return { command, rowCount, oid, fields, rows, constructor };
  };
  for (const options of [{}, { rowMode: "array" }, { types }, { name: "values" }]) {
    const query = { text: VALUES, values: PARAMETERS, ...options };
    const [result] = await untilHits(() => client.query(query));
    assert.deepEqual(visible(result), visible(await plain.query(query)));
  }
});

test("a hit reaches a callback", async () => {
  const [result] = await untilHits(() => promisify(client.query).call(client, NAME, [1]));
  assert.equal(result.rows[0].name, await readName(plain));
});

test("a type parser's error fails only its query", async () => {
  await untilHits(readName);
  const types = { getTypeParser: () => () => assert.fail("unparsable") };
  await assert.rejects(client.query({ text: NAME, values: [1], types }), /unparsable/);
  await untilHits(readName);
});

test("a name stands for its first text", async () => {
  await untilHits(readName);
  await client.query({ name: "name", text: NAME, values: [1] });
  await untilHits(() => client.query({ name: "name", values: [1] }));
  await assert.rejects(client.query({ name: "name", text: VALUES }), /must be unique/);
  await untilHits(readName);
});

test("queued queries run in order and see earlier writes", async () => {
  const [before] = await untilHits(readName);
  const results = await Promise.all([
    readName(),
    client.query("BEGIN").then(() => "begun"),
    client.query(RENAME, ["uncommitted"]).then(() => "renamed"),
    readName(),
    client.query("ROLLBACK").then(() => "undone"),
    readName(),
    client.query(RENAME, ["queued"]).then(() => "renamed"),
    readName(),
  ]);
  const expected = [
    before,
    "begun",
    "renamed",
    "uncommitted",
    "undone",
    before,
    "renamed",
    "queued",
  ];
  assert.deepEqual(results, expected);
});

test("a write that was committed before an error is visible", async () => {
  const other = libraries.pg;
  await untilHits(other.read);
  const text = "BEGIN; UPDATE node_users SET name = 'partial'; COMMIT; SELECT 1 / 0";
  await assert.rejects(client.query(text), { code: "22012" });
  assert.equal(await other.read(), "partial");
});

test("a query's timeout applies", async () => {
  const query = { text: "SELECT pg_advisory_xact_lock(-1)", query_timeout: 10 };
  await plain.query("SELECT pg_advisory_lock(-1)");
  await assert.rejects(client.query(query), /timeout/);
  await plain.query("SELECT pg_advisory_unlock(-1)");
  await untilHits(readName);
});

test("a write gets Postgres' reason for closing its connection", async () => {
  const doomed = new cached.Client(DATABASE_URL).on("error", () => {});
  await doomed.connect();
  await assert.rejects(doomed.query("SELECT pg_terminate_backend(pg_backend_pid())"), {
    code: "57P01",
  });
  await doomed.end();
});

test("end fails a read that waits for the cache, as it fails any active query", async () => {
  const ending = new cached.Client(DATABASE_URL);
  await ending.connect();
  await Promise.all([assert.rejects(readName(ending), /Connection terminated/), ending.end()]);
});

test("a cursor reads from Postgres", async () => {
  const [name] = await untilHits(readName);
  await assertNoHit(async () => {
    const cursor = client.query(new Cursor(NAME, [1]));
    assert.deepEqual(await cursor.read(10), [{ name }]);
    await cursor.close();
  });
  await untilHits(readName);
});

test("a COPY stream finishes after its rows are visible", async () => {
  await untilHits(() => readName(client, 2));
  await pipeline(["2\tGrace\n"], client.query(copyStreams.from("COPY node_users FROM STDIN")));
  assert.equal(await readName(client, 2), "Grace");
});

test("pipeline mode reads from Postgres, and its writes are visible", async (t) => {
  const pipelined = new cached.Client({ connectionString: DATABASE_URL, pipeline: true });
  await pipelined.connect();
  t.after(() => pipelined.end());
  await untilHits(readName);
  await assertNoHit(async () => {
    const [, name] = await Promise.all([pipelined.query(RENAME, ["piped"]), readName(pipelined)]);
    assert.equal(name, "piped");
  });
  assert.equal(await readName(), "piped");
});

test("uncached holds for a query that waits for a full pool, and for no other", async (t) => {
  const pool = new pg.Pool({ connectionString: DATABASE_URL, Client: cached.Client, max: 1 });
  t.after(() => pool.end());
  await untilHits(() => readName(pool));
  const held = await pool.connect();
  await assertNoHit(async () => {
    const waiting = uncached(() => readName(pool));
    held.release();
    await waiting;
  });
  await untilHits(() => Promise.all([uncached(() => readName(pool)), readName(pool)]));
});

test("uncached holds for a query builder that is returned without await", async () => {
  await untilHits(libraries.Knex.read);
  await assertNoHit(() => uncached(libraries.Knex.builder));
});

test("forebay/register serves an unchanged CommonJS program, which then exits", async () => {
  const program = `
    const knex = require("knex")({ client: "pg", connection: process.env.DATABASE_URL });
    (async () => {
      while (!require("forebay").counters().hits) await knex("node_users").where({ id: 1 }).first();
      await knex.destroy();
    })()`;
  const options = { cwd: new URL(".", import.meta.url), timeout: 60_000 };
  await promisify(execFile)(process.execPath, ["-r", "forebay/register", "-e", program], options);
});

test("a cache that drops its connections fails no query", async (t) => {
  const broken = createServer((socket) => socket.resetAndDestroy()).listen(0, "127.0.0.1");
  await once(broken, "listening");
  const { Pool } = driver(`redis://127.0.0.1:${broken.address().port}`);
  const pool = new Pool({ connectionString: DATABASE_URL });
  t.after(() => Promise.all([pool.end(), broken.close()]));
  const { failures } = counters();
  await pool.query(RENAME, ["alone"]);
  assert.equal(await readName(pool), "alone");
  assert.ok(counters().failures > failures);
});

test("a wrong URL is refused at once", () => {
  assert.throws(() => driver("postgres://127.0.0.1"), /must begin with redis/);
  assert.throws(() => driver(`${FOREBAY_URL}?shadow=yes`), /must be 0 or 1/);
  assert.throws(() => driver(`${FOREBAY_URL}?shadw=1`), /not shadw/);
});
