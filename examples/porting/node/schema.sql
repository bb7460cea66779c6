CREATE TABLE brands (id serial PRIMARY KEY, name text NOT NULL);
CREATE TABLE products (
    id       serial PRIMARY KEY,
    brand_id int NOT NULL REFERENCES brands,
    name     text NOT NULL,
    price    numeric(20, 2) NOT NULL,
    stock    int NOT NULL,
    tags     text[],
    created  timestamptz NOT NULL DEFAULT now()
);
CREATE INDEX ON products (brand_id);

CREATE VIEW product_pages AS
SELECT p.id, p.name, p.price, p.stock, b.name AS brand FROM products p JOIN brands b ON b.id = p.brand_id;
