import { createHash } from "node:crypto";
import pg from "pg";
import { cache, db } from "../connections.mjs";

// Returns a function that reads the query's rows.
/** @param {string} name @param {string} sql @param {unknown[]} constants */
export function cached(name, sql, ...constants) {
  // Changed SQL matches no old group.
  const group = `${name}_${createHash("sha256").update(sql).digest("hex").slice(0, 8)}`;
  if (process.env.PRINT_QUERIES) console.log(`-- name: ${group}\n${sql};`); // Input for `groups suggest --sql`.
  /** @type {pg.FieldDef[]} Learned from the query's first run, on Postgres. */
  let fields;

  /** @param {string | null} text @param {number} column */
  function decode(text, column) {
    return [fields[column].name, text === null ? null : pg.types.getTypeParser(fields[column].dataTypeID)(text)];
  }

  return async (/** @type {unknown[]} */ values, /** @type {pg.PoolClient | null} */ transaction = null) => {
    try {
      const reply = fields && !transaction && (await cache.get(`${group}:${JSON.stringify([...values, ...constants])}`));
      if (reply) return JSON.parse(reply).map((/** @type {string[]} */ row) => Object.fromEntries(row.map(decode)));
    } catch (error) {
      console.warn(`${group}: ${error}`);
    }
    const result = await (transaction ?? db).query(sql, values);
    fields = result.fields;
    return result.rows;
  };
}
