//! Makes the statement that wraps `load_many`, a group's query for many keys. It joins the rows
//! with the keys by the columns that are named after the captures (the variable parts of a key).
//!
//! The value consists of the columns of `load`, in the order of `load`, so that both queries give
//! the same value. The column of a capture is part of the value only if `load` returns it as well.
//! Captures are compared as values of their parameter's type in `load`, not as text. So
//! `price:1.50` finds the row of 1.5, as it does with `load`.

use super::columns::{Column, refuse_unfit_columns};
use super::describe::{Signature, Type, place_among};
use super::plan::{Load, Wrapped, trial};
use crate::group::Shape;
use crate::session::{ManyQuery, SessionError};
use crate::sql::quoting::quoted_name;

/// The statement for many keys. `signature` and `columns` describe `load_many`.
pub(super) fn statement(
    load: &Load,
    many: &ManyQuery,
    signature: Signature,
    columns: &[Column],
) -> Result<Wrapped, SessionError> {
    refuse_other_parameters(load, &signature.types)?;
    // Checked as a hash, which may have any number of columns. The query returns the captures
    // beside the value, so even a string has more than one column here.
    refuse_unfit_columns(Shape::Hash, columns)?;
    refuse_other_columns(load, many, columns)?;
    let matches = load.parameters.iter().zip(1..).map(|(parameter, place)| {
        format!("__forebay_m.{} = __forebay_k.c{place}", quoted_name(many.capture(parameter.number)))
    });
    let values: Vec<String> =
        load.columns.iter().map(|column| format!("__forebay_m.{}", quoted_name(&column.name))).collect();
    let joins = format!(
        "JOIN __forebay_m ON {} CROSS JOIN LATERAL (SELECT {}) AS __forebay_q",
        matches.collect::<Vec<_>>().join(" AND "),
        values.join(", "),
    );
    let inner = with_arrays(load, many);
    // Materialized, so that the join does not change the plan of the group's query.
    let sql = format!("WITH __forebay_m AS MATERIALIZED (\n{inner}\n) {}", load.for_keys(&joins));
    Ok(Wrapped::new(sql, true, vec![load.signature.clone(), signature], trial(&inner, "'{}'")?))
}

/// The SQL of `load_many`, which uses the same captures as `load`. Each placeholder becomes an
/// array with the values of its capture in all keys.
fn with_arrays(load: &Load, many: &ManyQuery) -> String {
    let used = many.query.used();
    many.query.replace(|number| {
        let place = place_among(&used, number);
        load.parameters.get(place - 1).map(|parameter| format!("({})", parameter.kind.array(place))).unwrap_or_default()
    })
}

/// The error for rows that cannot be compared with the keys.
pub(super) fn cannot_be_matched(error: SessionError, many: &ManyQuery) -> SessionError {
    match error {
        SessionError::Statement { message, .. } => SessionError::unfit(
            format!("its rows cannot be matched with keys: {message}"),
            format!(
                "the columns of the captures ({}) must have the types of the parameters in `load`",
                many.captures.join(", ")
            ),
        ),
        other => other,
    }
}

/// Refuses a parameter that is not an array of its type in `load`, because both queries must accept
/// the same keys.
fn refuse_other_parameters(load: &Load, parameters: &[Type]) -> Result<(), SessionError> {
    for ((parameter, in_load), found) in load.parameters.iter().zip(&load.signature.types).zip(parameters) {
        let (number, wanted) = (parameter.number, parameter.kind.sql());
        let hint = format!("write ${number}::{wanted}[]");
        let Some((oid, element)) = &found.element else {
            let problem =
                format!("${number} has the type {}, but must be an array of all the keys' captures", found.name);
            return Err(SessionError::unfit(problem, format!("write … = ANY(${number}), or {hint}")));
        };
        if *oid != in_load.oid {
            let problem =
                format!("${number} is an array of {element}, but in `load` this parameter is of the type {wanted}");
            return Err(SessionError::unfit(problem, hint));
        }
    }
    Ok(())
}

/// Refuses a query unless it returns a column for each capture, the columns of `load`, and no
/// others.
fn refuse_other_columns(load: &Load, many: &ManyQuery, columns: &[Column]) -> Result<(), SessionError> {
    let Load { shape, columns: wanted, .. } = load;
    let column = |name: &str| columns.iter().find(|known| known.name == name);
    let captures: Vec<&str> = load.parameters.iter().map(|parameter| many.capture(parameter.number)).collect();
    if let Some(capture) = captures.iter().find(|capture| column(capture).is_none()) {
        return Err(SessionError::unfit(
            format!("it returns no column \"{capture}\", so its rows cannot be assigned to keys"),
            format!(
                "select the column that is compared with {{{capture}}}, and name it with AS {}",
                quoted_name(capture)
            ),
        ));
    }
    for Column { name, type_name, .. } in wanted {
        match column(name) {
            None => {
                return Err(SessionError::unfit(
                    format!("it returns no column \"{name}\", which `load` returns"),
                    "`load` and `load_many` must give the same value for a key",
                ));
            }
            Some(found) if found.type_name != *type_name => {
                return Err(SessionError::unfit(
                    format!(
                        "the column \"{name}\" is of the type {}, but in `load` it is of the type {type_name}",
                        found.type_name
                    ),
                    "`load` and `load_many` must give the same value for a key",
                ));
            }
            Some(_) => {}
        }
    }
    let is_known = |name: &str| captures.contains(&name) || wanted.iter().any(|known| known.name == name);
    match columns.iter().find(|column| !is_known(&column.name)) {
        Some(Column { name, .. }) => Err(SessionError::unfit(
            format!("it returns the column \"{name}\", which `load` does not return"),
            match shape {
                Shape::String => "rename the value with AS to the column name in `load`",
                _ => "`load` and `load_many` must give the same value for a key",
            },
        )),
        None => Ok(()),
    }
}
