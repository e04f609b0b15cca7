//! Decimal integers, parsed as strictly as in Redis and formatted without allocation.

/// Maximum length of an integer in Redis: a sign and 20 digits.
const DIGITS_MAX: usize = 21;

/// Parses an `i64` as Redis does: no plus sign, whitespace, leading zero or overflow.
#[must_use]
pub fn parse_int(text: &[u8]) -> Option<i64> {
    if text.is_empty() || text.len() > DIGITS_MAX {
        return None;
    }
    if text == b"0" {
        return Some(0);
    }
    let (is_negative, digits) = match text.strip_prefix(b"-") {
        Some(digits) => (true, digits),
        None => (false, text),
    };
    if !matches!(digits.first(), Some(b'1'..=b'9')) {
        return None;
    }
    let (chunks, rest) = digits.as_chunks::<8>();
    let mut value = 0_u64;
    for digits in chunks {
        value = value.checked_mul(TEN_POW_8)?.checked_add(parse_eight(*digits)?)?;
    }
    for digit in rest {
        let digit = digit.wrapping_sub(b'0');
        if digit > 9 {
            return None;
        }
        value = value.checked_mul(10)?.checked_add(u64::from(digit))?;
    }
    if is_negative { 0_i64.checked_sub_unsigned(value) } else { i64::try_from(value).ok() }
}

/// Digits are converted eight at a time in one register (SWAR). Ids have 19 digits, and converting them one
/// by one takes longer than looking up the object.
const TEN_POW_8: u64 = 100_000_000;

/// Parses eight digits by combining adjacent digits, then adjacent pairs, then the two halves.
#[inline]
fn parse_eight(digits: [u8; 8]) -> Option<u64> {
    let digits = u64::from_le_bytes(digits);
    // A digit's high nibble is 3, and stays 3 when 6 is added. Anything above 9 carries.
    let upper = digits & 0xF0F0_F0F0_F0F0_F0F0;
    let raised = digits.wrapping_add(0x0606_0606_0606_0606) & 0xF0F0_F0F0_F0F0_F0F0;
    if upper | raised >> 4 != 0x3333_3333_3333_3333 {
        return None;
    }
    let ones = digits & 0x0F0F_0F0F_0F0F_0F0F;
    let pairs = (ones.wrapping_mul(1 + (10 << 8)) >> 8) & 0x00FF_00FF_00FF_00FF;
    let fours = (pairs.wrapping_mul(1 + (100 << 16)) >> 16) & 0x0000_FFFF_0000_FFFF;
    Some(fours.wrapping_mul(1 + (10_000 << 32)) >> 32)
}

/// The inverse of [`parse_eight`]: the eight digit values of a number below [`TEN_POW_8`], one per byte, most
/// significant in the lowest byte.
#[inline]
fn split_eight(value: u64) -> u64 {
    let fours = (value / 10_000) | ((value % 10_000) << 32);
    // Multiply and shift to divide both halves by 100, exact up to 9,999. Likewise by 10 below, exact up to
    // 99.
    let hundreds = ((fours * 10_486) >> 20) & 0x0000_007F_0000_007F;
    let pairs = hundreds | ((fours - 100 * hundreds) << 16);
    let tens = ((pairs * 103) >> 10) & 0x000F_000F_000F_000F;
    tens | ((pairs - 10 * tens) << 8)
}

/// The maximum digit count rounded up to a multiple of eight, because digits are always written eight at a
/// time.
const BUFFER_LEN: usize = 24;

const POWERS_OF_TEN: [u64; 20] = {
    let mut powers = [1; 20];
    let mut n = 1;
    while n < powers.len() {
        powers[n] = 10 * powers[n - 1];
        n += 1;
    }
    powers
};

#[inline]
fn digit_count(value: u64) -> usize {
    // Treat 0 as 1. Setting the low bit changes no other number's digit count.
    let value = value | 1;
    // log10(2) is about 1233/4096, close enough for 64 bits. The estimate may be one too low.
    let estimate = ((value.ilog2() as usize + 1) * 1233) >> 12;
    estimate + usize::from(value >= POWERS_OF_TEN[estimate])
}

/// Writes the digits of `value` and returns their count. The count is computed first and independently, so
/// that later writes need not wait for the digits and nothing just stored is read back.
#[inline(always)]
fn write_digits(buffer: &mut [u8; BUFFER_LEN], value: u64) -> usize {
    let len = digit_count(value);
    let text = |value: u64| split_eight(value) | 0x3030_3030_3030_3030;
    let rest = value / TEN_POW_8;
    let last = value % TEN_POW_8;
    let leading = match len {
        0..=8 => last,
        9..=16 => rest,
        _ => rest / TEN_POW_8,
    };
    // Shift out the leading zeros.
    buffer[..8].copy_from_slice(&(text(leading) >> (8 * (len.wrapping_neg() % 8))).to_le_bytes());
    if len > 16 {
        buffer[len - 16..len - 8].copy_from_slice(&text(rest % TEN_POW_8).to_le_bytes());
    }
    if len > 8 {
        buffer[len - 8..len].copy_from_slice(&text(last).to_le_bytes());
    }
    len
}

/// The decimal digits of a number, on the stack.
#[derive(Debug, Clone, Copy)]
pub struct Digits {
    bytes: [u8; BUFFER_LEN],
    len: u8,
}

impl Digits {
    /// Formats `value`.
    #[inline]
    #[must_use]
    pub fn of(value: u64) -> Digits {
        let mut bytes = [0; BUFFER_LEN];
        let len = write_digits(&mut bytes, value) as u8;
        Digits { bytes, len }
    }

    /// The digits as ASCII.
    #[inline]
    #[must_use]
    pub fn text(&self) -> &[u8] {
        &self.bytes[..usize::from(self.len)]
    }
}

/// Appends `value` in decimal.
#[inline]
pub fn push_int(out: &mut Vec<u8>, value: i64) {
    if value < 0 {
        out.push(b'-');
    }
    out.extend_from_slice(Digits::of(value.unsigned_abs()).text());
}

/// Appends a marker, a number and CRLF. Not inlined, so that callers that mostly write short numbers stay
/// small enough to inline.
#[inline(never)]
pub(crate) fn push_line(out: &mut Vec<u8>, marker: u8, value: u64) {
    let begin = out.len() + 1;
    out.extend_from_slice(&[marker; 1 + BUFFER_LEN + 2]);
    let buffer = out[begin..].first_chunk_mut().expect("the buffer was just extended");
    let end = begin + write_digits(buffer, value);
    out[end..end + 2].copy_from_slice(b"\r\n");
    out.truncate(end + 2);
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn parse_int_accepts_only_canonical_form() {
        for (text, value) in [
            ("0", Some(0)),
            ("7", Some(7)),
            ("-1", Some(-1)),
            ("9223372036854775807", Some(i64::MAX)),
            ("-9223372036854775808", Some(i64::MIN)),
            ("9223372036854775808", None),
            ("-9223372036854775809", None),
            ("99999999999999999999999", None),
            ("", None),
            ("-", None),
            ("-0", None),
            ("+1", None),
            ("01", None),
            (" 1", None),
            ("1 ", None),
            ("1a", None),
        ] {
            assert_eq!(parse_int(text.as_bytes()), value, "{text:?}");
        }
    }

    proptest! {
        #[test]
        fn integers_round_trip(value: i64) {
            let mut text = Vec::new();
            push_int(&mut text, value);
            prop_assert_eq!(text.clone(), value.to_string().into_bytes());
            prop_assert_eq!(parse_int(&text), Some(value));
        }
    }
}
