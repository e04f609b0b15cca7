//! Encodes replies in RESP2 or RESP3.

use std::io::Write;

use crate::number::{Digits, push_int, push_line};

/// The protocol version of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Protocol {
    /// RESP2, the default for a new connection.
    #[default]
    Two,
    /// RESP3, selected by `HELLO 3`. Adds maps, sets, doubles and booleans.
    Three,
}

impl Protocol {
    /// The version number, as used by `HELLO`.
    #[must_use]
    pub fn number(self) -> i64 {
        match self {
            Protocol::Two => 2,
            Protocol::Three => 3,
        }
    }
}

/// Appends replies to a buffer. In RESP2, types that only RESP3 has are downgraded as in Redis: a map becomes
/// an array of twice the length, a double a bulk string, and a boolean 0 or 1.
#[derive(Debug)]
pub struct Reply<'o> {
    out: &'o mut Vec<u8>,
    protocol: Protocol,
}

impl<'o> Reply<'o> {
    /// Appends to `out`.
    pub fn new(out: &'o mut Vec<u8>, protocol: Protocol) -> Reply<'o> {
        Reply { out, protocol }
    }

    /// The protocol version in use.
    #[must_use]
    pub fn protocol(&self) -> Protocol {
        self.protocol
    }

    /// Switches the protocol version for later replies.
    pub fn set_protocol(&mut self, protocol: Protocol) {
        self.protocol = protocol;
    }

    /// The buffer's length, including its earlier contents.
    #[must_use]
    pub fn len(&self) -> usize {
        self.out.len()
    }

    /// Whether the buffer is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.out.is_empty()
    }

    /// Discards everything after the first `len` bytes.
    pub fn truncate(&mut self, len: usize) {
        self.out.truncate(len);
    }

    /// Appends already encoded replies.
    #[inline]
    pub fn raw(&mut self, bytes: &[u8]) {
        self.out.extend_from_slice(bytes);
    }

    #[inline(always)]
    fn header(&mut self, marker: u8, number: u64) {
        // Nearly all lengths have one or two digits, and fixed-size copies are inlined.
        match number {
            0..10 => self.out.extend_from_slice(&[marker, b'0' + number as u8, b'\r', b'\n']),
            10..100 => {
                let tens = b'0' + number as u8 / 10;
                let ones = b'0' + number as u8 % 10;
                self.out.extend_from_slice(&[marker, tens, ones, b'\r', b'\n']);
            }
            _ => push_line(self.out, marker, number),
        }
    }

    /// A simple string, such as OK. It must not contain CR or LF.
    pub fn simple(&mut self, text: &str) {
        self.out.push(b'+');
        self.out.extend_from_slice(text.as_bytes());
        self.out.extend_from_slice(b"\r\n");
    }

    /// OK.
    #[inline]
    pub fn ok(&mut self) {
        self.out.extend_from_slice(b"+OK\r\n");
    }

    /// An error: an uppercase code, then a human-readable message. CR and LF are replaced with spaces.
    pub fn error(&mut self, message: impl AsRef<[u8]>) {
        self.out.push(b'-');
        let sanitize = |byte: &u8| if matches!(byte, b'\r' | b'\n') { b' ' } else { *byte };
        self.out.extend(message.as_ref().iter().map(sanitize));
        self.out.extend_from_slice(b"\r\n");
    }

    /// An integer.
    #[inline(always)]
    pub fn int(&mut self, value: i64) {
        if value < 0 {
            self.out.push(b':');
            push_int(self.out, value);
            self.out.extend_from_slice(b"\r\n");
        } else {
            self.header(b':', value.unsigned_abs());
        }
    }

    /// A bulk string.
    #[inline(always)]
    pub fn bulk(&mut self, bytes: &[u8]) {
        // Reserve once for the header, data and terminator.
        self.out.reserve(bytes.len() + 32);
        self.header(b'$', bytes.len() as u64);
        self.out.extend_from_slice(bytes);
        self.out.extend_from_slice(b"\r\n");
    }

    /// Map entries whose keys and values are bulk strings.
    pub(crate) fn pairs(&mut self, pairs: &[(&str, &str)]) {
        for (key, value) in pairs {
            self.bulk(key.as_bytes());
            self.bulk(value.as_bytes());
        }
    }

    /// An integer as a bulk string.
    #[inline]
    pub fn bulk_int(&mut self, value: i64) {
        let digits = Digits::of(value.unsigned_abs());
        let digits = digits.text();
        self.header(b'$', digits.len() as u64 + u64::from(value < 0));
        if value < 0 {
            self.out.push(b'-');
        }
        self.out.extend_from_slice(digits);
        self.out.extend_from_slice(b"\r\n");
    }

    /// A null in place of a single value.
    #[inline]
    pub fn null(&mut self) {
        self.out.extend_from_slice(match self.protocol {
            Protocol::Two => b"$-1\r\n",
            Protocol::Three => b"_\r\n",
        });
    }

    /// A null in place of an array or map.
    #[inline]
    pub fn null_array(&mut self) {
        self.out.extend_from_slice(match self.protocol {
            Protocol::Two => b"*-1\r\n",
            Protocol::Three => b"_\r\n",
        });
    }

    /// The header of an array of `len` values.
    #[inline]
    pub fn array(&mut self, len: usize) {
        self.header(b'*', len as u64);
    }

    /// The header of a map of `pairs` key-value pairs.
    #[inline]
    pub fn map(&mut self, pairs: usize) {
        match self.protocol {
            Protocol::Two => self.header(b'*', 2 * pairs as u64),
            Protocol::Three => self.header(b'%', pairs as u64),
        }
    }

