// Prints how many jobs a second BullMQ adds and completes: `node bullmq.mjs HOST PORT JOBS CONCURRENCY QUEUE`.
//
// NODE_CLIENTS is the folder in which `redis-tests/scripts/setup bench` has installed BullMQ.

import { createRequire } from "node:module";

const { Queue, Worker } = createRequire(`${process.env.NODE_CLIENTS}/package.json`)("bullmq");

const [host, port, count, concurrency, name] = process.argv.slice(2);
const CONCURRENCY = Number(concurrency);
const connection = { host, port: Number(port) };

const queue = new Queue(name, { connection });
const worker = new Worker(name, async () => {}, { connection, concurrency: CONCURRENCY });

/**
 * Adds jobs from several producers, and waits until all of them are complete.
 * @param {number} jobs
 * @returns {Promise<void>}
 */
async function run(jobs) {
  let [unsent, unfinished] = [jobs, jobs];
  const finished = new Promise((resolve) => worker.on("completed", () => --unfinished === 0 && resolve(null)));
  const produce = async () => {
    while (unsent-- > 0) await queue.add("job", { text: "hello" }, { removeOnComplete: 100 });
  };
  await Promise.all([finished, ...Array.from({ length: CONCURRENCY }, produce)]);
}

// The first run lets Node compile BullMQ's code.
await run(Number(count));
const began = performance.now();
await run(Number(count));
console.log(Number(count) / ((performance.now() - began) / 1000));
await Promise.all([worker.close(), queue.close()]);
