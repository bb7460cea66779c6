// The job queue BullMQ: plain jobs, delayed jobs, retries, flows and QueueEvents.
//
// No job is lost, and QueueEvents reports the end of each. A job runs again only after BullMQ has
// reported it as stalled. BullMQ fails a job that stalls twice, which the program accepts.
//
// Not the default: lockDuration and stalledInterval are 5 s instead of 30 s.

import assert from "node:assert/strict";

import * as rounds from "./rounds.mjs";

const { FlowProducer, Queue, QueueEvents, Worker } = rounds.require("bullmq");
const { address: connection, eventually, increment, tolerate, untilItSucceeds } = rounds;

const QUEUE = "parcels";
const WORKERS = 2;
const PRODUCERS = 2;
const DELAY_MS = 50;
const RECOVERY = { lockDuration: 5000, stalledInterval: 5000 };
const JOB_LIMIT_MS = 60_000;

// A worker reports these if a fault outlasts its lock, or if ioredis sends a script again.
const LOST_LOCK = /Missing lock|Lock mismatch|could not renew lock|is not in the active state/;

const [runs, stalls, expectedRuns] = [new Map(), new Map(), new Map()];
const ended = new Set();
let givenUp = 0;

async function deliver(job) {
  increment(runs, job.id);
  if (job.name === "retried" && job.attemptsMade === 0) throw new Error("the first attempt fails");
  if (job.name === "delayed") assert(Date.now() >= job.timestamp + DELAY_MS, "the job runs too early");
  if (job.name === "parent") {
    const values = await untilItSucceeds(() => job.getChildrenValues());
    assert.deepEqual(Object.values(values).sort(), job.data.children);
  }
  return job.id;
}

// Each job has an id, so a repeated call adds no second job.
async function add(name, round, options = {}) {
  const jobId = `${name}-${round}`;
  await untilItSucceeds(() => queue.add(name, {}, { jobId, ...options }));
  await awaitJob(jobId, options.attempts ?? 1);
}

async function addFlow(round) {
  const node = (name, jobId) => ({ name, queueName: QUEUE, opts: { jobId } });
  const [parent, ...children] = ["parent", "left", "right"].map((name) => `${name}-${round}`);
  const flow = { ...node("parent", parent), data: { children }, children: children.map((id) => node("child", id)) };
  // FlowProducer does not report every error of its transaction, so the program looks for the job.
  do await untilItSucceeds(() => flows.add(flow));
  while (!(await untilItSucceeds(() => queue.getJob(parent))));
  const completed = await Promise.all(children.map((id) => awaitJob(id, 1)));
  if (completed.every(Boolean)) await awaitJob(parent, 1);
}

/** Returns true if the job has completed, and false if a fault has made it fail. */
async function awaitJob(id, attempts) {
  if (!(await eventually(JOB_LIMIT_MS, () => ended.has(id)))) {
    assert.fail(`no event reports the end of ${id}, whose state is ${await queue.getJobState(id)}`);
  }
  const job = await untilItSucceeds(() => queue.getJob(id));
  if (job.failedReason?.includes("stalled more than")) {
    givenUp++;
    return false;
  }
  assert.equal(job.returnvalue, id, `${id}: ${job.failedReason}`);
  expectedRuns.set(id, attempts);
  return true;
}

const queue = new Queue(QUEUE, { connection }).on("error", tolerate);
const flows = new FlowProducer({ connection }).on("error", tolerate);
new QueueEvents(QUEUE, { connection })
  .on("error", tolerate)
  .on("stalled", ({ jobId }) => increment(stalls, jobId))
  .on("completed", ({ jobId }) => ended.add(jobId))
  .on("failed", ({ jobId }) => ended.add(jobId));
for (let worker = 0; worker < WORKERS; worker++) {
  new Worker(QUEUE, deliver, { connection, ...RECOVERY }).on("error", (error) => {
    if (!LOST_LOCK.test(error.message)) tolerate(error);
  });
}

// QueueEvents misses the events before its first read.
for (let probe = 0; !(await eventually(200, () => ended.size > 0)); probe++) {
  assert(probe * 200 < JOB_LIMIT_MS, "QueueEvents reports nothing");
  await untilItSucceeds(() => queue.add("probe", {}));
}

await rounds.repeat(PRODUCERS, (round) =>
  Promise.all([
    add("plain", round),
    add("delayed", round, { delay: DELAY_MS }),
    add("retried", round, { attempts: 2, backoff: DELAY_MS }),
    addFlow(round),
  ]),
);

let repeated = 0;
for (const [id, expected] of expectedRuns) {
  const more = runs.get(id) - expected;
  assert(more >= 0 && more <= (stalls.get(id) ?? 0), `${id} ran ${runs.get(id)} times`);
  repeated += more;
}
const counts = `${expectedRuns.size} jobs, ${repeated} extra runs, ${stalls.size} stalled, ${givenUp} stalled twice`;
rounds.finish(`BullMQ ${rounds.version("bullmq")}: ${counts}`);
