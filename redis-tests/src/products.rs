//! The table `products` and its group, which many tests use.

/// Creates the table with the ids from 1 to `rows`. Row 7 has the name `product 7`.
pub fn table(rows: u32) -> String {
    format!(
        "CREATE TABLE products (id int PRIMARY KEY, name text NOT NULL);\n\
         INSERT INTO products SELECT n, 'product ' || n FROM generate_series(1, {rows}) n;\n"
    )
}

/// A groups file in which `product:{id}` is the name of a product. `more` follows the group's last
/// line, so it can hold more settings and more groups.
pub fn group(more: &str) -> String {
    format!(
        r#"[[group]]
name = "product"
key = "product:{{id}}"
load = "SELECT name FROM products WHERE id = $1"
as = "string"
{more}
"#
    )
}

/// As [`group`], and a change of a row invalidates its key.
pub fn invalidated_group(more: &str) -> String {
    group(&format!("invalidated_by = [\"products(id)\"]\n{more}"))
}
