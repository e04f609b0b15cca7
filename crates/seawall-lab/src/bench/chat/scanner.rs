//! Counts the messages in a subscriber's WebSocket stream from frame headers alone.
//!
//! A load generator that parsed every message would be slower than the servers it measures. The scanner is a
//! state machine that resumes across reads. It skips payloads, except on the few sampled connections that
//! record which message arrived and when.

/// The longest header of a server frame.
const HEADER_MAX: usize = 10;

/// Prefix of the stamp in a message, which holds its send time and number.
pub(super) const STAMP_PREFIX: &[u8] = b"bench:";
/// Digits of the stamp's nanoseconds and of its number.
pub(super) const STAMP_DIGITS: [usize; 2] = [16, 8];

/// How messages map to frames.
#[derive(Debug, Clone)]
enum Framing {
    /// One message per frame. Frames shorter than `message_min` are control traffic.
    Frames { message_min: u64 },
    /// The payloads form a NATS protocol stream, with any number of messages per frame.
    Nats { line: Vec<u8>, remaining: usize },
}

/// Unexpected data from a server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ProtocolError(pub String);

/// A message's send time and number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Stamp {
    pub nanos: u64,
    pub number: u32,
}

/// The result of scanning one read.
#[derive(Debug, Default)]
pub(super) struct Scanned {
    /// Messages whose last byte has arrived.
    pub messages: u32,
    /// NATS PINGs, each of which needs a PONG.
    pub pings: u32,
    /// The messages' stamps, on sampled connections only.
    pub stamps: Vec<Stamp>,
}

/// The parsing state of one connection.
#[derive(Debug, Clone)]
pub(super) struct Scanner {
    framing: Framing,
    header: [u8; HEADER_MAX],
    header_len: usize,
    /// Payload bytes left in the current frame. `is_message` is whether the frame counts once complete.
    remaining: u64,
    is_message: bool,
    /// The current message so far, on sampled connections only.
    payload: Option<Vec<u8>>,
}

impl Scanner {
    /// For servers that send each message as one frame of at least `message_min` bytes.
    pub(super) fn frames(message_min: u64) -> Scanner {
        Scanner::new(Framing::Frames { message_min })
    }

    pub(super) fn nats() -> Scanner {
        Scanner::new(Framing::Nats { line: Vec::new(), remaining: 0 })
    }

    fn new(framing: Framing) -> Scanner {
        Scanner {
            framing,
            header: [0; HEADER_MAX],
            header_len: 0,
            remaining: 0,
            is_message: false,
            payload: None,
        }
    }

    /// Enables reading the stamps from payloads.
    pub(super) fn with_sampling(mut self) -> Scanner {
        self.payload = Some(Vec::new());
        self
    }

    pub(super) fn is_sampling(&self) -> bool {
        self.payload.is_some()
    }

    /// Consumes `bytes` and adds what it finds to `scanned`.
    pub(super) fn scan(&mut self, mut bytes: &[u8], scanned: &mut Scanned) -> Result<(), ProtocolError> {
        while !bytes.is_empty() {
            if self.remaining == 0 {
                let consumed = self.read_header(bytes)?;
                bytes = &bytes[consumed..];
                continue;
            }
            let part_len = usize::try_from(self.remaining).unwrap_or(usize::MAX).min(bytes.len());
            let (part, rest) = bytes.split_at(part_len);
            (self.remaining, bytes) = (self.remaining - part_len as u64, rest);
            match &mut self.framing {
                Framing::Nats { line, remaining } => {
                    scan_nats(line, remaining, &mut self.payload, part, scanned)?
                }
                Framing::Frames { .. } if self.is_message => {
                    if let Some(payload) = &mut self.payload {
                        payload.extend_from_slice(part);
                    }
                    if self.remaining == 0 {
                        finish_message(&mut self.payload, scanned)?;
                    }
                }
                Framing::Frames { .. } => {}
            }
        }
        Ok(())
    }

