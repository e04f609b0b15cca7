//! Zero-copy parser for RESP replies, for clients.
//!
//! It supports only RESP2, which is all that a client receives unless it sends HELLO. In RESP2 a map is an
//! array of names and values, and numbers in it are strings ([`Value::number`] reads both forms).

use crate::number::parse_int;

/// Maximum length of a line, such as an integer or an error message.
const LINE_MAX: usize = 64 << 10;
const STRING_MAX: i64 = 512 << 20;
const ITEMS_MAX: i64 = 1 << 24;

/// One RESP value, or the header of an array.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Value<'a> {
    /// `+`: a simple string.
    Word(&'a [u8]),
    /// `-`: an error. Its first word is a machine-readable code.
    Error(&'a [u8]),
    /// `:`: an integer.
    Int(i64),
    /// `$`: a bulk string.
    Text(&'a [u8]),
    /// `$-1` or `*-1`: null.
    Null,
    /// `*`: an array header with the number of values that follow.
    Array(usize),
}

impl<'a> Value<'a> {
    /// The value of an integer, or of a bulk string of digits.
    #[inline]
    #[must_use]
    pub fn number(self) -> Option<i64> {
        match self {
            Value::Int(number) => Some(number),
            Value::Text(text) => parse_int(text),
            _ => None,
        }
    }

    /// The text of a bulk or simple string, if it is UTF-8.
    #[inline]
    #[must_use]
    pub fn text(self) -> Option<&'a str> {
        match self {
            Value::Text(text) | Value::Word(text) => std::str::from_utf8(text).ok(),
            _ => None,
        }
    }
}

/// The reply is not valid RESP2, and the connection can no longer be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the server sent a malformed reply")]
pub struct Malformed;

/// Finds where replies end, without interpreting them. Resumes where it stopped when more bytes arrive.
#[derive(Debug, Default)]
pub struct ReplyScanner {
    offset: usize,
    remaining: usize,
}

impl ReplyScanner {
    pub fn new(replies: usize) -> ReplyScanner {
        ReplyScanner { offset: 0, remaining: replies }
    }

    /// The offset at which the last reply ends, or `None` if it is incomplete.
    pub fn end(&mut self, bytes: &[u8]) -> Result<Option<usize>, Malformed> {
        while self.remaining > 0 {
            let Some((value, after)) = parse_value(bytes, self.offset)? else { return Ok(None) };
            self.offset = after;
            self.remaining -= 1;
            if let Value::Array(items) = value {
                self.remaining += items;
            }
        }
        Ok(Some(self.offset))
    }
}

/// Iterates over the values of complete replies.
#[derive(Debug, Clone)]
pub struct Replies<'a> {
    bytes: &'a [u8],
    offset: usize,
}

impl<'a> Replies<'a> {
    /// Creates an iterator over `bytes`.
    #[must_use]
    pub fn new(bytes: &'a [u8]) -> Replies<'a> {
        Replies { bytes, offset: 0 }
    }

    /// Skips one value, including any nested values.
    pub fn skip_value(&mut self) {
        let mut remaining = 1_usize;
        while remaining > 0 {
            match self.next() {
                Some(Value::Array(items)) => remaining = remaining - 1 + items,
                Some(_) => remaining -= 1,
                None => return,
            }
        }
    }
}

impl<'a> Iterator for Replies<'a> {
    type Item = Value<'a>;

    #[inline]
    fn next(&mut self) -> Option<Value<'a>> {
        let (value, after) = parse_value(self.bytes, self.offset).ok()??;
        self.offset = after;
        Some(value)
    }
}

