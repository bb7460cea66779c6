//! The tables of an SQLite database.

use std::time::Duration;

use forebay_origin::internals::{SessionError, connect_options, quoted_name};
use sqlx::{ConnectOptions, Connection, Row};

use super::relation::{Column, Kind, Relation};

/// SQLite's name for the opened database file. It stands where Postgres has the name of a schema.
const SCHEMA: &str = "main";

/// A row for each column of each table and view. SQLite's own tables are left out, and so are
/// virtual tables, the tables in which they store their data, and the change tables of feeds.
const COLUMNS: &str = r"
    SELECT t.name AS table_name, t.type AS kind, c.name AS name, c.type AS type_name, c.pk AS key_place
    FROM pragma_table_list t JOIN pragma_table_info(t.name) c
    WHERE t.schema = 'main' AND t.type IN ('table', 'view') AND t.name NOT LIKE 'sqlite\_%' ESCAPE '\'
    AND NOT EXISTS (SELECT 1 FROM pragma_table_info(t.name) WHERE name = 'forebay_mark')
    ORDER BY t.name, c.cid";

/// All tables and views.
pub(super) async fn relations(url: &str, timeout: Duration) -> Result<Vec<Relation>, SessionError> {
    let options = connect_options(url, timeout, 0).map_err(|problem| SessionError::unfit(problem, ""))?;
    let unreachable = |error: sqlx::Error| SessionError::Unreachable(error.to_string());
    let mut connection = options.connect().await.map_err(unreachable)?;
    let rows = sqlx::query(COLUMNS).fetch_all(&mut connection).await.map_err(unreachable);
    // An error does not matter, because the connection is not used again.
    let _closed = connection.close().await;
    let mut relations: Vec<Relation> = Vec::new();
    for row in rows? {
        let name: String = row.try_get("table_name").map_err(unreachable)?;
        if relations.last().is_none_or(|relation| relation.name != name) {
            let kind: String = row.try_get("kind").map_err(unreachable)?;
            relations.push(relation(name, if kind == "view" { Kind::View } else { Kind::Table }));
        }
        let column = column(&row).map_err(unreachable)?;
        relations.last_mut().into_iter().for_each(|relation| relation.columns.push(column.clone()));
    }
    Ok(relations)
}

fn relation(name: String, kind: Kind) -> Relation {
    Relation {
        schema: SCHEMA.to_owned(),
        sql_name: quoted_name(&name),
        name,
        ignores_case: true,
        kind,
        path_place: Some(1),
        ..Relation::default()
    }
}

fn column(row: &sqlx::sqlite::SqliteRow) -> Result<Column, sqlx::Error> {
    let name: String = row.try_get("name")?;
    let key_place: i32 = row.try_get("key_place")?;
    Ok(Column {
        sql_name: quoted_name(&name),
        name,
        key_place: Some(key_place).filter(|place| *place > 0),
        type_name: row.try_get("type_name")?,
        ..Column::default()
    })
}