    /// Consumes as much of a frame header as is available and returns the number of bytes consumed.
    fn read_header(&mut self, bytes: &[u8]) -> Result<usize, ProtocolError> {
        let mut consumed = 0;
        loop {
            let length = match self.header[1] & 0x7f {
                _ if self.header_len < 2 => 2,
                126 => 4,
                127 => 10,
                _ => 2,
            };
            if self.header_len == length {
                break;
            }
            let more = (length - self.header_len).min(bytes.len() - consumed);
            if more == 0 {
                return Ok(consumed);
            }
            self.header[self.header_len..self.header_len + more]
                .copy_from_slice(&bytes[consumed..consumed + more]);
            (self.header_len, consumed) = (self.header_len + more, consumed + more);
        }
        let [first, second, rest @ ..] = self.header;
        self.remaining = match second {
            126 => u64::from(u16::from_be_bytes([rest[0], rest[1]])),
            127 => u64::from_be_bytes(rest),
            short if short < 126 => u64::from(short),
            _ => return Err(ProtocolError("a masked frame from a server".to_owned())),
        };
        self.header_len = 0;
        let opcode = first & 0x0f;
        match (opcode, &self.framing) {
            (0..=2, Framing::Frames { message_min }) => {
                self.is_message = first & 0x80 != 0 && self.remaining >= *message_min;
            }
            (0..=2, Framing::Nats { .. }) => {}
            (8, _) => {
                let reason = String::from_utf8_lossy(bytes.get(consumed + 2..).unwrap_or_default());
                let code = bytes
                    .get(consumed..consumed + 2)
                    .map_or(0, |code| u16::from_be_bytes([code[0], code[1]]));
                return Err(ProtocolError(format!("the connection was closed: {code} {reason}")));
            }
            _ => return Err(ProtocolError(format!("unexpected frame opcode {opcode}"))),
        }
        Ok(consumed)
    }
}

/// Counts a complete message and, if sampling, records its stamp.
fn finish_message(payload: &mut Option<Vec<u8>>, scanned: &mut Scanned) -> Result<(), ProtocolError> {
    scanned.messages += 1;
    let Some(payload) = payload else { return Ok(()) };
    let stamp = stamp(payload)
        .ok_or_else(|| ProtocolError(format!("no stamp in {:?}", String::from_utf8_lossy(payload))))?;
    scanned.stamps.push(stamp);
    payload.clear();
    Ok(())
}

/// Finds the stamp that [`super::publisher::content`] wrote.
pub(super) fn stamp(message: &[u8]) -> Option<Stamp> {
    let offset =
        message.windows(STAMP_PREFIX.len()).position(|part| part == STAMP_PREFIX)? + STAMP_PREFIX.len();
    let text =
        std::str::from_utf8(message.get(offset..offset + STAMP_DIGITS[0] + 1 + STAMP_DIGITS[1])?).ok()?;
    let (nanos, number) = text.split_once(':')?;
    Some(Stamp { nanos: nanos.parse().ok()?, number: number.parse().ok()? })
}

