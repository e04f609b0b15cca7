//! Variable-length integers, as in protobuf: seven bits per byte, least significant first; the high bit means
//! that more follow. Stored formats depend on this encoding.

const BYTES_MAX: usize = 10;

/// Appends a number.
#[inline]
pub fn put(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// Returns the first number and the bytes after it; `None` if it is incomplete or exceeds 64 bits.
#[inline]
#[must_use]
pub fn split(bytes: &[u8]) -> Option<(u64, &[u8])> {
    if let [small @ ..0x80, rest @ ..] = bytes {
        return Some((u64::from(*small), rest));
    }
    let mut number = 0_u64;
    for (at, byte) in bytes.iter().take(BYTES_MAX).enumerate() {
        let bits = u64::from(byte & 0x7F);
        let shifted = bits << (7 * at);
        // The tenth byte has room for one bit.
        if shifted >> (7 * at) != bits {
            return None;
        }
        number |= shifted;
        if byte & 0x80 == 0 {
            return Some((number, &bytes[at + 1..]));
        }
    }
    None
}

/// Removes the first number from `bytes`. Unlike [`split`], it ignores excess bits in the tenth byte.
#[inline]
pub fn take_wrapping(bytes: &mut &[u8]) -> Option<u64> {
    let last = bytes.iter().take(BYTES_MAX).position(|byte| *byte < 0x80)?;
    Some(bytes.split_off(..=last)?.iter().rfold(0, |number, byte| number << 7 | u64::from(byte & 0x7f)))
}
