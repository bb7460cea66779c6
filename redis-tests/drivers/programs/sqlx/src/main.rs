//! Answers the requests of a scene with sqlx.

use std::{env, io};

use sqlx::postgres::{PgArguments, PgRow};
use sqlx::{AssertSqlSafe, Column, Connection, PgConnection, Postgres, Row, ValueRef};

type Query = sqlx::query::Query<'static, Postgres, PgArguments>;

#[tokio::main(flavor = "current_thread")]
async fn main() -> sqlx::Result<()> {
    let mut connection = PgConnection::connect(&env::var("DATABASE_URL").expect("the runner sets it")).await?;
    for line in io::stdin().lines() {
        match answer(&mut connection, &line?.split('\t').collect::<Vec<_>>()).await {
            Ok(answer) => println!("{answer}"),
            Err(sqlx::Error::Database(error)) => println!("error {} {error}", error.code().unwrap_or_default()),
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

async fn answer(connection: &mut PgConnection, request: &[&str]) -> sqlx::Result<String> {
    match request {
        ["copy-in", sql, row @ ..] => {
            let mut copy = connection.copy_in_raw(sql).await?;
            copy.send(row.join("\t").into_bytes()).await?;
            Ok(copy.finish().await?.to_string())
        }
        [_, sql, parameters @ ..] => {
            let query = sqlx::query(AssertSqlSafe(*sql));
            let rows = parameters.iter().copied().fold(query, bind).fetch_all(connection).await?;
            rows.iter().map(show).collect()
        }
        _ => Ok(format!("{:?}", sqlx::raw_sql(AssertSqlSafe(request.concat())).execute(connection).await?)),
    }
}

fn bind(query: Query, parameter: &str) -> Query {
    let (kind, text) = parameter.split_once(':').expect("a parameter has a type");
    let integer = |text: &str| text.parse::<i32>().expect("an integer");
    let byte = |start: usize| u8::from_str_radix(&text[start..start + 2], 16).expect("hexadecimal digits");
    match kind {
        "int" => query.bind(integer(text)),
        "float" => query.bind(text.parse::<f64>().expect("a number")),
        "bool" => query.bind(text == "true"),
        "null" => query.bind(None::<String>),
        "bytes" => query.bind((0..text.len()).step_by(2).map(byte).collect::<Vec<_>>()),
        "ints" => query.bind(text.split(',').map(integer).collect::<Vec<_>>()),
        "texts" => query.bind(text.split(',').collect::<Vec<_>>()),
        _ => query.bind(text),
    }
}

/// Each column's name and type, and its value as an integer or else as the bytes of the binary
/// format.
fn show(row: &PgRow) -> sqlx::Result<String> {
    let mut shown = String::new();
    for (index, column) in row.columns().iter().enumerate() {
        let value = row.try_get_raw(index)?;
        let integer = row.try_get::<i64, _>(index).or_else(|_| row.try_get::<i32, _>(index).map(i64::from));
        let text = match integer {
            Ok(integer) => integer.to_string(),
            Err(_) if value.is_null() => "NULL".to_owned(),
            Err(_) => value.as_bytes().map_err(sqlx::Error::Decode)?.escape_ascii().to_string(),
        };
        shown += &format!("{} {} {text}; ", column.name(), column.type_info());
    }
    Ok(shown)
}
