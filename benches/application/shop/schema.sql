-- The tables of the product page, with a primary key and an index for each foreign key.
CREATE TABLE brands (id bigserial PRIMARY KEY, name text NOT NULL);
CREATE TABLE products (id bigserial PRIMARY KEY, brand_id bigint NOT NULL REFERENCES brands, name text NOT NULL, price numeric(8, 2) NOT NULL);
CREATE TABLE reviews (id bigserial PRIMARY KEY, product_id bigint NOT NULL REFERENCES products, stars int NOT NULL, body text NOT NULL);
CREATE TABLE orders (id bigserial PRIMARY KEY, product_id bigint NOT NULL REFERENCES products, quantity int NOT NULL);
CREATE INDEX ON products (brand_id);
CREATE INDEX ON reviews (product_id);
CREATE INDEX ON orders (product_id);
