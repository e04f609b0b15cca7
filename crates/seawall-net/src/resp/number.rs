//! Whole numbers in text, read as strictly as Redis reads them and written without allocation.

/// Longest number Redis looks at: a sign and 20 digits.
const DIGITS_MAX: usize = 21;

/// Reads a number as Redis does: no plus sign, no blank, no leading zero, nothing beyond 64 bits.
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
    let (eights, rest) = digits.as_chunks::<8>();
    let mut value = 0_u64;
    for digits in eights {
        value = value.checked_mul(EIGHT)?.checked_add(read_eight(*digits)?)?;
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

/// One more than eight digits can say. Ids have 19 digits, and one after the other they take longer than looking an
/// object up; eight fit in a register, and all of them change at once.
const EIGHT: u64 = 100_000_000;

/// What eight digits say. Neighbours are put together, then neighbours of those, then the two halves.
#[inline]
fn read_eight(digits: [u8; 8]) -> Option<u64> {
    let digits = u64::from_le_bytes(digits);
    // A digit's upper half is 3, also when 6 is added: beyond 9 that carries.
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

/// The eight digits of a number below [`EIGHT`], each in a byte of its own, the first one lowest: the same way back.
#[inline]
fn eight(value: u64) -> u64 {
    let fours = (value / 10_000) | ((value % 10_000) << 32);
    // A multiplication and a shift divide both halves by 100: true up to 9,999. Below the same by 10, up to 99.
    let hundreds = ((fours * 10_486) >> 20) & 0x0000_007F_0000_007F;
    let pairs = hundreds | ((fours - 100 * hundreds) << 16);
    let tens = ((pairs * 103) >> 10) & 0x000F_000F_000F_000F;
    tens | ((pairs - 10 * tens) << 8)
}

/// Most digits there are, in whole eights: they are written eight at a time, also where fewer are meant.
const ROOM: usize = 24;

/// 1, 10, 100 and so on.
const POWERS: [u64; 20] = {
    let mut powers = [1; 20];
    let mut n = 1;
    while n < powers.len() {
        powers[n] = 10 * powers[n - 1];
        n += 1;
    }
    powers
};

/// How many digits a number has.
#[inline]
fn count(value: u64) -> usize {
    // Zero has one, as 1 does; no other number has more for being odd.
    let value = value | 1;
    // The logarithm of 2 is 1233/4096, near enough for 64 bits; it may be one too few.
    let guess = ((value.ilog2() as usize + 1) * 1233) >> 12;
    guess + usize::from(value >= POWERS[guess])
}

/// Puts the digits of a number into `room`; how many there are. That is known long before what they are, so that
/// what comes behind them need not wait, and nothing is read back that was just written.
#[inline(always)]
fn put(room: &mut [u8; ROOM], value: u64) -> usize {
    let len = count(value);
    let text = |value: u64| eight(value) | 0x3030_3030_3030_3030;
    let (rest, last) = (value / EIGHT, value % EIGHT);
    let begin = match len {
        0..=8 => last,
        9..=16 => rest,
        _ => rest / EIGHT,
    };
    // Without the zeros before the first digit.
    room[..8].copy_from_slice(&(text(begin) >> (8 * (len.wrapping_neg() % 8))).to_le_bytes());
    if len > 16 {
        room[len - 16..len - 8].copy_from_slice(&text(rest % EIGHT).to_le_bytes());
    }
    if len > 8 {
        room[len - 8..len].copy_from_slice(&text(last).to_le_bytes());
    }
    len
}

/// The digits of a number, on the stack.
#[derive(Debug, Clone, Copy)]
pub struct Digits {
    bytes: [u8; ROOM],
    len: u8,
}

impl Digits {
    /// Of this number.
    #[inline]
    #[must_use]
    pub fn of(value: u64) -> Digits {
        let mut bytes = [0; ROOM];
        let len = put(&mut bytes, value) as u8;
        Digits { bytes, len }
    }

    /// As text.
    #[inline]
    #[must_use]
    pub fn text(&self) -> &[u8] {
        &self.bytes[..usize::from(self.len)]
    }
}

/// Writes a number.
#[inline]
pub fn push_int(out: &mut Vec<u8>, value: i64) {
    if value < 0 {
        out.push(b'-');
    }
    out.extend_from_slice(Digits::of(value.unsigned_abs()).text());
}

/// Writes a line of a marker and a number. Apart, so that who mostly writes short ones stays small enough to be inlined.
#[inline(never)]
pub(super) fn push_line(out: &mut Vec<u8>, marker: u8, value: u64) {
    let begin = out.len() + 1;
    out.extend_from_slice(&[marker; 1 + ROOM + 2]);
    let room = out[begin..].first_chunk_mut().expect("it was just made");
    let end = begin + put(room, value);
    out[end..end + 2].copy_from_slice(b"\r\n");
    out.truncate(end + 2);
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn only_the_one_way_to_write_a_number_is_read() {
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
        fn what_is_written_is_read(value: i64) {
            let mut text = Vec::new();
            push_int(&mut text, value);
            prop_assert_eq!(text.clone(), value.to_string().into_bytes());
            prop_assert_eq!(parse_int(&text), Some(value));
        }
    }
}
