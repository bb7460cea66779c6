import { db, inTransaction } from "../connections.mjs";
import { AFFORDABLE, CART, PRODUCT } from "../queries.mjs";
import { cached } from "./cached.mjs";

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