/// Consumes part of a NATS protocol stream.
fn scan_nats(
    line: &mut Vec<u8>,
    remaining: &mut usize,
    payload: &mut Option<Vec<u8>>,
    mut bytes: &[u8],
    scanned: &mut Scanned,
) -> Result<(), ProtocolError> {
    while !bytes.is_empty() {
        if *remaining > 0 {
            let (part, rest) = bytes.split_at(bytes.len().min(*remaining));
            (*remaining, bytes) = (*remaining - part.len(), rest);
            if let Some(payload) = payload {
                payload.extend_from_slice(part);
            }
            if *remaining == 0 {
                finish_message(payload, scanned)?;
            }
            continue;
        }
        let Some(newline) = bytes.iter().position(|byte| *byte == b'\n') else {
            line.extend_from_slice(bytes);
            return Ok(());
        };
        let (part, rest) = bytes.split_at(newline + 1);
        bytes = rest;
        let full_line = if line.is_empty() {
            part
        } else {
            line.extend_from_slice(part);
            &line[..]
        };
        match full_line {
            [b'M', b'S', b'G', b' ', ..] => {
                let text = std::str::from_utf8(full_line).unwrap_or_default();
                let length = text.split_ascii_whitespace().last().and_then(|size| size.parse::<usize>().ok());
                // The payload plus its trailing CRLF.
                *remaining = length.ok_or_else(|| ProtocolError(format!("{text:?}")))? + 2;
            }
            [b'P', b'I', b'N', b'G', ..] => scanned.pings += 1,
            [b'-', ..] => return Err(ProtocolError(String::from_utf8_lossy(full_line).trim().to_owned())),
            _ => {}
        }
        line.clear();
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(opcode: u8, payload: &[u8]) -> Vec<u8> {
        let mut bytes = vec![0x80 | opcode];
        match payload.len() {
            len @ 0..126 => bytes.push(len as u8),
            len @ 126..65_536 => {
                bytes.push(126);
                bytes.extend((len as u16).to_be_bytes());
            }
            len => {
                bytes.push(127);
                bytes.extend((len as u64).to_be_bytes());
            }
        }
        bytes.extend_from_slice(payload);
        bytes
    }

    fn message(number: u32, length: usize) -> Vec<u8> {
        let mut bytes = format!("{{\"content\":\"bench:{:016}:{number:08}:", 5_000 + number).into_bytes();
        bytes.resize(length, b'x');
        bytes
    }

    /// Scans `bytes` in chunks of several sizes and checks that the result does not depend on read
    /// boundaries.
    fn scan_in_chunks(scanner: &Scanner, bytes: &[u8]) -> (u32, u32, Vec<u32>) {
        let mut results = Vec::new();
        for size in [1, 2, 3, 5, 7, 64, 1000, bytes.len()] {
            let (mut scanner, mut scanned) = (scanner.clone(), Scanned::default());
            for part in bytes.chunks(size) {
                scanner.scan(part, &mut scanned).unwrap();
            }
            let numbers = scanned.stamps.iter().map(|stamp| stamp.number).collect();
            results.push((scanned.messages, scanned.pings, numbers));
        }
        assert!(results.windows(2).all(|pair| pair[0] == pair[1]), "{results:?}");
        results.remove(0)
    }

    #[test]
    fn counts_messages_across_reads_and_skips_short_frames() {
        let bytes = [
            frame(1, b"{\"op\":11}"),
            frame(1, &message(7, 300)),
            frame(1, &message(8, 70_000)),
            frame(1, &[b'x'; 100]),
            frame(1, &message(9, 200)),
        ]
        .concat();
        assert_eq!(scan_in_chunks(&Scanner::frames(200), &bytes), (3, 0, vec![]));
        assert_eq!(scan_in_chunks(&Scanner::frames(200).with_sampling(), &bytes), (3, 0, vec![7, 8, 9]));
    }

    #[test]
    fn counts_nats_messages_across_frame_boundaries() {
        let mut stream = Vec::new();
        for number in 0..5 {
            let payload = message(number, 90 + number as usize * 50);
            stream.extend(format!("MSG m 1 {}\r\n", payload.len()).into_bytes());
            stream.extend(payload);
            stream.extend(b"\r\nPING\r\n");
        }
        for cut in [1, 10, 17, 200, stream.len()] {
            let bytes: Vec<u8> = stream.chunks(cut).flat_map(|part| frame(2, part)).collect();
            assert_eq!(
                scan_in_chunks(&Scanner::nats().with_sampling(), &bytes),
                (5, 5, vec![0, 1, 2, 3, 4]),
                "{cut}"
            );
        }
    }

    #[test]
    fn close_frames_and_protocol_violations_are_errors() {
        let scan_error = |scanner: Scanner, bytes: &[u8]| {
            scanner.clone().scan(bytes, &mut Scanned::default()).unwrap_err().0
        };
        assert!(scan_error(Scanner::frames(1), &frame(8, &[15, 160])).contains("closed"));
        assert!(scan_error(Scanner::frames(1), &[0x81, 0x85]).contains("masked"));
        let slow = frame(2, b"-ERR 'Slow Consumer'\r\n");
        assert_eq!(scan_error(Scanner::nats(), &slow), "-ERR 'Slow Consumer'");
        assert!(
            scan_error(Scanner::frames(1).with_sampling(), &frame(1, b"no stamp here")).contains("no stamp")
        );
    }

    #[test]
    fn finds_stamp_anywhere_in_message() {
        let stamp = stamp(&message(3, 200)).unwrap();
        assert_eq!(stamp, Stamp { nanos: 5_003, number: 3 });
        assert_eq!(super::stamp(b"bench:12"), None);
        assert_eq!(super::stamp(b""), None);
    }
}