    /// The header of a set of `len` distinct, unordered values.
    #[inline]
    pub fn set(&mut self, len: usize) {
        self.header(if self.protocol == Protocol::Two { b'*' } else { b'~' }, len as u64);
    }

    /// The header of an out-of-band push message of `len` values.
    #[inline]
    pub fn push(&mut self, len: usize) {
        self.header(if self.protocol == Protocol::Two { b'*' } else { b'>' }, len as u64);
    }

    /// A double, in the shortest form that round-trips.
    pub fn double(&mut self, value: f64) {
        let mut text = [0; 32];
        let text = double_text(value, &mut text);
        match self.protocol {
            Protocol::Two => self.bulk(text),
            Protocol::Three => {
                self.out.push(b',');
                self.out.extend_from_slice(text);
                self.out.extend_from_slice(b"\r\n");
            }
        }
    }

    /// A boolean.
    #[inline]
    pub fn boolean(&mut self, value: bool) {
        self.out.extend_from_slice(match (self.protocol, value) {
            (Protocol::Two, true) => b":1\r\n",
            (Protocol::Two, false) => b":0\r\n",
            (Protocol::Three, true) => b"#t\r\n",
            (Protocol::Three, false) => b"#f\r\n",
        });
    }

    /// A verbatim string: human-readable text that clients display as is.
    pub fn verbatim(&mut self, text: &str) {
        match self.protocol {
            Protocol::Two => self.bulk(text.as_bytes()),
            Protocol::Three => {
                self.header(b'=', text.len() as u64 + 4);
                self.out.extend_from_slice(b"txt:");
                self.out.extend_from_slice(text.as_bytes());
                self.out.extend_from_slice(b"\r\n");
            }
        }
    }
}

/// Formats a double, with Redis's spelling of the special values: `inf`, `-inf`, `nan`.
fn double_text(value: f64, buffer: &mut [u8; 32]) -> &[u8] {
    if value.is_nan() {
        return b"nan";
    }
    if value.is_infinite() {
        return if value > 0.0 { b"inf" } else { b"-inf" };
    }
    let len = {
        let mut left = &mut buffer[..];
        // Outside this range plain notation could take hundreds of digits; 17 digits and an exponent always
        // fit.
        let is_plain = value == 0.0 || (1e-5..1e17).contains(&value.abs());
        let written = if is_plain { write!(left, "{value}") } else { write!(left, "{value:e}") };
        debug_assert!(written.is_ok(), "{value:e} does not fit");
        32 - left.len()
    };
    &buffer[..len]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encode_both(write: impl Fn(&mut Reply<'_>)) -> [String; 2] {
        [Protocol::Two, Protocol::Three].map(|protocol| {
            let mut out = Vec::new();
            write(&mut Reply::new(&mut out, protocol));
            String::from_utf8(out).unwrap()
        })
    }

    #[test]
    fn common_types_encode_the_same_in_both_versions() {
        let cases = [
            (encode_both(|r| r.simple("PONG")), "+PONG\r\n"),
            (encode_both(|r| r.ok()), "+OK\r\n"),
            (encode_both(|r| r.error("ERR no\r\nway")), "-ERR no  way\r\n"),
            (encode_both(|r| r.int(-12)), ":-12\r\n"),
            (encode_both(|r| r.int(i64::MIN)), ":-9223372036854775808\r\n"),
            (encode_both(|r| r.int(i64::MAX)), ":9223372036854775807\r\n"),
            (encode_both(|r| r.bulk(b"a\r\nb")), "$4\r\na\r\nb\r\n"),
            (encode_both(|r| r.bulk(b"")), "$0\r\n\r\n"),
            (encode_both(|r| r.bulk_int(-105)), "$4\r\n-105\r\n"),
            (encode_both(|r| r.array(3)), "*3\r\n"),
        ];
        for (actual, expected) in cases {
            assert_eq!(actual, [expected, expected]);
        }
    }

    #[test]
    fn resp3_types_are_downgraded_in_resp2() {
        let cases = [
            (encode_both(|r| r.null()), "$-1\r\n", "_\r\n"),
            (encode_both(|r| r.null_array()), "*-1\r\n", "_\r\n"),
            (encode_both(|r| r.map(2)), "*4\r\n", "%2\r\n"),
            (encode_both(|r| r.set(2)), "*2\r\n", "~2\r\n"),
            (encode_both(|r| r.push(2)), "*2\r\n", ">2\r\n"),
            (encode_both(|r| r.boolean(true)), ":1\r\n", "#t\r\n"),
            (encode_both(|r| r.boolean(false)), ":0\r\n", "#f\r\n"),
            (encode_both(|r| r.double(1.5)), "$3\r\n1.5\r\n", ",1.5\r\n"),
            (encode_both(|r| r.double(f64::NEG_INFINITY)), "$4\r\n-inf\r\n", ",-inf\r\n"),
            (encode_both(|r| r.double(f64::NAN)), "$3\r\nnan\r\n", ",nan\r\n"),
            (encode_both(|r| r.verbatim("hi")), "$2\r\nhi\r\n", "=6\r\ntxt:hi\r\n"),
        ];
        for (actual, two, three) in cases {
            assert_eq!(actual, [two, three]);
        }
    }

    #[test]
    fn doubles_fit_the_buffer_and_round_trip() {
        for value in
            [f64::MAX, f64::MIN, f64::MIN_POSITIVE, 5e-324, -0.0, 1e17, 1e16, 1e-5, 0.1 + 0.2, 123_456.75]
        {
            let text = encode_both(|r| r.double(value))[1].clone();
            assert_eq!(text[1..].trim_end().parse::<f64>().unwrap(), value, "{text}");
        }
    }
}
