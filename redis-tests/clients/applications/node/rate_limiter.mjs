// rate-limiter-flexible: in each round, two connections send more requests than a new key allows.
//
// The limiter never admits more than its limit. It admits fewer only during a fault, because a
// request that fails or is sent again can use up points.

import assert from "node:assert/strict";

import * as rounds from "./rounds.mjs";

const { RateLimiterRedis, RateLimiterRes } = rounds.require("rate-limiter-flexible");

const LIMIT = 10;
// Longer than any round, so that all requests of a round fall into one window.
const WINDOW_SECONDS = 600;

const limiters = [rounds.connect(), rounds.connect()].map(
  (storeClient) => new RateLimiterRedis({ storeClient, points: LIMIT, duration: WINDOW_SECONDS }),
);
const shortRounds = [];
let keys = 0;

async function isAdmitted(limiter, key) {
  try {
    await limiter.consume(key);
    return true;
  } catch (refusal) {
    if (!(refusal instanceof RateLimiterRes)) throw refusal;
    assert(refusal.msBeforeNext > 0, `${key} never expires`);
    return false;
  }
}

await rounds.repeat(2, async (key) => {
  const start = Date.now();
  const request = (_, number) => rounds.untilItSucceeds(() => isAdmitted(limiters[number % 2], key));
  const admitted = (await Promise.all(Array.from({ length: 2 * LIMIT }, request))).filter(Boolean).length;
  assert(admitted <= LIMIT, `${key}: ${admitted} requests were admitted`);
  if (admitted < LIMIT) shortRounds.push(start);
  keys++;
});

for (const time of shortRounds) rounds.requireFaultNear(time, "the limiter admitted too few requests");
const counts = `${keys} keys, none over the limit, ${shortRounds.length} under it`;
rounds.finish(`rate-limiter-flexible ${rounds.version("rate-limiter-flexible")}: ${counts}`);
