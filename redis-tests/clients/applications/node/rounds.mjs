// Workers that repeat a round until the test ends, and the errors that they tolerate.
//
// Each application is started with `HOST PORT DIRECTORY`. NODE_CLIENTS is the folder in which
// scripts/setup has installed the libraries.

import assert from "node:assert/strict";
import { appendFileSync, existsSync, readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { setTimeout as sleep } from "node:timers/promises";

const [host, port, directory] = process.argv.slice(2);
// When all nodes restart, they load their files and forget their scripts, as Redis does.
const FAULT_REPLY = process.env.POWER_FAILURES
  ? /^(UNSURE|CLUSTERDOWN|TRYAGAIN|NOREPLICAS|LOADING|NOSCRIPT)\b/
  : /^(UNSURE|CLUSTERDOWN|TRYAGAIN|NOREPLICAS)\b/;
const LOST_CONNECTION = /ECONNRESET|ECONNREFUSED|EPIPE|Connection is closed|connection close|max retries per request/;

// A fault can affect requests this long before and after the application notices it.
const FAULT_REACH_MS = 10_000;

const faultTimes = [];

export const address = { host, port: Number(port) };
export const require = createRequire(`${process.env.NODE_CLIENTS}/package.json`);

export function version(library) {
  return JSON.parse(readFileSync(`${process.env.NODE_CLIENTS}/node_modules/${library}/package.json`)).version;
}

/** Runs `workers` loops at once. Each calls `round` with unique names until the test ends. */
export async function repeat(workers, round) {
  // When all nodes restart, a round counts only if each loop has finished one. Otherwise the next
  // restart could come before a job has recovered from the last.
  const [needed, finished] = [process.env.POWER_FAILURES ? workers : 1, new Set()];
  const loop = async (_, worker) => {
    for (let number = 1; !existsSync(`${directory}/stop`); number++) {
      await round(`${worker}-${number}`);
      if (finished.add(worker).size < needed) continue;
      finished.clear();
      appendFileSync(`${directory}/rounds`, ".");
    }
  };
  await Promise.all(Array.from({ length: workers }, loop));
}

/** Throws the error again unless a fault explains it. */
export function tolerate(error) {
  // If the server refuses a command of a transaction, ioredis attaches that error to EXECABORT.
  const { message, code } = error.previousErrors?.[0] ?? error;
  if (!FAULT_REPLY.test(message) && !LOST_CONNECTION.test(`${code} ${message}`)) throw error;
  faultTimes.push(Date.now());
}

/** Repeats a step that fails because of a fault. */
export async function untilItSucceeds(step) {
  for (;;) {
    try {
      return await step();
    } catch (error) {
      tolerate(error);
      await sleep(50);
    }
  }
}

/** Returns false if the condition does not hold in time. */
export async function eventually(milliseconds, holds) {
  const deadline = Date.now() + milliseconds;
  while (!holds() && Date.now() < deadline) await sleep(2);
  return holds();
}

/** Opens a connection of ioredis, and records each loss of it as a fault. */
export function connect() {
  const { Redis } = require("ioredis");
  return new Redis(address).on("error", tolerate).on("close", () => faultTimes.push(Date.now()));
}

/** Fails unless there was a fault at about that time. */
export function requireFaultNear(time, problem) {
  const isNear = (fault) => Math.abs(fault - time) < FAULT_REACH_MS;
  assert(faultTimes.some(isNear), `${problem}, without a fault`);
}

export function increment(counts, key) {
  counts.set(key, (counts.get(key) ?? 0) + 1);
}

/** Prints the result and exits, without waiting for the libraries to close their connections. */
export function finish(result) {
  process.stdout.write(`${result}\n`, () => process.exit(0));
}
