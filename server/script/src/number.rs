//! Numbers as Redis' Lua 5.1 reads and prints them.

use mlua::Value;

/// The significant digits with which Lua 5.1 prints a number.
pub(crate) const DIGITS: usize = 14;

/// The value if it is a number. mlua reports whole numbers as integers, although Luau has only
/// doubles.
pub(crate) fn of(value: &Value) -> Option<f64> {
    match value {
        Value::Integer(integer) => Some(*integer as f64),
        Value::Number(number) => Some(*number),
        _ => None,
    }
}

/// The number as an integer, if that loses nothing.
pub(crate) fn whole(number: f64) -> Option<i64> {
    (number.fract() == 0.0 && (i64::MIN as f64..i64::MAX as f64).contains(&number)).then_some(number as i64)
}

/// The integer that Lua 5.1 takes a number for. Beyond 2^63, this is its result on x86.
pub(crate) fn truncated(number: f64) -> i64 {
    whole(number.trunc()).unwrap_or(i64::MIN)
}

/// Most of its library functions keep only these bits.
pub(crate) fn low_bits(number: f64) -> i32 {
    truncated(number) as i32
}

/// True for a text with a fraction that Lua 5.1 would have printed as an integer.
pub(crate) fn is_nearly_whole(text: &[u8]) -> bool {
    let number = str::from_utf8(text).ok().and_then(|text| text.parse::<f64>().ok());
    number.is_some_and(|number| number.fract() != 0.0 && print(number, DIGITS).parse::<i64>().is_ok())
}

/// Prints a number as C's `%.{digits}g` does.
pub(crate) fn print(number: f64, digits: usize) -> String {
    let scientific = format!("{number:.*e}", digits - 1);
    let Some((mantissa, Ok(exponent))) = scientific.split_once('e').map(|(one, other)| (one, other.parse::<i32>()))
    else {
        return scientific.to_lowercase();
    };
    if (-4..digits as i32).contains(&exponent) {
        without_zeros(&format!("{number:.*}", (digits as i32 - 1 - exponent) as usize)).to_owned()
    } else {
        format!("{}e{exponent:+03}", without_zeros(mantissa))
    }
}

fn without_zeros(digits: &str) -> &str {
    if digits.contains('.') { digits.trim_end_matches('0').trim_end_matches('.') } else { digits }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_printed_as_by_printf() {
        for (number, text) in [
            (0.0, "0"),
            (0.1 + 0.2, "0.3"),
            (-1500.0, "-1500"),
            (0.0001, "0.0001"),
            (0.00001, "1e-05"),
            (99_999_999_999_999.0, "99999999999999"),
            (1e14, "1e+14"),
            (123_456_789_012_345_678.0, "1.2345678901235e+17"),
            (f64::NEG_INFINITY, "-inf"),
            (f64::NAN, "nan"),
        ] {
            assert_eq!(print(number, DIGITS), text);
        }
    }
}
