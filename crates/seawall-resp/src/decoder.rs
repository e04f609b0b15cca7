//! Incremental RESP command decoder. The input may be split at any byte.

use std::fmt;
use std::ops::Range;

use crate::inline;
use crate::number::parse_int;

/// Maximum line length, as in Redis: an inline command or a length prefix.
pub const LINE_MAX: usize = 64 * 1024;
/// Maximum arguments per command, including its name. Redis allows 2^31; no Seawall command names more than
/// 10,000 items.
pub const ARGS_MAX: u32 = 65_536;
/// Maximum size of a command, in bytes.
pub const REQUEST_MAX: usize = 1 << 20;
/// Maximum arguments before authentication, where that is required. Same as Redis.
const UNAUTHENTICATED_ARGS_MAX: i64 = 10;
/// Maximum argument length before authentication. Same as Redis.
const UNAUTHENTICATED_BULK_MAX: i64 = 16_384;
const SPANS_RETAINED: usize = 64;
const LINE_RETAINED: usize = 1024;

/// Size limits for a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Maximum arguments, including the name. Exceeding it is an "invalid multibulk length".
    pub args_max: u32,
    /// Maximum encoded size in bytes. An argument that exceeds it has an "invalid bulk length".
    pub request_max: usize,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits { args_max: ARGS_MAX, request_max: REQUEST_MAX }
    }
}

/// A protocol violation that closes the connection. The messages are Redis's, which client libraries
/// recognize.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProtocolError {
    /// An inline command exceeds [`LINE_MAX`].
    LongLine,
    /// An inline command has unbalanced quotes.
    Quotes,
    /// The argument count line exceeds [`LINE_MAX`].
    LongCount,
    /// The argument count is invalid or too large.
    Count,
    /// Too many arguments for an unauthenticated client.
    StrangerCount,
    /// An argument starts with this byte instead of `$`.
    Marker(u8),
    /// An argument's length line exceeds [`LINE_MAX`].
    LongLength,
    /// An argument's length is invalid or too large.
    Length,
    /// An argument is too long for an unauthenticated client.
    StrangerLength,
}

impl ProtocolError {
    /// Appends the error message, without the `ERR` prefix. It is bytes because it may quote an arbitrary
    /// input byte.
    pub fn write_message(self, out: &mut Vec<u8>) {
        let message = match self {
            ProtocolError::LongLine => "too big inline request",
            ProtocolError::Quotes => "unbalanced quotes in request",
            ProtocolError::LongCount => "too big mbulk count string",
            ProtocolError::Count => "invalid multibulk length",
            ProtocolError::StrangerCount => "unauthenticated multibulk length",
            ProtocolError::Marker(_) => "expected '$', got '",
            ProtocolError::LongLength => "too big bulk count string",
            ProtocolError::Length => "invalid bulk length",
            ProtocolError::StrangerLength => "unauthenticated bulk length",
        };
        out.extend_from_slice(b"Protocol error: ");
        out.extend_from_slice(message.as_bytes());
        if let ProtocolError::Marker(byte) = self {
            // An error reply must be a single line.
            out.push(if matches!(byte, b'\r' | b'\n') { b' ' } else { byte });
            out.push(b'\'');
        }
    }
}

impl fmt::Display for ProtocolError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut message = Vec::new();
        self.write_message(&mut message);
        f.write_str(&String::from_utf8_lossy(&message))
    }
}

impl std::error::Error for ProtocolError {}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Span {
    begin: u32,
    end: u32,
}

impl Span {
    /// Commands are far smaller than 4 GiB, so the casts are lossless.
    pub(crate) fn new(begin: usize, end: usize) -> Span {
        Span { begin: begin as u32, end: end as u32 }
    }

    pub(crate) fn range(self) -> Range<usize> {
        self.begin as usize..self.end as usize
    }
}

/// The decoding state of one connection. The caller buffers the bytes of a partial command.
#[derive(Debug)]
pub struct Decoder {
    limits: Limits,
    is_unauthenticated: bool,
    /// The arguments decoded so far, relative to the start of the command.
    spans: Vec<Span>,
    missing: u32,
    /// How far the command has been parsed.
    offset: usize,
    /// Length of the argument that starts at `offset`, once known.
    bulk: Option<usize>,
    /// Bytes after `offset` already searched for a line ending.
    searched: usize,
    /// The unescaped arguments of an inline command.
    inline_args: Vec<u8>,
}

/// The result of [`Decoder::decode`].
#[derive(Debug)]
pub struct Decoded<'d> {
    /// Bytes consumed, including the command. Pass the rest to the next call.
    pub bytes: usize,
    /// The next command, if it is complete.
    pub command: Option<Command<'d>>,
}

