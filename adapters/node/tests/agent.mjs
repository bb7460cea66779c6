// Runs the requests of adapters/cases: one JSON object a line, on stdin and stdout.

import { createInterface } from "node:readline";
import { pipeline } from "node:stream/promises";
import { inspect } from "node:util";
import { counters, driver, uncached } from "forebay";
import pg from "pg";
import copyStreams from "pg-copy-streams";

const cacheUrl = new URL(process.env.FOREBAY_URL);
if (process.env.FOREBAY_SHADOW === "1") cacheUrl.searchParams.set("shadow", "1");
const { Client } = driver(cacheUrl.href);
const clients = new Map();

async function clientFor({ connection, plain = false, url = process.env.DATABASE_URL }) {
  const key = `${plain} ${connection}`;
  if (!clients.has(key)) {
    const client = new (plain ? pg.Client : Client)(url);
    client.on("error", (error) => console.error(error.message));
    await client.connect();
    clients.set(key, client);
  }
  return clients.get(key);
}

const show = (value) =>
  inspect(value, { depth: null, maxArrayLength: null, maxStringLength: null });

const operations = {
  async query(request) {
    const client = await clientFor(request);
    const run = () =>
      client.query({ text: request.sql, values: request.parameters, rowMode: "array" });
    const results = await (request.uncached ? uncached(run) : run());
    const { fields, rows, rowCount } = [results].flat().at(-1);
    return { columns: fields, rows: rows.map((row) => row.map(show)), count: rowCount };
  },
  async copy(request) {
    const client = await clientFor(request);
    await pipeline([Buffer.from(request.data)], client.query(copyStreams.from(request.sql)));
    return {};
  },
  counters: async () => counters(),
};

for await (const line of createInterface({ input: process.stdin })) {
  const request = JSON.parse(line);
  const answer = await operations[request.op](request).catch(({ message }) => ({ error: message }));
  console.log(JSON.stringify(answer));
}
await Promise.all(Array.from(clients.values(), (client) => client.end()));
