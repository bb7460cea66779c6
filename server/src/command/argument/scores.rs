//! Numbers that clients give as scores, weights and limits of sorted sets.

/// Reads a number as Redis does: in decimal or hexadecimal notation, or an infinity. `None` if it
/// is not a number, or is too large or too small for a double.
pub(crate) fn parse_score(text: &[u8]) -> Option<f64> {
    let score = parse(text)?;
    let is_exact = |digit: &u8| matches!(digit, b'0' | b'.' | b'+' | b'-');
    let mantissa = text.split(|byte| matches!(byte, b'e' | b'E')).next().unwrap_or_default();
    let is_underflow = score == 0.0 && !is_hexadecimal(text) && !mantissa.iter().all(is_exact);
    let is_overflow = score.is_infinite() && !text.iter().any(|byte| matches!(byte, b'i' | b'I'));
    (!is_underflow && !is_overflow).then_some(score)
}

/// As [`parse_score`], for the end of a range. There, Redis accepts leading blanks, takes an empty
/// text for 0, and takes a number that is too large for infinity.
pub(crate) fn parse_limit(text: &[u8]) -> Option<f64> {
    if text.is_empty() { Some(0.0) } else { parse(text.trim_ascii_start()) }
}

fn parse(text: &[u8]) -> Option<f64> {
    let number: f64 =
        if is_hexadecimal(text) { hexadecimal(text)? } else { std::str::from_utf8(text).ok()?.parse().ok()? };
    (!number.is_nan()).then_some(number)
}

fn unsigned(text: &[u8]) -> &[u8] {
    text.strip_prefix(b"-").or_else(|| text.strip_prefix(b"+")).unwrap_or(text)
}

fn is_hexadecimal(text: &[u8]) -> bool {
    matches!(unsigned(text), [b'0', b'x' | b'X', ..])
}

/// Reads `0x1f`, `0x1.8` or `0x1fp-4`.
fn hexadecimal(text: &[u8]) -> Option<f64> {
    let number = std::str::from_utf8(&unsigned(text)[2..]).ok()?;
    let (digits, exponent) = number.split_once(['p', 'P']).unwrap_or((number, "0"));
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let mut values = whole.chars().chain(fraction.chars()).map(|digit| digit.to_digit(16).map(f64::from));
    let first = values.next()??;
    let mantissa = values.try_fold(first, |sum, value| Some(sum * 16.0 + value?))?;
    let exponent = exponent.parse::<i32>().ok()?.checked_sub(i32::try_from(4 * fraction.len()).ok()?)?;
    let magnitude = mantissa * 2f64.powi(exponent);
    Some(if text.starts_with(b"-") { -magnitude } else { magnitude })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// From redis-server 7.0.15.
    #[test]
    fn scores_are_read_as_in_redis() {
        for (text, score) in [
            ("1", Some(1.0)),
            ("+1", Some(1.0)),
            ("-1.5e3", Some(-1500.0)),
            (".5", Some(0.5)),
            ("5.", Some(5.0)),
            ("0x10", Some(16.0)),
            ("-0x10", Some(-16.0)),
            ("0x1p3", Some(8.0)),
            ("0x1.8", Some(1.5)),
            ("0x10000000000000000", Some(18_446_744_073_709_551_616.0)),
            ("0x.", None),
            ("inf", Some(f64::INFINITY)),
            ("-Infinity", Some(f64::NEG_INFINITY)),
            ("0e5", Some(0.0)),
            ("1e400", None),
            ("1e-400", None),
            ("nan", None),
            ("", None),
            (" 1", None),
            ("1 ", None),
            ("1e", None),
            ("one", None),
            ("0x", None),
            ("0x+1", None),
        ] {
            assert_eq!(parse_score(text.as_bytes()), score, "{text:?}");
        }
        assert_eq!((parse_limit(b""), parse_limit(b"1e400")), (Some(0.0), Some(f64::INFINITY)));
    }
}
