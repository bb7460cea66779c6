// postgres.js. It describes a statement before it binds the parameters.
import { pipeline } from "node:stream/promises";
import { load, mode, serve, url, values } from "./requests.mjs";

const prepare = mode === "prepared";
const sql = load("postgres").default(url, { max: 1, prepare });

async function query(text, ...parameters) {
  const result = await sql.unsafe(text, values(parameters), { prepare });
  const columns = result.columns?.map(({ name, type, table, number }) => [name, type, table, number]);
  return { command: result.command, count: result.count, columns, rows: [...result] };
}

await serve({
  query,
  execute: query,
  begin: () => query("BEGIN"),
  commit: () => query("COMMIT"),
  rollback: () => query("ROLLBACK"),
  "copy-in": async (text, ...row) => pipeline([row.join("\t")], await sql.unsafe(text).writable()),
});