/// Parses the value at `offset` and returns it with the offset of the next one, or `None` if it is
/// incomplete.
#[inline]
fn parse_value(bytes: &[u8], offset: usize) -> Result<Option<(Value<'_>, usize)>, Malformed> {
    let Some(rest) = bytes.get(offset..).filter(|rest| !rest.is_empty()) else { return Ok(None) };
    let Some(end) = rest.iter().position(|byte| *byte == b'\r') else {
        return if rest.len() > LINE_MAX { Err(Malformed) } else { Ok(None) };
    };
    match rest.get(end + 1) {
        None => return Ok(None),
        Some(b'\n') => {}
        Some(_) => return Err(Malformed),
    }
    let line = &rest[1..end.max(1)];
    let after = offset + end + 2;
    let number = || parse_int(line).ok_or(Malformed);
    let value = match rest[0] {
        b'+' => Value::Word(line),
        b'-' => Value::Error(line),
        b':' => Value::Int(number()?),
        b'$' => match number()? {
            -1 => Value::Null,
            length @ 0..=STRING_MAX => {
                let end = after + length as usize;
                let Some(terminator) = bytes.get(end..end + 2) else { return Ok(None) };
                if terminator != b"\r\n" {
                    return Err(Malformed);
                }
                return Ok(Some((Value::Text(&bytes[after..end]), end + 2)));
            }
            _ => return Err(Malformed),
        },
        b'*' => match number()? {
            -1 => Value::Null,
            items @ 0..=ITEMS_MAX => Value::Array(items as usize),
            _ => return Err(Malformed),
        },
        _ => return Err(Malformed),
    };
    Ok(Some((value, after)))
}

#[doc(hidden)]
#[deprecated = "use `Replies`"]
pub type Answers<'a> = Replies<'a>;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn parses_every_reply_type() {
        let bytes = b"+OK\r\n-ERR no\r\n:42\r\n$2\r\na\n\r\n$-1\r\n*-1\r\n*2\r\n$1\r\n7\r\n*0\r\n";
        let all: Vec<Value<'_>> = Replies::new(bytes).collect();
        let expected = [
            Value::Word(b"OK"),
            Value::Error(b"ERR no"),
            Value::Int(42),
            Value::Text(b"a\n"),
            Value::Null,
            Value::Null,
            Value::Array(2),
            Value::Text(b"7"),
            Value::Array(0),
        ];
        assert_eq!(all, expected);
        assert_eq!((expected[2].number(), expected[7].number()), (Some(42), Some(7)));
        assert_eq!((expected[3].text(), expected[1].text()), (Some("a\n"), None));
    }

    #[test]
    fn skip_value_skips_nested_values() {
        let mut replies = Replies::new(b"*2\r\n*1\r\n:1\r\n*0\r\n:7\r\n");
        replies.skip_value();
        assert_eq!(replies.next(), Some(Value::Int(7)));
        replies.skip_value();
        assert_eq!(replies.next(), None);
    }

    #[test]
    fn scanner_finds_the_end_at_any_split() {
        let bytes = b"*2\r\n$20\r\n0123456789012345678\r\r\n:1\r\n+OK\r\n:9\r\n";
        let end = bytes.len() - b":9\r\n".len();
        let mut scanner = ReplyScanner::new(2);
        for cut in 0..end {
            assert_eq!(scanner.end(&bytes[..cut]), Ok(None), "{cut}");
        }
        assert_eq!(scanner.end(bytes), Ok(Some(end)));
    }

    #[test]
    fn malformed_replies_are_errors() {
        for bytes in [
            &b"\r\n"[..],
            b":x\r\n",
            b"!3\r\nabc\r\n",
            b"$3\r\nabcd\r\n",
            b"$9999999999\r\n",
            b"$-2\r\n",
            b"*-2\r\n",
            b"*99999999\r\n",
            b"+a\rb\r\n",
        ] {
            assert_eq!(ReplyScanner::new(1).end(bytes), Err(Malformed), "{}", bytes.escape_ascii());
        }
        assert_eq!(ReplyScanner::new(1).end(&[b'+'; LINE_MAX + 2]), Err(Malformed), "line length is limited");
    }

    proptest! {
        #[test]
        fn scanner_and_iterator_agree_on_arbitrary_bytes(bytes in proptest::collection::vec(prop_oneof![any::<u8>(), Just(b'\r'), Just(b'\n'), Just(b'*'), Just(b'$'), Just(b'1')], 0..200)) {
            if let Ok(Some(end)) = ReplyScanner::new(1).end(&bytes) {
                let mut replies = Replies::new(&bytes[..end]);
                replies.skip_value();
                prop_assert_eq!(replies.next(), None);
            }
        }
    }
}
