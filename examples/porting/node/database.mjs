// The port does not change this file.
import pg from "pg";

export const db = new pg.Pool();

/**
 * @template T
 * @param {(transaction: pg.PoolClient) => Promise<T>} work
 */
export async function inTransaction(work) {
  const transaction = await db.connect();
  try {
    await transaction.query("BEGIN");
    const result = await work(transaction);
    await transaction.query("COMMIT");
    return result;
  } catch (error) {
    await transaction.query("ROLLBACK");
    throw error;
  } finally {
    transaction.release();
  }
}
