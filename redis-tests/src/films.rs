//! Tables with the shapes and sizes of those in the sample database pagila, and groups that join
//! them.

use crate::connection::Connection;
use crate::reply::Reply;

/// The tables and their rows.
pub const FILMS: &str = "
CREATE TABLE film (film_id int PRIMARY KEY, title text, views int);
CREATE TABLE actor (actor_id int PRIMARY KEY, name text);
CREATE TABLE film_actor (actor_id int, film_id int, PRIMARY KEY (actor_id, film_id));
CREATE TABLE customer (store_id int, customer_id int PRIMARY KEY, email text);
CREATE TABLE payment (payment_id int PRIMARY KEY, customer_id int, amount int);
CREATE INDEX ON film_actor (film_id); CREATE INDEX ON payment (customer_id); CREATE INDEX ON customer (lower(email));
ALTER TABLE film REPLICA IDENTITY FULL; ALTER TABLE customer REPLICA IDENTITY FULL; ALTER TABLE payment REPLICA IDENTITY FULL;
INSERT INTO film SELECT i, 'film ' || i, 0 FROM generate_series(1, 1000) i;
INSERT INTO actor SELECT i, 'actor ' || i FROM generate_series(0, 199) i;
INSERT INTO film_actor SELECT (i + 37 * n) % 200, i FROM generate_series(1, 1000) i, generate_series(1, 4) n;
INSERT INTO customer SELECT i % 2, i, 'User' || i || '@x' FROM generate_series(1, 599) i;
INSERT INTO payment SELECT i, i % 599 + 1, i FROM generate_series(1, 16000) i;
ANALYZE;
";

/// A group of strings, with `more` settings.
pub fn group(name: &str, key: &str, load: &str, more: &str) -> String {
    format!(
        "[[group]]\nname = '{name}'\nkey = '{key}'\nload = '''{load} '''\nas = 'string'\nabsent_ttl = '1h'\n{more}\n"
    )
}

/// The query for one page of a customer's payments.
pub const PAGE: &str = "SELECT string_agg(amount::text, ' ') FROM (SELECT amount FROM payment WHERE customer_id = $1 \
                    ORDER BY payment_id DESC LIMIT 10 OFFSET 10 * $2) p HAVING count(*) > 0";

/// The groups, with derived rules.
pub fn films(feed: &str) -> String {
    let auto = format!("invalidated_by = 'auto'\nfeed = '{feed}'");
    let film = "SELECT title || ': ' || string_agg(name, ', ' ORDER BY name) FROM film LEFT JOIN film_actor USING (film_id) \
                LEFT JOIN actor USING (actor_id) WHERE film_id = $1 GROUP BY title";
    let of_tenant = "SELECT email FROM customer WHERE store_id = $1 AND customer_id = $2";
    [
        group("film", "film:{id}", film, &auto),
        group("feed", "feed:{customer}:{page}", PAGE, &auto),
        group("customer", "t:{tenant}:customer:{id}", of_tenant, &auto),
        group("email", "email:{address}", "SELECT customer_id FROM customer WHERE lower(email) = lower($1)", &auto),
    ]
    .concat()
}

/// Reads a [`PAGE`].
pub fn page(client: &mut Connection, customer: usize, number: usize) -> Reply {
    client.command(&format!("GET feed:{customer}:{number}"))
}
