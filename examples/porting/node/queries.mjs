// The port does not change this file.
export const PRODUCT = "SELECT name, price, stock, brand FROM product_pages WHERE id = $1";
export const CART = "SELECT id, price, stock > 0 AS available, tags, created FROM products WHERE id = ANY($1) ORDER BY id";
export const AFFORDABLE = `SELECT id, name, price FROM products
WHERE brand_id = $1 AND ($2::numeric IS NULL OR price <= $2) ORDER BY price, id LIMIT 10`;
