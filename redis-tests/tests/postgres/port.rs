//! The Postgres port, at a node and at a sidecar.
//!
//! | module | content |
//! |---|---|
//! | `results`, `conversations` | each reply is one that Postgres could have sent |
//! | `sessions`, `transactions` | the role, the settings and the transaction of a connection |
//! | `preparations` | the port answers the `Parse` of a known read |
//! | `clocks`, `tenants` | reads that depend on the time, the role or a custom setting |
//! | `own_work` | the logins, queries and changes that Forebay costs Postgres |
//! | `commits` | a commit that has returned is visible, and time does not go back |
//! | `logins`, `limits` | authentication, and the limits on input and memory |
//! | `sidecar` | no statement depends on the nodes |
//! | `local_copies` | a sidecar's hit stays on the host, and is as fresh as any other |

mod clocks;
mod commits;
mod conversations;
mod limits;
mod local_copies;
mod logins;
mod own_work;
mod preparations;
mod results;
mod sessions;
mod sidecar;
mod tenants;
mod transactions;

const ITEMS: &str = "CREATE TABLE items (id int PRIMARY KEY, name text NOT NULL);
    INSERT INTO items SELECT id, 'old' FROM generate_series(1, 5) id;
    CREATE FUNCTION rename_item(item int, new_name text) RETURNS int
        LANGUAGE sql AS 'UPDATE items SET name = new_name WHERE id = item RETURNING id';
    CREATE PROCEDURE set_item_name(item int, new_name text)
        LANGUAGE sql AS 'UPDATE items SET name = new_name WHERE id = item';
    CREATE VIEW renamed AS SELECT rename_item(1, 'new') AS id;";

const READ: &str = "SELECT name FROM items WHERE id = 1";

/// Statements that give the first item the name `new`. Most do not say so.
const WRITES: [&str; 7] = [
    "UPDATE items SET name = 'new' WHERE id = 1",
    "WITH changed AS (UPDATE items SET name = 'new' WHERE id = 1 RETURNING id) SELECT id FROM changed",
    "SELECT rename_item(1, 'new')",
    "SELECT rename_item(id, 'new') FROM items WHERE id = 1",
    "SELECT id FROM renamed",
    "CALL set_item_name(1, 'new')",
    "DO 'BEGIN UPDATE items SET name = ''new'' WHERE id = 1; END'",
];

const RESTORE: &str = "UPDATE items SET name = 'old'";