/// A command and its arguments, borrowed from the input.
#[derive(Debug, Clone, Copy)]
pub struct Command<'d> {
    bytes: &'d [u8],
    spans: &'d [Span],
}

impl<'d> Command<'d> {
    /// The number of arguments, including the name: at least one.
    #[must_use]
    #[expect(clippy::len_without_is_empty, reason = "a command has a name")]
    pub fn len(&self) -> usize {
        self.spans.len()
    }

    /// The n-th argument; 0 is the name.
    #[inline]
    #[must_use]
    pub fn get(&self, n: usize) -> Option<&'d [u8]> {
        self.spans.get(n).and_then(|span| self.bytes.get(span.range()))
    }

    /// The command name.
    #[inline]
    #[must_use]
    pub fn name(&self) -> &'d [u8] {
        self.get(0).unwrap_or_default()
    }

    /// All arguments from the n-th on.
    pub fn from(&self, n: usize) -> impl Iterator<Item = &'d [u8]> + Clone + use<'d> {
        let bytes = self.bytes;
        self.spans.get(n..).unwrap_or_default().iter().filter_map(move |span| bytes.get(span.range()))
    }
}

/// A parsed length prefix, and the offset after its line.
struct Length {
    /// `None` if it is not a valid integer.
    value: Option<i64>,
    end: usize,
}

impl Default for Decoder {
    fn default() -> Decoder {
        Decoder::new(Limits::default())
    }
}

impl Decoder {
    /// Creates a decoder for a new connection.
    #[must_use]
    pub fn new(limits: Limits) -> Decoder {
        Decoder {
            limits,
            is_unauthenticated: false,
            spans: Vec::new(),
            missing: 0,
            offset: 0,
            bulk: None,
            searched: 0,
            inline_args: Vec::new(),
        }
    }

    /// Sets whether the client has yet to authenticate. Until it does, tighter size limits apply.
    pub fn set_unauthenticated(&mut self, is_unauthenticated: bool) {
        self.is_unauthenticated = is_unauthenticated;
    }

    /// Heap memory held by the decoder, in bytes.
    #[must_use]
    pub fn heap_size(&self) -> usize {
        self.spans.capacity() * size_of::<Span>() + self.inline_args.capacity()
    }

    /// Decodes the next command from `unread`, which must hold all input not yet consumed. A partial command
    /// is parsed only once, not again each time more input arrives.
    ///
    /// # Errors
    /// [`ProtocolError`]: the rest of the input cannot be decoded, and the connection must be closed.
    #[inline]
    pub fn decode<'d>(&'d mut self, unread: &'d [u8]) -> Result<Decoded<'d>, ProtocolError> {
        let mut begin = 0;
        while let Some(first) = unread.get(begin) {
            let bytes = &unread[begin..];
            if self.offset == 0 && self.searched == 0 {
                self.reset();
            }
            let is_inline = *first != b'*';
            let end = if is_inline { self.parse_inline(bytes)? } else { self.parse_multibulk(bytes)? };
            let Some(end) = end else { break };
            (self.offset, self.searched) = (0, 0);
            if !self.spans.is_empty() {
                let bytes = if is_inline { &self.inline_args[..] } else { bytes };
                return Ok(Decoded {
                    bytes: begin + end,
                    command: Some(Command { bytes, spans: &self.spans }),
                });
            }
            // Redis ignores empty lines and empty arrays.
            begin += end;
        }
        if self.offset == 0 && self.searched == 0 {
            // A connection that now goes idle should not retain a large command's memory.
            self.reset();
        }
        Ok(Decoded { bytes: begin, command: None })
    }

    /// Clears the last command and releases excess capacity.
    fn reset(&mut self) {
        self.spans.clear();
        self.inline_args.clear();
        if self.spans.capacity() > SPANS_RETAINED {
            self.spans.shrink_to(SPANS_RETAINED);
        }
        if self.inline_args.capacity() > LINE_RETAINED {
            self.inline_args.shrink_to(LINE_RETAINED);
        }
    }

    /// Parses an inline command. Returns its end offset once it is complete.
    fn parse_inline(&mut self, bytes: &[u8]) -> Result<Option<usize>, ProtocolError> {
        let Some(newline) = self.search(bytes, b'\n', ProtocolError::LongLine)? else { return Ok(None) };
        let line = &bytes[..newline];
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        if !inline::split(line, &mut self.inline_args, &mut self.spans) {
            return Err(ProtocolError::Quotes);
        }
        Ok(Some(newline + 1))
    }

