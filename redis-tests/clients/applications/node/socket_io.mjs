// Two socket.io servers that share a room through the Redis adapter. Each server has one client.
//
// A broadcast reaches the other server's client once, and fetchSockets() finds both clients.
// Pub/sub stores nothing and ioredis sends commands again, so both promises lapse during a fault.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";

import * as rounds from "./rounds.mjs";

const { createAdapter } = rounds.require("@socket.io/redis-adapter");
const { Server } = rounds.require("socket.io");
const { io } = rounds.require("socket.io-client");

const ROOM = "news";
const RESEND_MS = 1000;
const ROUND_LIMIT_MS = 60_000;

const [sentAt, arrivals] = [new Map(), new Map()];
const incompleteFetches = [];

async function startServer(index) {
  const http = createServer().listen(0, "127.0.0.1");
  await once(http, "listening");
  const subscriber = rounds.connect();
  const server = new Server(http, { adapter: createAdapter(rounds.connect(), subscriber) });
  server.on("connection", (socket) => socket.join(ROOM));
  const client = io(`http://127.0.0.1:${http.address().port}`);
  client.on("message", (sender, id) => sender !== index && rounds.increment(arrivals, id));
  // The reply to PING follows the replies to the adapter's subscriptions.
  await Promise.all([once(client, "connect"), subscriber.ping()]);
  return server;
}

async function broadcast(server, index, round) {
  for (let attempt = 0; attempt * RESEND_MS < ROUND_LIMIT_MS; attempt++) {
    const id = `${round}-${index}-${attempt}`;
    sentAt.set(id, Date.now());
    server.to(ROOM).emit("message", index, id);
    if (await rounds.eventually(RESEND_MS, () => arrivals.has(id))) return;
  }
  assert.fail(`no broadcast of server ${index} arrives`);
}

async function fetchSockets(server) {
  const start = Date.now();
  try {
    if ((await server.in(ROOM).fetchSockets()).length === servers.length) return;
  } catch (error) {
    if (!error.message.includes("timeout reached")) rounds.tolerate(error);
  }
  incompleteFetches.push(start);
}

// The adapter does not handle the errors of PUBLISH.
process.on("unhandledRejection", rounds.tolerate);

const servers = await Promise.all([0, 1].map(startServer));
await rounds.repeat(1, async (round) => {
  for (const [index, server] of servers.entries()) {
    await broadcast(server, index, round);
    await fetchSockets(server);
  }
});

for (const [id, time] of sentAt) {
  if (arrivals.get(id) !== 1) rounds.requireFaultNear(time, `${id} arrived ${arrivals.get(id) ?? 0} times`);
}
for (const time of incompleteFetches) rounds.requireFaultNear(time, "fetchSockets() missed a client");
const repeated = [...arrivals.values()].filter((count) => count > 1).length;
rounds.finish(
  `socket.io ${rounds.version("socket.io")}, Redis adapter ${rounds.version("@socket.io/redis-adapter")}: ` +
    `${sentAt.size} broadcasts, ${sentAt.size - arrivals.size} lost, ${repeated} repeated, ` +
    `${incompleteFetches.length} incomplete fetches`,
);
