// node-postgres. It prepares a statement only if the query has a name.
import { createHash } from "node:crypto";
import { pipeline } from "node:stream/promises";
import { load, mode, serve, url, values } from "./requests.mjs";

const client = new (load("pg").Client)(url);
await client.connect();

async function query(text, ...parameters) {
  const name = mode === "prepared" ? createHash("sha1").update(text).digest("hex") : undefined;
  const { command, rowCount, fields, rows } = await client.query({ name, text, values: values(parameters) });
  return { command, rowCount, fields, rows };
}

await serve({
  query,
  execute: query,
  begin: () => query("BEGIN"),
  commit: () => query("COMMIT"),
  rollback: () => query("ROLLBACK"),
  "copy-in": (sql, ...row) => pipeline([row.join("\t")], client.query(load("pg-copy-streams").from(sql))),
});
