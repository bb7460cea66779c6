import { deserialize, serialize } from "node:v8";
import { db, inTransaction } from "../database.mjs";
import { AFFORDABLE, CART, PRODUCT } from "../queries.mjs";
import { cache } from "./cache.mjs";

const productRows = cached("product", PRODUCT);
export const cart = cached("cart", CART);
export const affordable = cached("affordable", AFFORDABLE);

/** @param {number} id @param {import("pg").PoolClient} [transaction] */
export async function getProduct(id, transaction) {
  return (await productRows([id], transaction))[0];
}

/** @param {number} id @param {string} price */
export async function setPrice(id, price) {
  await db.query("UPDATE products SET price = $2 WHERE id = $1", [id, price]);
  await forget([id]);
}

/** @param {number} id @param {number} quantity */
export async function buy(id, quantity) {
  await inTransaction(async (transaction) => {
    await transaction.query("UPDATE products SET stock = stock - $2 WHERE id = $1", [id, quantity]);
    const product = await getProduct(id, transaction);
    if (!product || product.stock < 0) throw new RangeError("not in stock");
  });
  await forget([id]);
}

/** @param {number} id @param {string} name */
export async function renameBrand(id, name) {
  await db.query("UPDATE brands SET name = $2 WHERE id = $1", [id, name]);
  const { rows } = await db.query("SELECT id FROM products WHERE brand_id = $1", [id]);
  await forget(rows.map((row) => row.id));
}

/** @param {number[]} ids */
async function forget(ids) {
  await cache.del("cart", "affordable", ...ids.map((id) => `product:${id}`)).catch(warn);
}

/** @param {string} name @param {string} sql */
function cached(name, sql) {
  return async (/** @type {unknown[]} */ values, /** @type {import("pg").PoolClient | null} */ transaction = null) => {
    // A write cannot name the lists that it affects, so the lists of a query share one hash.
    const [key, field] = [name === "product" ? `product:${values[0]}` : name, JSON.stringify(values)];
    const reply = !transaction && (await cache.hgetBuffer(key, field).catch(warn));
    if (reply) return deserialize(reply);
    const { rows } = await (transaction ?? db).query(sql, values);
    if (!transaction) await cache.multi().hset(key, field, serialize(rows)).expire(key, 300).exec().catch(warn);
    return rows;
  };
}

/** @param {Error} error */
function warn(error) {
  console.warn(`cache: ${error}`);
}
