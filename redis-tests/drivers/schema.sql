CREATE TABLE owners (id serial PRIMARY KEY, name text NOT NULL UNIQUE);
INSERT INTO owners (name) VALUES ('Ada'), ('O''Brien \ 100%');

-- The scenes rename item 1, and add and delete item 9.
CREATE TABLE items (
    id int PRIMARY KEY, name text NOT NULL, owner_id int NOT NULL DEFAULT 1 REFERENCES owners,
    price numeric(6, 2) NOT NULL DEFAULT 1, added timestamptz NOT NULL DEFAULT '2019-01-01Z', details jsonb
);
INSERT INTO items VALUES
    (1, 'kettle', 1, 24.9, '2019-06-01Z', NULL),
    (2, 'teapot', 2, 9.5, '2020-01-02 03:04:05.6+02', '{"tags": ["a"]}'),
    (3, 'Straße', 1, 20, '2021-06-07 08:09:10Z', '{}');

CREATE TABLE days (day date PRIMARY KEY, label text);
INSERT INTO days SELECT day, to_char(day, '"day "YYYY-MM-DD') FROM generate_series(date '2024-02-27', '2024-03-03', '1 day') day;

CREATE TYPE mood AS ENUM ('sad', 'glad');
CREATE DOMAIN positive AS int CHECK (VALUE > 0);

CREATE TABLE samples (
    id int PRIMARY KEY, label text,
    flag boolean, small smallint, big bigint, exact numeric(30, 10), single real, double float8,
    words text, bounded varchar(12), padded char(5), bytes bytea, identifier uuid,
    day date, clock time(3), local_time timestamp, instant timestamptz, span interval,
    document json, binary_document jsonb, numbers int[], labels text[], grid float8[],
    address inet, bits varbit, period int4range, feeling mood, amount positive
);

INSERT INTO samples VALUES (
    1, 'everyday',
    true, 7, 42, 12.5, 1.5, 0.1, 'plain', 'short', 'ab', '\x00ff5c', '6ba7b810-9dad-11d1-80b4-00c04fd430c8',
    '2024-02-29', '12:34:56.789', '2024-02-29 12:34:56.789012', '2024-02-29 12:34:56.789012+05:30',
    '1 year 2 mons 3 days 04:05:06', '{"b": 1,  "a": [null]}', '{"b": 1, "a": [null]}', '{1,2,3}', '{a,b}',
    '{{1,2},{3,4}}', '192.0.2.1/24', '101', '[1,5)', 'glad', 3
), (
    2, 'extreme',
    false, -32768, 9223372036854775807, -99999999999999999999.9999999999, 0.1, 1.7976931348623157e308,
    E'it''s "ü" \\ 😀 $1 %s ?', '', '', '', '00000000-0000-0000-0000-000000000000',
    '0001-01-01', '00:00', '9999-12-31 23:59:59.999999', '1900-01-01 00:00+00',
    '-1 day +00:00:00.000001', 'null', '12345678901234567890.5', '{}', '{NULL,"NULL","a,b","\"",""}',
    '{NaN,-Infinity}', '2001:db8::1', '', 'empty', 'sad', 2147483647
);
INSERT INTO samples (id, label, exact, single, double, words)
VALUES (3, 'special', 'NaN', 'Infinity', '-0', E'\n\t'), (4, 'nulls', NULL, NULL, NULL, NULL);
