//! Health checks that exchange a few messages in a protocol other than HTTP. The caller connects and sets the timeout.
//!
//! None has a password. A server that is at its connection limit passes: it is serving its clients, whom
//! `close_on_down` would disconnect.

mod mysql;
mod postgres;
#[cfg(test)]
mod tests;

use std::io;

use seawall_net::probe::Io;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};

pub(crate) use self::mysql::mysql;
pub(crate) use self::postgres::postgres;

/// The largest message, and how far `expect` searches.
const RESPONSE_BYTES_MAX: usize = 16 * 1024;
/// How much of a server's error is logged.
const QUOTE_BYTES_MAX: usize = 200;

#[derive(Debug, thiserror::Error)]
pub(crate) enum ProbeError {
    #[error("the connection broke: {0}")]
    Io(#[from] io::Error),
    #[error("the response is not in the {0} protocol")]
    Protocol(&'static str),
    #[error("the server responded: {0}")]
    Refused(String),
    #[error("the response lacks the text of probe.expect")]
    Unexpected,
}

impl ProbeError {
    fn refused(message: &[u8]) -> ProbeError {
        let start = &message[..message.len().min(QUOTE_BYTES_MAX)];
        ProbeError::Refused(String::from_utf8_lossy(start).replace(char::is_control, ""))
    }
}

async fn send(stream: &mut dyn Io, message: &[u8]) -> io::Result<()> {
    stream.write_all(message).await?;
    stream.flush().await
}

/// Reads a message whose length the server has announced.
async fn receive(stream: &mut dyn Io, len: usize, protocol: &'static str) -> Result<Vec<u8>, ProbeError> {
    if len > RESPONSE_BYTES_MAX {
        return Err(ProbeError::Protocol(protocol));
    }
    let mut message = vec![0; len];
    stream.read_exact(&mut message).await?;
    Ok(message)
}

/// `PING` must get `PONG` or a demand for a password.
pub(crate) async fn redis(stream: &mut dyn Io) -> Result<(), ProbeError> {
    const PASSING: [&[u8]; 3] = [b"+PONG\r\n", b"-NOAUTH", b"-ERR max number of clients"];
    send(stream, b"*1\r\n$4\r\nPING\r\n").await?;

    let mut line = Vec::new();
    BufReader::new(stream).take(RESPONSE_BYTES_MAX as u64).read_until(b'\n', &mut line).await?;
    match line.as_slice() {
        line if PASSING.iter().any(|start| line.starts_with(start)) => Ok(()),
        [b'-', message @ ..] => Err(ProbeError::refused(message)),
        _ => Err(ProbeError::Protocol("Redis")),
    }
}

/// Sends `request` and reads until the response contains `expected`.
pub(crate) async fn expect(stream: &mut dyn Io, request: &str, expected: &str) -> Result<(), ProbeError> {
    send(stream, request.as_bytes()).await?;

    let mut response = vec![0; RESPONSE_BYTES_MAX];
    let mut len = 0;
    while !String::from_utf8_lossy(&response[..len]).contains(expected) {
        let read = if len < response.len() { stream.read(&mut response[len..]).await? } else { 0 };
        if read == 0 {
            return Err(ProbeError::Unexpected);
        }
        len += read;
    }
    Ok(())
}
