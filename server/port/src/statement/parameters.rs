//! Writes the values of a `Bind` as the JSON array of a key.
//!
//! A change names its keys by the texts of their values. So a value in the binary format is
//! printed, exactly, if its type is a common one. With any other binary value, the read goes to
//! Postgres.

use std::borrow::Cow;
use std::io::Write;

use bytes::Buf;
use forebay_origin::element_type;

use crate::message::Fields;

pub(crate) const MICROSECONDS_PER_DAY: i64 = 86_400_000_000;

/// The most digits that are printed on each side of a `numeric`'s point.
const MAX_DIGITS: i32 = 256;

/// The values and the result formats in a `Bind`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Binding<'m> {
    formats: &'m [u8],
    pub(crate) count: usize,
    values: &'m [u8],
    result_formats: &'m [u8],
}

impl<'m> Binding<'m> {
    /// The binding of a simple query.
    pub(crate) const NONE: Binding<'static> = Binding { formats: &[], count: 0, values: &[], result_formats: &[] };

    /// Reads the fields after the two names. `None` if Postgres would refuse them.
    #[inline]
    pub(crate) fn read(mut fields: Fields<'m>) -> Option<Binding<'m>> {
        let (formats, count, values) = (fields.list(2)?, fields.count()?, fields.0);
        for _ in 0..count {
            fields.value()?;
        }
        let result_formats = fields.list(2)?;
        let is_known = codes(formats).chain(codes(result_formats)).all(|code| matches!(code, 0 | 1));
        let is_valid = is_known && fields.is_empty() && [0, 1, count].contains(&(formats.len() / 2));
        is_valid.then_some(Binding { formats, count, values, result_formats })
    }

    /// The number of result formats, which must be 0, 1 or the number of columns.
    pub(crate) fn result_format_count(&self) -> usize {
        self.result_formats.len() / 2
    }

    /// The result formats in their shortest form.
    #[inline]
    pub(crate) fn result_formats(&self) -> impl Iterator<Item = i16> {
        let all = |format| codes(self.result_formats).all(|code| code == format);
        codes(self.result_formats).take(if all(0) {
            0
        } else if all(1) {
            1
        } else {
            usize::MAX
        })
    }

    /// Appends each value and a comma. `None` if one cannot be written.
    #[inline]
    pub(crate) fn write_values(&self, types: &[u32], json: &mut Vec<u8>) -> Option<()> {
        let (mut values, mut formats) = (Fields(self.values), codes(self.formats).cycle());
        for of in types.get(..self.count)? {
            match (values.value()?, formats.next()) {
                (Some(value), Some(1)) if element_type(*of).is_some() => write_array(value, *of, json)?,
                (value, Some(1)) => write_value(value, |value| printed(value, *of), json)?,
                (value, _) => write_value(value, text, json)?,
            }
            json.push(b',');
        }
        Some(())
    }
}

fn codes(bytes: &[u8]) -> impl Iterator<Item = i16> + Clone {
    bytes.as_chunks().0.iter().copied().map(i16::from_be_bytes)
}

fn write_value<'v>(
    value: Option<&'v [u8]>,
    print: impl Fn(&'v [u8]) -> Option<Cow<'v, str>>,
    json: &mut Vec<u8>,
) -> Option<()> {
    match value {
        Some(value) => serde_json::to_writer(json, &print(value)?).ok(),
        None => json.write_all(b"null").ok(),
    }
}

/// Only an array of one dimension that begins at 1 is a JSON array.
fn write_array(array: &[u8], of: u32, json: &mut Vec<u8>) -> Option<()> {
    let (mut fields, element) = (Fields(array), element_type(of)?);
    let (dimensions, flags) = (fields.int()?, fields.int()?);
    let length = match (dimensions, flags, fields.int()? as u32 == element) {
        (0, 0 | 1, true) => 0,
        (1, 0 | 1, true) => u32::try_from(fields.int()?).ok().filter(|_| fields.int() == Some(1))?,
        _ => return None,
    };
    json.push(b'[');
    for place in 0..length {
        json.extend((place > 0).then_some(b','));
        write_value(fields.value()?, |value| printed(value, element), json)?;
    }
    json.push(b']');
    fields.is_empty().then_some(())
}

fn text(value: &[u8]) -> Option<Cow<'_, str>> {
    str::from_utf8(value).ok().filter(|text| !text.contains('\0')).map(Cow::Borrowed)
}

