// The driver for the Node libraries. README.md in the folder above describes the requests.
import { createRequire } from "node:module";
import { createInterface } from "node:readline";

import * as ioredis from "./ioredis.mjs";
import * as nodeRedis from "./node_redis.mjs";

const require = createRequire(`${process.env.NODE_CLIENTS}/package.json`);
const name = process.argv[2];
const adapter = name === "ioredis" ? ioredis : nodeRedis;
const library = require(name);
const clients = new Map();

// An adapter returns `undefined` for a feature that its library does not have.
async function run(verb, client, ...words) {
  if (verb === "version") return require(`${name}/package.json`).version;
  if (verb !== "open") return (await clients.get(client)[verb](...words)) ?? "nil";
  const [kind, feature, ...urls] = words;
  const opened = await adapter.open(library, kind, feature, urls.map((url) => new URL(url)), name);
  clients.set(client, opened);
  return opened && "";
}

for await (const line of createInterface({ input: process.stdin })) {
  const [number, ...request] = line.split(" ");
  run(...request)
    .then((result) => (result === undefined ? "not-offered" : `ok ${result}`))
    .catch((error) => `error ${error}`)
    .then((reply) => console.log(number, reply.replace(/\s+/g, " ")));
}
process.exit();