    /// Parses a multibulk command. Returns its end offset once it is complete.
    #[inline]
    fn parse_multibulk(&mut self, bytes: &[u8]) -> Result<Option<usize>, ProtocolError> {
        if self.offset == 0 {
            let Some(count) = self.parse_length(bytes, ProtocolError::LongCount)? else { return Ok(None) };
            match count.value {
                Some(n)
                    if n > UNAUTHENTICATED_ARGS_MAX
                        && self.is_unauthenticated
                        && n <= i64::from(self.limits.args_max) =>
                {
                    return Err(ProtocolError::StrangerCount);
                }
                Some(n) if n <= i64::from(self.limits.args_max) => self.missing = n.max(0) as u32,
                _ => return Err(ProtocolError::Count),
            }
            self.offset = count.end;
        }
        while self.missing > 0 {
            let length = match self.bulk {
                Some(length) => length,
                None => {
                    let Some(length) = self.parse_length(bytes, ProtocolError::LongLength)? else {
                        return Ok(None);
                    };
                    let length = self.check_bulk_length(bytes, &length)?;
                    self.bulk = Some(length);
                    length
                }
            };
            // The next two bytes should be CRLF, but Redis does not check them.
            let end = self.offset + length;
            if bytes.len() < end + 2 {
                return Ok(None);
            }
            self.spans.push(Span::new(self.offset, end));
            self.offset = end + 2;
            self.bulk = None;
            self.missing -= 1;
        }
        Ok(Some(self.offset))
    }

    /// Validates an argument's marker and length, and advances to its first byte.
    #[inline]
    fn check_bulk_length(&mut self, bytes: &[u8], length: &Length) -> Result<usize, ProtocolError> {
        match bytes.get(self.offset) {
            Some(b'$') => {}
            other => return Err(ProtocolError::Marker(other.copied().unwrap_or_default())),
        }
        let value = length.value.filter(|value| *value >= 0).ok_or(ProtocolError::Length)?;
        let available = self.limits.request_max.saturating_sub(length.end + 2);
        let bytes =
            usize::try_from(value).ok().filter(|bytes| *bytes <= available).ok_or(ProtocolError::Length)?;
        if self.is_unauthenticated && value > UNAUTHENTICATED_BULK_MAX {
            return Err(ProtocolError::StrangerLength);
        }
        self.offset = length.end;
        Ok(bytes)
    }

    /// Parses the integer after the marker at `offset`, if its line is complete.
    #[inline]
    fn parse_length(
        &mut self,
        bytes: &[u8],
        too_long: ProtocolError,
    ) -> Result<Option<Length>, ProtocolError> {
        let line = &bytes[self.offset..];
        // Nearly all lengths have one or two digits.
        match *line {
            [_, a @ b'0'..=b'9', b'\r', _, ..] => {
                self.searched = 0;
                return Ok(Some(Length { value: Some(i64::from(a - b'0')), end: self.offset + 4 }));
            }
            [_, a @ b'1'..=b'9', b @ b'0'..=b'9', b'\r', _, ..] => {
                let value = i64::from(a - b'0') * 10 + i64::from(b - b'0');
                self.searched = 0;
                return Ok(Some(Length { value: Some(value), end: self.offset + 5 }));
            }
            _ => {}
        }
        self.parse_long_length(bytes, too_long)
    }

    fn parse_long_length(
        &mut self,
        bytes: &[u8],
        too_long: ProtocolError,
    ) -> Result<Option<Length>, ProtocolError> {
        let line = &bytes[self.offset..];
        let Some(cr) = self.search(line, b'\r', too_long)? else { return Ok(None) };
        if line.len() < cr + 2 {
            // Wait for the byte after CR, whatever its value.
            return Ok(None);
        }
        self.searched = 0;
        let value = line.get(1..cr).and_then(parse_int);
        Ok(Some(Length { value, end: self.offset + cr + 2 }))
    }

    /// Finds `delimiter` within [`LINE_MAX`] bytes. Redis uses C's `strchr`, so the search stops at a NUL
    /// byte.
    fn search(
        &mut self,
        line: &[u8],
        delimiter: u8,
        too_long: ProtocolError,
    ) -> Result<Option<usize>, ProtocolError> {
        let from = self.searched.min(line.len());
        let found = line[from..].iter().position(|byte| *byte == delimiter || *byte == 0);
        let stop = found.map_or(line.len(), |n| from + n);
        if stop <= LINE_MAX && line.get(stop) == Some(&delimiter) {
            return Ok(Some(stop));
        }
        if line.len() > LINE_MAX {
            return Err(too_long);
        }
        self.searched = stop;
        Ok(None)
    }
}

#[doc(hidden)]
#[deprecated = "use `ProtocolError`"]
pub use self::ProtocolError as Fault;

#[doc(hidden)]
#[deprecated = "use `Decoded`"]
pub type Taken<'d> = Decoded<'d>;
