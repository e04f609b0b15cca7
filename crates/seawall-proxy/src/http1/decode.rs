//! Finds the end of a message body, and decodes the chunked coding (RFC 9112 §6, §7.1).

use std::ops::Range;

use httparse::Status;

use super::parse::{Head, has_bare_lf};
use crate::fields::{self, Fields};
use crate::message::BodyLength;

/// Maximum length of a chunk's size line, with its extensions.
const SIZE_LINE_MAX: usize = 4096;
const TRAILER_BYTES_MAX: usize = 16 * 1024;
const TRAILER_FIELDS_MAX: usize = 64;

/// The position within a body.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Decoder {
    /// This many bytes remain.
    Length(u64),
    UntilClose,
    ChunkSize,
    /// This many bytes of the chunk remain.
    ChunkData(u64),
    /// Before the CRLF that follows a chunk's data.
    ChunkEnd,
    Trailers,
    #[default]
    Done,
}

/// The result of one [`Decoder::decode`].
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Decoded {
    /// Bytes of input consumed.
    pub len: usize,
    /// The body bytes among them. Empty if more input is needed or the body has ended.
    pub data: Range<usize>,
    pub trailers: Option<Box<Fields>>,
}

impl Decoder {
    /// The decoder for the body that follows `head`.
    #[must_use]
    pub fn new<T>(head: &Head<T>, body: BodyLength) -> Decoder {
        match body {
            BodyLength::None | BodyLength::Known(0) => Decoder::Done,
            BodyLength::Known(length) => Decoder::Length(length),
            BodyLength::Unknown if head.is_chunked => Decoder::ChunkSize,
            BodyLength::Unknown => Decoder::UntilClose,
        }
    }

    /// Decodes up to the end of the next piece of data.
    ///
    /// # Errors
    /// What is wrong with the chunked coding. An error consumes nothing, so another call fails too.
    pub fn decode(&mut self, input: &[u8]) -> Result<Decoded, &'static str> {
        let before = *self;
        self.advance(input).inspect_err(|_| *self = before)
    }

    fn advance(&mut self, input: &[u8]) -> Result<Decoded, &'static str> {
        let mut at = 0;
        loop {
            let rest = &input[at..];
            let take = |remaining: u64| usize::try_from(remaining).unwrap_or(usize::MAX).min(rest.len());
            let data = |len| Ok(Decoded { len: at + len, data: at..at + len, trailers: None });
            match *self {
                Decoder::Done => return data(0),
                Decoder::UntilClose => return data(rest.len()),
                Decoder::Length(remaining) => {
                    let left = remaining - take(remaining) as u64;
                    *self = if left == 0 { Decoder::Done } else { Decoder::Length(left) };
                    return data(take(remaining));
                }
                Decoder::ChunkData(remaining) => {
                    let left = remaining - take(remaining) as u64;
                    *self = if left == 0 { Decoder::ChunkEnd } else { Decoder::ChunkData(left) };
                    return data(take(remaining));
                }
                Decoder::ChunkEnd => match rest {
                    [] | [b'\r'] => return data(0),
                    [b'\r', b'\n', ..] => (at, *self) = (at + 2, Decoder::ChunkSize),
                    _ => return Err("a chunk is longer than its size"),
                },
                Decoder::ChunkSize => {
                    let Some(end) = memchr::memchr(b'\n', &rest[..rest.len().min(SIZE_LINE_MAX)]) else {
                        return if rest.len() < SIZE_LINE_MAX {
                            data(0)
                        } else {
                            Err("a chunk size line is too long")
                        };
                    };
                    let size = rest[..end].strip_suffix(b"\r").and_then(chunk_size);
                    let size = size.ok_or("a chunk size line is malformed")?;
                    at += end + 1;
                    *self = if size == 0 { Decoder::Trailers } else { Decoder::ChunkData(size) };
                }
                Decoder::Trailers => {
                    let Some((len, trailers)) = trailers(rest)? else { return data(0) };
                    *self = Decoder::Done;
                    return Ok(Decoded { len: at + len, data: 0..0, trailers });
                }
            }
        }
    }
}

/// Parses `chunk-size [chunk-ext]`. Extensions are checked and dropped. Some servers pad the line with spaces, or end it
/// with an empty extension.
fn chunk_size(line: &[u8]) -> Option<u64> {
    let (digits, mut rest) = line.split_at(line.iter().take_while(|byte| byte.is_ascii_hexdigit()).count());
    let size = i64::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()?;
    while !matches!(skip_spaces(rest), b"" | b";") {
        rest = skip_token(skip_spaces(skip_spaces(rest).strip_prefix(b";")?))?;
        if let Some(value) = skip_spaces(rest).strip_prefix(b"=").map(skip_spaces) {
            rest = skip_token(value).or_else(|| skip_quoted(value))?;
        }
    }
    u64::try_from(size).ok()
}

fn skip_spaces(text: &[u8]) -> &[u8] {
    &text[text.iter().take_while(|byte| matches!(byte, b' ' | b'\t')).count()..]
}

fn skip_token(text: &[u8]) -> Option<&[u8]> {
    let len = text.iter().take_while(|byte| fields::is_token_byte(**byte)).count();
    (len > 0).then(|| &text[len..])
}

fn skip_quoted(text: &[u8]) -> Option<&[u8]> {
    let mut rest = text.strip_prefix(b"\"")?;
    loop {
        rest = match rest {
            [b'"', after @ ..] => return Some(after),
            [b'\\', byte, after @ ..] | [byte, after @ ..] if fields::is_value(&[*byte]) => after,
            _ => return None,
        };
    }
}

type Trailers = (usize, Option<Box<Fields>>);

/// Parses the trailer section with its final CRLF, and returns its length and the fields to forward.
fn trailers(input: &[u8]) -> Result<Option<Trailers>, &'static str> {
    if input.starts_with(b"\r\n") {
        return Ok(Some((2, None)));
    }
    let input = &input[..input.len().min(TRAILER_BYTES_MAX)];
    let mut headers = [httparse::EMPTY_HEADER; TRAILER_FIELDS_MAX];
    match httparse::parse_headers(input, &mut headers) {
        Ok(Status::Partial) if input.len() < TRAILER_BYTES_MAX => Ok(None),
        Ok(Status::Complete((len, headers))) if !has_bare_lf(&input[..len]) => {
            let mut trailers = Fields::default();
            for header in headers.iter().filter(|header| fields::is_allowed_trailer(header.name.as_bytes())) {
                trailers.push(header.name, header.value);
            }
            Ok(Some((len, (!trailers.as_bytes().is_empty()).then(|| Box::new(trailers)))))
        }
        _ => Err("the trailers are malformed or too large"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_body_does_not_end_on_a_second_call() {
        let mut decoder = Decoder::ChunkEnd;
        for _ in 0..2 {
            assert!(decoder.decode(b"\r\n0\r\nGET / HTTP/1.1\r\n\r\n").is_err());
        }
    }

    #[test]
    fn body_with_only_forbidden_trailers_has_none() {
        let decoded = Decoder::ChunkSize.decode(b"0\r\nHost: a\r\n\r\n").unwrap();
        assert_eq!((decoded.len, decoded.trailers), (14, None));
    }
}
