//! Accepts control characters in field values, as nginx and HAProxy do. Cookies sometimes have them.
//!
//! httparse refuses them, so a head that it has refused is parsed again from a copy in which they are masked. NUL, CR
//! and LF stay errors (RFC 9110 §5.5), and so does any control character in a field that the engine interprets.

use httparse::Header;

use crate::fields::{self, Managed};

/// A copy of the head at the start of `input`, with a letter in place of each tolerated control character.
pub(super) fn mask(input: &[u8]) -> Vec<u8> {
    let mut masked = Vec::new();
    let mut has_started = false;
    for line in input.split_inclusive(|byte| *byte == b'\n') {
        let (name, value) = line.split_at(memchr::memchr(b':', line).unwrap_or(line.len()));
        masked.extend_from_slice(name);
        let name = name.trim_ascii_end();
        let is_opaque = fields::is_token(name) && Managed::of(name).is_none();
        masked.extend(value.iter().map(|byte| if is_opaque && is_tolerated(*byte) { b'x' } else { *byte }));

        let is_empty = matches!(line, b"\r\n" | b"\n");
        if is_empty && has_started {
            break;
        }
        has_started |= !is_empty;
    }
    masked
}

/// Points the values that were parsed from `masked` at the same bytes of `original`.
pub(super) fn unmask<'a>(headers: &mut [Header<'a>], masked: &[u8], original: &'a [u8]) {
    for header in headers.iter_mut().filter(|header| !header.value.is_empty()) {
        let start = header.value.as_ptr().addr() - masked.as_ptr().addr();
        header.value = &original[start..start + header.value.len()];
    }
}

fn is_tolerated(byte: u8) -> bool {
    byte.is_ascii_control() && !matches!(byte, 0 | b'\t' | b'\r' | b'\n')
}
