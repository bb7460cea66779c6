//! Parses numbers: decimals (`-1.5e3`), hexadecimals (`0x1.8p1`) and infinities.

use super::natural::BigUint;
use super::{LongDouble, Magnitude};

/// The longest text that is parsed (Redis' limit). It also limits the time that parsing takes.
const LONGEST_TEXT: usize = 5 * 1024 - 1;

/// A decimal number is refused as too large if its first digit other than 0 stands for this power
/// of ten, or a higher one. The largest long double is about 1.2 × 10^4932.
const TOO_LARGE: i64 = 4_940;

/// A decimal number is refused as too small if its first digit other than 0 stands for this power
/// of ten, or a lower one. The smallest long double is about 3.6 × 10^-4951.
const TOO_SMALL: i64 = -4_960;

/// An exponent with a larger absolute value is reduced to this one. The result is the same, because
/// the number is 0, too large or too small anyway. Adding the number of digits cannot overflow.
const FARTHEST_EXPONENT: i64 = 1_000_000;

pub(super) fn parse(text: &[u8]) -> Option<LongDouble> {
    if text.len() > LONGEST_TEXT {
        return None;
    }
    let (negative, unsigned) = split_sign(text);
    let magnitude = match unsigned {
        [b'0', b'x' | b'X', digits @ ..] => hexadecimal(digits)?,
        word if is_infinity(word) => Magnitude::Infinite,
        digits => decimal(digits)?,
    };
    Some(LongDouble { negative, magnitude })
}

/// True for a minus sign, and the text after the sign.
fn split_sign(text: &[u8]) -> (bool, &[u8]) {
    match text {
        [b'-', unsigned @ ..] => (true, unsigned),
        [b'+', unsigned @ ..] | unsigned => (false, unsigned),
    }
}

fn is_infinity(word: &[u8]) -> bool {
    word.eq_ignore_ascii_case(b"inf") || word.eq_ignore_ascii_case(b"infinity")
}

fn decimal(text: &[u8]) -> Option<Magnitude> {
    let (digits, exponent) = split_exponent(text, b'e')?;
    let (whole, fraction) = split_point(digits);
    let significant = Significant::read(whole, fraction, 10)?;
    if significant.natural.is_zero() {
        return Some(Magnitude::ZERO);
    }
    let exponent = exponent - fraction.len() as i64;
    let first = exponent + significant.len as i64 - 1;
    if first >= TOO_LARGE || first <= TOO_SMALL {
        return None;
    }
    scaled(significant.natural, exponent as i32).other_than_zero()
}

/// `digits` × 10^`exponent`, rounded.
fn scaled(digits: BigUint, exponent: i32) -> Magnitude {
    let power = exponent.unsigned_abs();
    if exponent >= 0 {
        let mut product = digits;
        powers_of_five(power).for_each(|factor| product.multiply_add(factor, 0));
        return rounded(&product, exponent, false);
    }
    // Division by 5^`power` removes less than 3 × `power` bits, because log2(5) is less than three.
    // So the quotient keeps more bits than rounding needs.
    let shift = u128::BITS + 3 * power;
    let mut quotient = digits.shifted_left(shift as usize);
    let mut more = false;
    for divisor in powers_of_five(power) {
        more |= quotient.divide(divisor) != 0;
    }
    rounded(&quotient, exponent - shift as i32, more)
}

/// Factors that fit into 32 bits, and whose product is 5^`power`.
fn powers_of_five(power: u32) -> impl Iterator<Item = u32> {
    const LARGEST: u32 = 13;
    let whole = std::iter::repeat_n(5u32.pow(LARGEST), (power / LARGEST) as usize);
    whole.chain(std::iter::once(5u32.pow(power % LARGEST)))
}

fn rounded(natural: &BigUint, exponent: i32, more: bool) -> Magnitude {
    let (bits, dropped, more_dropped) = natural.highest_bits();
    Magnitude::rounded(bits, exponent + dropped as i32, more || more_dropped)
}

fn hexadecimal(text: &[u8]) -> Option<Magnitude> {
    let (digits, exponent) = split_exponent(text, b'p')?;
    let (whole, fraction) = split_point(digits);
    let significant = Significant::read(whole, fraction, 16)?;
    if significant.natural.is_zero() {
        return Some(Magnitude::ZERO);
    }
    let exponent = exponent - 4 * fraction.len() as i64;
    rounded(&significant.natural, exponent as i32, false).other_than_zero()
}

/// The digits before and after the point, as one number.
struct Significant {
    natural: BigUint,
    /// The number of digits without leading zeros.
    len: usize,
}

impl Significant {
    /// `None` if there are no digits, or if a character is not a digit.
    fn read(whole: &[u8], fraction: &[u8], base: u32) -> Option<Significant> {
        if whole.is_empty() && fraction.is_empty() {
            return None;
        }
        let mut significant = Significant { natural: BigUint::default(), len: 0 };
        for byte in whole.iter().chain(fraction) {
            let digit = char::from(*byte).to_digit(base)?;
            significant.natural.multiply_add(base, digit);
            significant.len += usize::from(!significant.natural.is_zero());
        }
        Some(significant)
    }
}

impl Magnitude {
    /// `None` for zero and infinity: the number was too small or too large, and was rounded to
    /// them. The callers return early for the number 0.
    fn other_than_zero(self) -> Option<Magnitude> {
        match self {
            Magnitude::ZERO | Magnitude::Infinite => None,
            other => Some(other),
        }
    }
}

/// Splits off the exponent: `mark`, in upper or lower case, and an integer. Without `mark`, the
/// exponent is 0.
fn split_exponent(text: &[u8], mark: u8) -> Option<(&[u8], i64)> {
    let Some(at) = text.iter().position(|byte| byte.eq_ignore_ascii_case(&mark)) else {
        return Some((text, 0));
    };
    let (negative, digits) = split_sign(&text[at + 1..]);
    if digits.is_empty() {
        return None;
    }
    let amount = digits.iter().try_fold(0i64, |amount, byte| {
        let digit = char::from(*byte).to_digit(10)?;
        Some((amount * 10 + i64::from(digit)).min(FARTHEST_EXPONENT))
    })?;
    Some((&text[..at], if negative { -amount } else { amount }))
}

fn split_point(digits: &[u8]) -> (&[u8], &[u8]) {
    match digits.iter().position(|byte| *byte == b'.') {
        Some(at) => (&digits[..at], &digits[at + 1..]),
        None => (digits, &[]),
    }
}
