//! The PostgreSQL probe, which decides as `pg_isready` does.

use seawall_net::probe::Io;
use tokio::io::AsyncReadExt;

use super::{ProbeError, receive, send};

const NAME: &str = "PostgreSQL";
const DEFAULT_USER: &str = "postgres";
const VERSION_3: [u8; 4] = [0, 3, 0, 0];
const TERMINATE: &[u8] = b"X\0\0\0\x04";
/// The SQLSTATE of a server that is starting, recovering or stopping.
const CANNOT_CONNECT_NOW: &[u8] = b"57P03";
/// A login without a password takes about 17 messages.
const MESSAGES_MAX: usize = 64;

/// Starts a login. It passes if the server accepts logins, even if not this one.
pub(crate) async fn postgres(stream: &mut dyn Io, user: &str) -> Result<(), ProbeError> {
    let user = if user.is_empty() { DEFAULT_USER } else { user };
    let parameters = format!("user\0{user}\0database\0postgres\0\0");
    let len = (8 + parameters.len() as u32).to_be_bytes();
    send(stream, &[len.as_slice(), VERSION_3.as_slice(), parameters.as_bytes()].concat()).await?;

    for _ in 0..MESSAGES_MAX {
        let tag = stream.read_u8().await?;
        let len = stream.read_u32().await?.wrapping_sub(4);
        let body = receive(stream, len as usize, NAME).await?;
        match (tag, body.as_slice()) {
            // Logged in. Leaving before ReadyForQuery would put an error in the server's log.
            (b'R', [0, 0, 0, 0]) | (b'S' | b'K' | b'N', _) => {}
            (b'Z', _) => return send(stream, TERMINATE).await.map_err(ProbeError::Io),
            (b'R', _) => return Ok(()),
            (b'E', fields) => return check_error(fields),
            _ => break,
        }
    }
    Err(ProbeError::Protocol(NAME))
}

fn check_error(fields: &[u8]) -> Result<(), ProbeError> {
    match field(fields, b'C') {
        Some(code) if code != CANNOT_CONNECT_NOW => Ok(()),
        _ => Err(ProbeError::refused(field(fields, b'M').unwrap_or(fields))),
    }
}

fn field(fields: &[u8], tag: u8) -> Option<&[u8]> {
    fields.split(|byte| *byte == 0).find_map(|field| field.strip_prefix(&[tag]))
}
