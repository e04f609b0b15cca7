//! TLS for servers that read and write their own non-blocking sockets.

use std::io::{self, ErrorKind, Read, Write};

use rustls::ServerConnection;

use crate::tls::explain;

/// Encrypted output that a session holds at most. The rest waits in the caller's buffer, under the caller's limits.
const OUTPUT_MAX: usize = 64 * 1024;

/// The server side of a TLS connection. It never blocks: `socket` and these methods fail with `WouldBlock`.
///
/// The socket's readiness does not show what the session holds. Before waiting, check [`TlsSession::has_input`],
/// and while [`TlsSession::has_output`], call [`TlsSession::flush`] when the socket becomes writable.
#[derive(Debug)]
pub struct TlsSession(Box<ServerConnection>);

impl TlsSession {
    /// Takes over a connection, before or after its handshake.
    #[must_use]
    pub fn new(mut connection: Box<ServerConnection>) -> TlsSession {
        connection.set_buffer_limit(Some(OUTPUT_MAX));
        TlsSession(connection)
    }

    /// Continues the handshake, and succeeds once it is complete.
    ///
    /// # Errors
    /// `WouldBlock`, or the cause of the failure.
    pub fn handshake(&mut self, socket: &mut (impl Read + Write)) -> io::Result<()> {
        while self.0.is_handshaking() {
            self.flush(socket)?;
            if self.0.read_tls(socket)? == 0 {
                return Err(ErrorKind::UnexpectedEof.into());
            }
            self.decrypt(socket)?;
        }
        Ok(())
    }

    /// Reads as much as is available and fits. 0 means end of stream, with or without `close_notify`: the protocols
    /// above frame their messages, so they notice truncation themselves.
    ///
    /// # Errors
    /// `WouldBlock`, or the connection failed.
    pub fn read(&mut self, socket: &mut (impl Read + Write), buffer: &mut [u8]) -> io::Result<usize> {
        let mut filled = 0;
        while filled < buffer.len() {
            match self.0.reader().read(&mut buffer[filled..]) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => match self.0.read_tls(socket) {
                    Ok(_) => self.decrypt(socket)?,
                    Err(_) if filled > 0 => break,
                    Err(error) => return Err(error),
                },
                Ok(0) | Err(_) => break,
                Ok(bytes) => filled += bytes,
            }
        }
        Ok(filled)
    }

    fn decrypt(&mut self, socket: &mut impl Write) -> io::Result<()> {
        let processed = self.0.process_new_packets();
        // Sends handshake messages, or the alert that tells the client why it failed. What remains is output as usual.
        drop(self.flush(socket));
        processed.map(drop).map_err(|error| explain(io::Error::new(ErrorKind::InvalidData, error)))
    }

    /// Accepts a prefix of `bytes` once all earlier output is sent, and sends as much of it as the socket takes.
    ///
    /// # Errors
    /// `WouldBlock` if earlier output remains, or the connection failed.
    pub fn write(&mut self, socket: &mut impl Write, bytes: &[u8]) -> io::Result<usize> {
        self.flush(socket)?;
        let accepted = self.0.writer().write(bytes)?;
        match self.flush(socket) {
            Err(error) if error.kind() != ErrorKind::WouldBlock => Err(error),
            _ if accepted == 0 && !bytes.is_empty() => Err(ErrorKind::WriteZero.into()),
            _ => Ok(accepted),
        }
    }

    /// Sends all output.
    ///
    /// # Errors
    /// `WouldBlock` if some remains, or the connection failed.
    pub fn flush(&mut self, socket: &mut impl Write) -> io::Result<()> {
        while self.0.wants_write() {
            if self.0.write_tls(socket)? == 0 {
                return Err(ErrorKind::WriteZero.into());
            }
        }
        Ok(())
    }

    /// Sends `close_notify` if the socket takes it. OpenSSL reports a close without it as an error.
    pub fn close(&mut self, socket: &mut impl Write) {
        self.0.send_close_notify();
        drop(self.flush(socket));
    }

    /// Whether [`TlsSession::read`] has data or the end of the stream to report without reading the socket.
    #[must_use]
    pub fn has_input(&self) -> bool {
        !self.0.wants_read()
    }

    /// Whether output is waiting for the socket to become writable.
    #[must_use]
    pub fn has_output(&self) -> bool {
        self.0.wants_write()
    }
}
