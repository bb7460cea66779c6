-- A bookshop. All four ORMs map these tables, and none of them runs a migration.
CREATE TYPE status AS ENUM ('draft', 'published', 'archived');
CREATE TABLE authors (
    id bigint PRIMARY KEY, uid uuid NOT NULL UNIQUE, name varchar(80) NOT NULL, email text UNIQUE,
    active boolean NOT NULL, born date, mentor_id bigint REFERENCES authors
);
CREATE TABLE books (
    id bigint PRIMARY KEY, author_id bigint NOT NULL REFERENCES authors, title varchar(200) NOT NULL, subtitle text,
    status status NOT NULL, price numeric(10, 2) NOT NULL, pages integer NOT NULL, published_at timestamptz,
    details jsonb NOT NULL, formats text[] NOT NULL
);
CREATE TABLE tags (id bigint PRIMARY KEY, name text NOT NULL UNIQUE);
CREATE TABLE books_tags (book_id bigint REFERENCES books, tag_id bigint REFERENCES tags, PRIMARY KEY (book_id, tag_id));
CREATE TABLE reviews (id bigint PRIMARY KEY, book_id bigint NOT NULL REFERENCES books, stars smallint NOT NULL, body text);

-- The last id is too large for a double.
INSERT INTO authors VALUES
    (1, '00000000-0000-4000-8000-00000000000a', 'Ann Lee', 'ann@example.com', true, '1970-01-31', NULL),
    (2, '00000000-0000-4000-8000-00000000000b', 'Bob O''Neil', NULL, false, '1985-06-15', 1),
    (3, '00000000-0000-4000-8000-00000000000c', 'Zoë Roy', 'zoe@example.org', true, NULL, 1),
    (9007199254740993, '00000000-0000-4000-8000-00000000000d', 'Dan Wu', 'dan@example.com', true, '1992-02-29', 3);
INSERT INTO books
SELECT n, 1 + n % 3, (ARRAY['Rust: part ', 'The "SQL" book ', '100% cache ', 'Gardens '])[1 + n % 4] || n,
    (ARRAY[NULL, '', E'two\nlines', 'back\slash', 'A guide'])[1 + n % 5],
    CASE WHEN n % 6 = 0 THEN 'draft' WHEN n % 5 = 0 THEN 'archived' ELSE 'published' END::status,
    5 + n * 7 % 13 * 2.45, 90 + n * 37,
    CASE WHEN n % 6 <> 0 THEN timestamptz '2024-10-01 23:30:00.25+00' + n * interval '480 hours' END,
    jsonb_strip_nulls(jsonb_build_object(
        'language', (ARRAY['en', 'de', 'fr', 'en'])[1 + n % 4], 'print', jsonb_build_object('edition', 1 + n % 3),
        'award', CASE WHEN n % 5 = 1 THEN true END)),
    (ARRAY['{}', '{paper}', '{paper,ebook}', '{audio,"large print"}'])[1 + n % 4]::text[]
FROM generate_series(1, 12) n;
INSERT INTO tags VALUES (1, 'lang:rust'), (2, 'databases'), (3, 'hobby');
INSERT INTO books_tags SELECT books.id, tags.id FROM books, tags WHERE books.id % (tags.id + 1) = 0;
INSERT INTO reviews SELECT n, 1 + n % 8, 1 + n * 3 % 5, CASE WHEN n % 3 > 0 THEN 'Review ' || n END
FROM generate_series(1, 20) n;
