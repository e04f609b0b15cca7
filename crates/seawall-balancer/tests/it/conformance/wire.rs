//! Reads HTTP/1.1 messages with no code of the balancer, so that both cannot share a mistake.

use std::io::{BufRead, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

/// Only catches a hang.
pub(super) const TIMEOUT: Duration = Duration::from_secs(20);
/// Fields that the balancer adds to every message.
const ADDED: [&str; 4] = ["x-forwarded-", "x-seawall-", "date:", "server:"];

#[derive(Default)]
pub(super) struct Message {
    /// With their line endings, and with the empty line.
    lines: Vec<Vec<u8>>,
    pub(super) body: Vec<u8>,
    trailers: Vec<u8>,
}

fn line(input: &mut impl BufRead) -> Option<Vec<u8>> {
    let mut line = Vec::new();
    input.read_until(b'\n', &mut line).ok()?;
    line.ends_with(b"\n").then_some(line)
}

fn take(input: &mut impl BufRead, len: u64, out: &mut Vec<u8>) -> Option<()> {
    (input.take(len).read_to_end(out).ok()? as u64 == len).then_some(())
}

/// The lines up to and including an empty one.
fn section(input: &mut impl BufRead) -> Option<Vec<Vec<u8>>> {
    let mut lines = vec![line(input)?];
    while !lines.last()?.trim_ascii().is_empty() {
        lines.push(line(input)?);
    }
    Some(lines)
}

impl Message {
    pub(super) fn read_head(input: &mut impl BufRead) -> Option<Message> {
        Some(Message { lines: section(input)?, ..Message::default() })
    }

    /// Returns `None` if the body is incomplete or malformed.
    pub(super) fn read_body(mut self, input: &mut impl BufRead) -> Option<Message> {
        if self.field("transfer-encoding").is_some() {
            while let size @ 1.. = u64::from_str_radix(str::from_utf8(&line(input)?).ok()?.trim(), 16).ok()? {
                take(input, size, &mut self.body)?;
                line(input).filter(|end| end == b"\r\n")?;
            }
            self.trailers = section(input)?.split_last()?.1.concat();
        } else if let Some(length) = self.field("content-length") {
            take(input, length.parse().ok()?, &mut self.body)?;
        } else if self.word(0).starts_with("HTTP/") {
            input.read_to_end(&mut self.body).ok()?;
        }
        Some(self)
    }

    pub(super) fn read_response(input: &mut impl BufRead, is_head: bool) -> Option<Message> {
        let head = Message::read_head(input)?;
        let is_bodiless = is_head || head.is_interim() || ["204", "304"].contains(&&*head.word(1));
        if is_bodiless { Some(head) } else { head.read_body(input) }
    }

    /// A word of the first line.
    pub(super) fn word(&self, index: usize) -> String {
        String::from_utf8_lossy(&self.lines[0]).split_whitespace().nth(index).unwrap_or_default().to_owned()
    }

    pub(super) fn is_interim(&self) -> bool {
        self.word(1).starts_with('1')
    }

    pub(super) fn field(&self, name: &str) -> Option<String> {
        self.lines.iter().find_map(|line| {
            let line = String::from_utf8_lossy(line).to_ascii_lowercase();
            Some(line.strip_prefix(name)?.strip_prefix(':')?.trim().to_owned())
        })
    }

    /// The message as the tables write it.
    pub(super) fn render(&self) -> Vec<u8> {
        let is_added = |line: &[u8]| ADDED.iter().any(|name| line.starts_with(name.as_bytes()));
        let mut out: Vec<u8> = self.lines.iter().filter(|line| !is_added(line)).flatten().copied().collect();
        out.extend(&self.body);
        if !self.trailers.is_empty() {
            out.extend(b"\r\n".iter().chain(&self.trailers));
        }
        out
    }
}

/// Connects and sends `bytes`, or as many as the server takes before it closes.
pub(super) fn send(addr: SocketAddr, bytes: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect(addr).unwrap();
    stream.set_nodelay(true).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.set_write_timeout(Some(TIMEOUT)).unwrap();
    drop(stream.write_all(bytes));
    stream
}

/// Reads until the peer closes or resets the connection.
pub(super) fn read_until_closed(mut stream: impl Read) -> Vec<u8> {
    let mut bytes = Vec::new();
    if let Err(error) = stream.read_to_end(&mut bytes) {
        assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset, "after {}", super::table::show(&bytes));
    }
    bytes
}
