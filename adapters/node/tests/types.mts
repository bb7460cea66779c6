// Checks the installed package's types, as an ES module sees them.

import { counters, driver, uncached } from "forebay";
import pg from "pg";

const { Client, Pool } = driver("redis://localhost");

export const pools: pg.Pool[] = [new pg.Pool({ Client }), new Pool({ max: 1 })];
export const result: pg.QueryResult<{ id: number }> = await uncached(() =>
  new Client().query<{ id: number }>("SELECT 1 AS id"),
);
export const hits: number = counters().hits;
