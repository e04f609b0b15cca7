//! Detects the text encoding and converts the input to UTF-8.
//!
//! The precedence is: a byte order mark, `--encoding`, then the zero bytes of UTF-16. Otherwise the first
//! non-ASCII bytes decide between UTF-8 and Windows-1252. Any byte sequence is valid Windows-1252, so that
//! guess is checked continuously: Western text has no long runs of non-ASCII letters, unlike Cyrillic or
//! Chinese text, and no UTF-8 sequences.

use std::io::{self, BufRead, Read};

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8, UTF_16BE, UTF_16LE, WINDOWS_1252};

/// Error message for text that fails UTF-8 validation after decoding.
pub(crate) const UNDECODABLE: &str = "not valid in the file's encoding, or not UTF-8, UTF-16 or Windows-1252";

/// Bytes read at a time.
const CHUNK: usize = 32 * 1024;
/// Bytes that are examined to choose the encoding.
const SNIFF_BYTES: u64 = 16;
/// Longest run of non-ASCII bytes that is plausible in Windows-1252.
const WESTERN_RUN_MAX: usize = 3;
/// Replaces undecodable input. This byte never occurs in UTF-8.
const INVALID: u8 = 0xff;

/// Magic numbers of file types that are often passed by mistake, each with its error message.
const NOT_TEXT: [(&[u8], &str); 5] = [
    (b"PK\x03\x04", "it is a spreadsheet workbook or a ZIP archive; save it as CSV"),
    (b"\xd0\xcf\x11\xe0", "it is an Excel workbook; save it as CSV"),
    (b"\x1f\x8b", "it is compressed with gzip; decompress it first"),
    (b"\xff\xfe\0\0", "it is UTF-32; save it as UTF-8"),
    (b"\0\0\xfe\xff", "it is UTF-32; save it as UTF-8"),
];

/// A reader that yields UTF-8 without a byte order mark. Undecodable input becomes invalid UTF-8, so that the
/// caller, which validates each line, can report the line number.
pub(crate) struct Decoded {
    input: Box<dyn Read>,
    mode: Mode,
    /// Called when Windows-1252 is assumed.
    on_guess: Box<dyn Fn()>,
    /// Read but not yet decoded.
    raw: Vec<u8>,
    decoded: Vec<u8>,
    consumed: usize,
    has_ended: bool,
}

enum Mode {
    /// Only ASCII so far.
    Undecided,
    Utf8,
    Guessed1252,
    Known(Decoder),
}

impl Decoded {
    pub(crate) fn new(
        mut input: Box<dyn Read>,
        chosen: Option<&'static Encoding>,
        on_guess: Box<dyn Fn()>,
    ) -> io::Result<Decoded> {
        let mut raw = Vec::new();
        input.by_ref().take(SNIFF_BYTES).read_to_end(&mut raw)?;
        if let Some((_, message)) = NOT_TEXT.iter().find(|(magic, _)| raw.starts_with(magic)) {
            return Err(io::Error::new(io::ErrorKind::InvalidData, *message));
        }
        let from_bom = Encoding::for_bom(&raw).map(|(encoding, length)| {
            raw.drain(..length);
            encoding
        });
        let mode = match from_bom.or(chosen).or_else(|| unmarked_utf16(&raw)) {
            None => Mode::Undecided,
            Some(encoding) if encoding == UTF_8 => Mode::Utf8,
            Some(encoding) => Mode::Known(encoding.new_decoder_without_bom_handling()),
        };
        Ok(Decoded { input, mode, on_guess, raw, decoded: Vec::new(), consumed: 0, has_ended: false })
    }

    fn refill(&mut self) -> io::Result<()> {
        let buffered = self.raw.len();
        self.raw.resize(buffered + CHUNK, 0);
        let read = self.input.read(&mut self.raw[buffered..]);
        self.raw.truncate(buffered + read.as_ref().map_or(0, |read| *read));
        self.has_ended = read? == 0;
        self.decoded.clear();
        self.consumed = 0;
        match &mut self.mode {
            Mode::Known(decoder) => {
                transcode(decoder, &self.raw, self.has_ended, &mut self.decoded);
                self.raw.clear();
            }
            Mode::Undecided | Mode::Guessed1252 if !self.raw.is_ascii() => self.guess(),
            _ => self.decoded.append(&mut self.raw),
        }
        Ok(())
    }

    /// Decodes run by run. A UTF-8 sequence has only non-ASCII bytes, so a run holds whole sequences.
    fn guess(&mut self) {
        let trailing = self.raw.iter().rev().take_while(|byte| !byte.is_ascii()).count();
        // A short run at the end may continue in the next chunk.
        let held_back = if self.has_ended || trailing > WESTERN_RUN_MAX { 0 } else { trailing };
        let end = self.raw.len() - held_back;
        for run in self.raw[..end].chunk_by(|a, b| a.is_ascii() == b.is_ascii()) {
            if run[0].is_ascii() || matches!(self.mode, Mode::Utf8) {
                self.decoded.extend_from_slice(run);
            } else if run.len() <= WESTERN_RUN_MAX && str::from_utf8(run).is_err() {
                (self.on_guess)();
                self.mode = Mode::Guessed1252;
                self.decoded.extend_from_slice(WINDOWS_1252.decode_without_bom_handling(run).0.as_bytes());
            } else if matches!(self.mode, Mode::Undecided) {
                self.mode = Mode::Utf8;
                self.decoded.extend_from_slice(run);
            } else {
                self.decoded.push(INVALID);
            }
        }
        self.raw.drain(..end);
    }
}

/// UTF-16 that begins with ASCII has a zero in every other byte.
fn unmarked_utf16(head: &[u8]) -> Option<&'static Encoding> {
    let zeros = |first: usize| head.iter().skip(first).step_by(2).filter(|byte| **byte == 0).count();
    match (zeros(0), zeros(1)) {
        (0, odd) if odd > head.len() / 4 => Some(UTF_16LE),
        (even, 0) if even > head.len() / 4 => Some(UTF_16BE),
        _ => None,
    }
}

fn transcode(decoder: &mut Decoder, mut raw: &[u8], is_last: bool, out: &mut Vec<u8>) {
    let mut buffer = [0; 4096];
    loop {
        let (result, read, written) = decoder.decode_to_utf8_without_replacement(raw, &mut buffer, is_last);
        out.extend_from_slice(&buffer[..written]);
        raw = &raw[read..];
        match result {
            DecoderResult::InputEmpty => return,
            DecoderResult::OutputFull => {}
            DecoderResult::Malformed(..) => out.push(INVALID),
        }
    }
}

impl BufRead for Decoded {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        while self.consumed == self.decoded.len() && !self.has_ended {
            self.refill()?;
        }
        Ok(&self.decoded[self.consumed..])
    }

    fn consume(&mut self, amount: usize) {
        self.consumed += amount;
    }
}

impl Read for Decoded {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.fill_buf()?.read(buffer)?;
        self.consume(read);
        Ok(read)
    }
}
