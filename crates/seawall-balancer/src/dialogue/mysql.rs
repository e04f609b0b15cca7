//! The probe for MySQL and MariaDB. It completes a login, because these servers block a host after
//! `max_connect_errors` interrupted handshakes.

use seawall_net::probe::Io;
use tokio::io::AsyncReadExt;

use super::{ProbeError, RESPONSE_BYTES_MAX, receive, send};

const NAME: &str = "MySQL";
/// `LONG_PASSWORD`, `PROTOCOL_41`, `SECURE_CONNECTION` and `PLUGIN_AUTH`.
const CAPABILITIES: u32 = 0x1 | 0x200 | 0x8000 | 0x8_0000;
const UTF8: u8 = 33;
const COM_QUIT: u8 = 1;

// The first byte of a server's packet.
const OK: u8 = 0;
const GREETING: u8 = 10;
const AUTH_SWITCH: u8 = 0xfe;
const ERROR: u8 = 0xff;

const TOO_MANY_CONNECTIONS: u16 = 1040;
const SECURE_TRANSPORT_REQUIRED: u16 = 3159;

/// Logs in as `user`, who has no password, and quits.
pub(crate) async fn mysql(stream: &mut dyn Io, user: &str) -> Result<(), ProbeError> {
    let greeting = read_packet(stream).await?;
    if greeting.first() != Some(&GREETING) {
        return check_error(&greeting);
    }

    write_packet(stream, 1, &login(user)).await?;
    let mut response = read_packet(stream).await?;
    if response.first() == Some(&AUTH_SWITCH) {
        write_packet(stream, 3, &[]).await?;
        response = read_packet(stream).await?;
    }

    if response.first() != Some(&OK) {
        return check_error(&response);
    }
    write_packet(stream, 0, &[COM_QUIT]).await
}

/// A `HandshakeResponse41` with an empty password.
fn login(user: &str) -> Vec<u8> {
    let mut packet = CAPABILITIES.to_le_bytes().to_vec();
    packet.extend((RESPONSE_BYTES_MAX as u32).to_le_bytes());
    packet.push(UTF8);
    packet.extend([0_u8; 23]);
    packet.extend(user.as_bytes());
    packet.extend(b"\0\0mysql_native_password\0");
    packet
}

fn check_error(packet: &[u8]) -> Result<(), ProbeError> {
    let [ERROR, low, high, text @ ..] = packet else { return Err(ProbeError::Protocol(NAME)) };
    match (u16::from_le_bytes([*low, *high]), text) {
        (TOO_MANY_CONNECTIONS | SECURE_TRANSPORT_REQUIRED, _) => Ok(()),
        // After the greeting, an SQLSTATE precedes the message.
        (_, [b'#', _, _, _, _, _, message @ ..]) => Err(ProbeError::refused(message)),
        _ => Err(ProbeError::refused(text)),
    }
}

async fn read_packet(stream: &mut dyn Io) -> Result<Vec<u8>, ProbeError> {
    let len = stream.read_u32_le().await? & 0xff_ffff;
    receive(stream, len as usize, NAME).await
}

async fn write_packet(stream: &mut dyn Io, sequence: u8, payload: &[u8]) -> Result<(), ProbeError> {
    let mut header = (payload.len() as u32).to_le_bytes();
    header[3] = sequence;
    Ok(send(stream, &[header.as_slice(), payload].concat()).await?)
}
