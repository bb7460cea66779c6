import { db, inTransaction } from "../database.mjs";
import { AFFORDABLE, CART, PRODUCT } from "../queries.mjs";

/** @param {number} id @param {import("pg").PoolClient} [transaction] */
export async function getProduct(id, transaction) {
  return (await (transaction ?? db).query(PRODUCT, [id])).rows[0];
}

export const cart = async (/** @type {unknown[]} */ values) => (await db.query(CART, values)).rows;
export const affordable = async (/** @type {unknown[]} */ values) => (await db.query(AFFORDABLE, values)).rows;

/** @param {number} id @param {string} price */
export async function setPrice(id, price) {
  await db.query("UPDATE products SET price = $2 WHERE id = $1", [id, price]);
}

/** @param {number} id @param {number} quantity */
export async function buy(id, quantity) {
  await inTransaction(async (transaction) => {
    await transaction.query("UPDATE products SET stock = stock - $2 WHERE id = $1", [id, quantity]);
    const product = await getProduct(id, transaction);
    if (!product || product.stock < 0) throw new RangeError("not in stock");
  });
}

/** @param {number} id @param {string} name */
export async function renameBrand(id, name) {
  await db.query("UPDATE brands SET name = $2 WHERE id = $1", [id, name]);
}
