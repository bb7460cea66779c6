-- Review n belongs to product n, and so does every 5,000th review after it.
INSERT INTO brands (name) SELECT 'Brand ' || n FROM generate_series(1, 500) n;
INSERT INTO products (brand_id, name, price) SELECT n % 500 + 1, 'Product ' || n, n % 200 + 0.99 FROM generate_series(1, 5000) n;
INSERT INTO reviews (product_id, stars, body)
SELECT n % 5000 + 1, n % 5 + 1, 'It does what it should, and it came on time. ' || md5(n::text) FROM generate_series(0, 49999) n;