/// The text that Postgres reads as the same value of the type `of`, with any settings.
fn printed(value: &[u8], of: u32) -> Option<Cow<'_, str>> {
    let int8 = || value.try_into().ok().map(i64::from_be_bytes);
    Some(Cow::Owned(match of {
        25 | 114 | 1042 | 1043 => return text(value),
        3802 => return text(value.strip_prefix(&[1])?),
        16 => (u8::from_be_bytes(value.try_into().ok()?) != 0).to_string(),
        17 => format!("\\x{}", hex(value)),
        20 => int8()?.to_string(),
        21 => i16::from_be_bytes(value.try_into().ok()?).to_string(),
        23 => i32::from_be_bytes(value.try_into().ok()?).to_string(),
        700 => {
            Some(f32::from_be_bytes(value.try_into().ok()?)).filter(|it| it.is_finite()).map(|it| format!("{it:e}"))?
        }
        701 => {
            Some(f64::from_be_bytes(value.try_into().ok()?)).filter(|it| it.is_finite()).map(|it| format!("{it:e}"))?
        }
        1082 => date(i32::from_be_bytes(value.try_into().ok()?).into())?,
        1083 => time(int8().filter(|it| (0..MICROSECONDS_PER_DAY).contains(it))?),
        1114 => timestamp(int8()?)?,
        1184 => timestamp(int8()?)? + "+00",
        1700 => numeric(value)?,
        2950 if value.len() == 16 => [0..4, 4..6, 6..8, 8..10, 10..16].map(|part| hex(&value[part])).join("-"),
        _ => return None,
    }))
}

fn hex(bytes: &[u8]) -> String {
    let digit = |bits: u8| char::from(b"0123456789abcdef"[usize::from(bits)]);
    bytes.iter().flat_map(|byte| [digit(byte >> 4), digit(byte & 15)]).collect()
}

/// A day since 2000-01-01, in the years 1 to 9999. The calendar repeats after 400 years, which
/// begin on 1 March here, so that a leap day ends its year.
pub(crate) fn date(day: i64) -> Option<String> {
    let (cycle, day) = ((day - 60).div_euclid(146_097), (day - 60).rem_euclid(146_097));
    let year = (day - day / 1460 + day / 36_524 - day / 146_096) / 365;
    let day = day - (365 * year + year / 4 - year / 100);
    let month = (5 * day + 2) / 153;
    let year = 2000 + 400 * cycle + year + i64::from(month >= 10);
    let (month, day) = ((month + 2) % 12 + 1, day - (153 * month + 2) / 5 + 1);
    (1..=9999).contains(&year).then(|| format!("{year:04}-{month:02}-{day:02}"))
}

fn time(microseconds: i64) -> String {
    let seconds = microseconds / 1_000_000;
    format!("{:02}:{:02}:{:02}.{:06}", seconds / 3600, seconds / 60 % 60, seconds % 60, microseconds % 1_000_000)
}

fn timestamp(microseconds: i64) -> Option<String> {
    let day = date(microseconds.div_euclid(MICROSECONDS_PER_DAY))?;
    Some(format!("{day} {}", time(microseconds.rem_euclid(MICROSECONDS_PER_DAY))))
}

/// A `numeric` has digits of base 10,000. `weight` is the power of the first one, and `scale` the
/// number of decimal places.
fn numeric(mut value: &[u8]) -> Option<String> {
    let mut next = || value.try_get_i16().ok().map(i32::from);
    let (count, weight, sign, scale) = (next()?, next()?, next()?, next()?);
    let digits = (0..count).map(|_| next().filter(|digit| (0..10_000).contains(digit))).collect::<Option<Vec<_>>>()?;
    if count < 0 || !value.is_empty() || 4 * weight > MAX_DIGITS || !(0..=MAX_DIGITS).contains(&scale) {
        return None;
    }
    let group =
        |power: i32| format!("{:04}", usize::try_from(weight - power).ok().and_then(|at| digits.get(at)).unwrap_or(&0));
    let whole = String::from_iter((0..=weight).rev().map(group));
    let whole = Some(whole.trim_start_matches('0')).filter(|whole| !whole.is_empty()).unwrap_or("0");
    let fraction = String::from_iter((1..=(scale + 3) / 4).map(|place| group(-place)));
    let sign = match sign {
        0 => "",
        0x4000 => "-",
        _ => return None,
    };
    Some(format!("{sign}{whole}{}{}", if scale > 0 { "." } else { "" }, &fraction[..scale as usize]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_binary_value_is_printed_exactly() {
        let numeric = |words: &[i16]| Vec::from_iter(words.iter().flat_map(|word| word.to_be_bytes()));
        for (of, value, expected) in [
            (1082, 59_i32.to_be_bytes().to_vec(), Some("2000-02-29")),
            (1082, (-36_465_i32).to_be_bytes().to_vec(), Some("1900-03-01")),
            (1082, i32::MAX.to_be_bytes().to_vec(), None),
            (1184, (-1_i64).to_be_bytes().to_vec(), Some("1999-12-31 23:59:59.999999+00")),
            (700, 4.1_f32.to_be_bytes().to_vec(), Some("4.1e0")),
            (1700, numeric(&[2, 0, 0x4000, 3, 12, 500]), Some("-12.050")),
            (1700, numeric(&[1, 2, 0, 0, 7]), Some("700000000")),
            (1700, numeric(&[1, -2, 0, 8, 7]), Some("0.00000007")),
            (1700, numeric(&[0, 0, -0x4000, 0]), None),
            (23, vec![0; 8], None),
            (25, b"a\0".to_vec(), None),
        ] {
            assert_eq!(printed(&value, of).as_deref(), expected);
        }
    }
}
