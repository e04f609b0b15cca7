//! A minimal RESP2 client that sends commands as arrays of bulk strings.

use std::io;

use seawall_rig::endpoint::Socket;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};

/// Longest line, such as an integer or an error message, in bytes.
const LINE_MAX: u64 = 4_096;
/// Longest bulk string in bytes.
const STRING_MAX: usize = 1 << 20;
/// Longest array: ample for a list of 6,000 associations with their fields.
const ITEMS_MAX: usize = 100_000;
/// Deepest array nesting; a range with data needs three levels.
const DEPTH_MAX: u32 = 8;

/// A RESP2 reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// `+`: a simple string.
    Simple(String),
    /// `-`: an error message.
    Error(String),
    /// `:`: an integer.
    Integer(i64),
    /// `$`: a bulk string.
    Bulk(Vec<u8>),
    /// `*`: an array.
    Array(Vec<Reply>),
    /// `$-1` or `*-1`: null.
    Null,
}

impl Reply {
    /// The value of a non-negative integer or of a bulk string of digits.
    #[must_use]
    pub fn number(&self) -> Option<u64> {
        match self {
            Reply::Integer(number) => u64::try_from(*number).ok(),
            Reply::Bulk(text) => std::str::from_utf8(text).ok()?.parse().ok(),
            _ => None,
        }
    }

    /// The text of a simple or bulk string.
    #[must_use]
    pub fn text(&self) -> Option<&str> {
        match self {
            Reply::Simple(word) => Some(word),
            Reply::Bulk(text) => std::str::from_utf8(text).ok(),
            _ => None,
        }
    }

    /// The items of an array; empty for anything else.
    #[must_use]
    pub fn items(&self) -> &[Reply] {
        if let Reply::Array(items) = self { items } else { &[] }
    }

    /// Looks up `name` in a flat array of alternating names and values.
    #[must_use]
    pub fn field(&self, name: &str) -> Option<&Reply> {
        let (pairs, _) = self.items().as_chunks();
        pairs.iter().find(|[key, _]| key.text() == Some(name)).map(|[_, value]| value)
    }
}

#[derive(Debug)]
pub struct Connection(BufReader<Socket>);

impl Connection {
    pub(super) fn new(socket: Socket) -> Connection {
        Connection(BufReader::new(socket))
    }

    /// Pipelines the commands and reads one reply for each.
    ///
    /// # Errors
    /// On an I/O or protocol error, after which the connection is unusable.
    pub async fn pipeline(&mut self, commands: &[Vec<String>]) -> io::Result<Vec<Reply>> {
        let mut bytes = Vec::new();
        for command in commands {
            bytes.extend_from_slice(format!("*{}\r\n", command.len()).as_bytes());
            for part in command {
                bytes.extend_from_slice(format!("${}\r\n{part}\r\n", part.len()).as_bytes());
            }
        }
        self.0.get_mut().write_all(&bytes).await?;
        self.0.get_mut().flush().await?;
        let mut replies = Vec::with_capacity(commands.len());
        for _ in commands {
            replies.push(read(&mut self.0, 0).await?);
        }
        Ok(replies)
    }
}

fn protocol_error(message: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

async fn read<R: AsyncBufReadExt + Unpin + Send>(reader: &mut R, depth: u32) -> io::Result<Reply> {
    if depth > DEPTH_MAX {
        return Err(protocol_error("arrays are nested too deeply"));
    }
    let line = read_line(reader).await?;
    let (kind, rest) = line.split_at_checked(1).ok_or_else(|| protocol_error("empty line"))?;
    let number = || rest.parse::<i64>().map_err(|_| protocol_error("expected an integer"));
    match kind {
        "+" => Ok(Reply::Simple(rest.to_owned())),
        "-" => Ok(Reply::Error(rest.to_owned())),
        ":" => number().map(Reply::Integer),
        "$" | "*" if number()? == -1 => Ok(Reply::Null),
        "$" => read_bulk(reader, bounded(number()?, STRING_MAX)?).await,
        "*" => {
            let mut items = Vec::new();
            for _ in 0..bounded(number()?, ITEMS_MAX)? {
                items.push(Box::pin(read(reader, depth + 1)).await?);
            }
            Ok(Reply::Array(items))
        }
        _ => Err(protocol_error("unknown RESP2 reply type")),
    }
}

fn bounded(length: i64, max: usize) -> io::Result<usize> {
    usize::try_from(length)
        .ok()
        .filter(|length| *length <= max)
        .ok_or_else(|| protocol_error("length out of bounds"))
}

async fn read_line<R: AsyncBufReadExt + Unpin + Send>(reader: &mut R) -> io::Result<String> {
    let mut line = Vec::new();
    reader.take(LINE_MAX).read_until(b'\n', &mut line).await?;
    if line.is_empty() {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    let line = line.strip_suffix(b"\r\n").ok_or_else(|| protocol_error("line does not end with CRLF"))?;
    String::from_utf8(line.to_vec()).map_err(|_| protocol_error("line is not valid UTF-8"))
}

async fn read_bulk<R: AsyncBufReadExt + Unpin + Send>(reader: &mut R, length: usize) -> io::Result<Reply> {
    let mut bytes = vec![0; length + 2];
    reader.read_exact(&mut bytes).await?;
    if !bytes.ends_with(b"\r\n") {
        return Err(protocol_error("bulk string is longer than its declared length"));
    }
    bytes.truncate(length);
    Ok(Reply::Bulk(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn parse(bytes: &[u8]) -> io::Result<Reply> {
        read(&mut &bytes[..], 0).await
    }

    #[tokio::test]
    async fn parses_every_reply_type() {
        let text = |text: &str| Reply::Bulk(text.as_bytes().to_vec());
        assert_eq!(parse(b"+OK\r\n").await.unwrap(), Reply::Simple("OK".to_owned()));
        assert_eq!(parse(b"-TRYAGAIN later\r\n").await.unwrap(), Reply::Error("TRYAGAIN later".to_owned()));
        assert_eq!(parse(b":42\r\n").await.unwrap().number(), Some(42));
        assert_eq!(parse(b"$2\r\na\n\r\n").await.unwrap(), text("a\n"));
        assert_eq!(
            (parse(b"$-1\r\n").await.unwrap(), parse(b"*-1\r\n").await.unwrap()),
            (Reply::Null, Reply::Null)
        );
        let map = parse(b"*4\r\n$4\r\ntype\r\n$4\r\nuser\r\n$1\r\nv\r\n*1\r\n:7\r\n").await.unwrap();
        assert_eq!(map.field("type").unwrap().text(), Some("user"));
        assert_eq!(map.field("v").unwrap().items(), [Reply::Integer(7)]);
        assert_eq!(map.field("user"), None, "values are not matched as names");
    }

    #[tokio::test]
    async fn rejects_malformed_replies() {
        for bytes in [
            &b""[..],
            b"\r\n",
            b":x\r\n",
            b"!3\r\nabc\r\n",
            b"$3\r\nab\r\n",
            b"$3\r\nabcd\r\n",
            b"$9999999999\r\n",
            b"$-2\r\n",
            b"*2\r\n:1\r\n",
            b"+no end",
            b"*1\r\n*1\r\n*1\r\n*1\r\n*1\r\n*1\r\n*1\r\n*1\r\n*1\r\n*1\r\n:1\r\n",
        ] {
            assert!(parse(bytes).await.is_err(), "{:?}", String::from_utf8_lossy(bytes));
        }
        assert!(parse(&[b'+'; 10_000]).await.is_err(), "line length is limited");
    }
}
