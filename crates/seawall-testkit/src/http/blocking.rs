//! The client for tests without a runtime.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};

use super::{Response, encode};
use crate::wait::HANG;

/// Like [`super::request`], but returns status 0 when there is no response, so a test can poll a starting server.
#[must_use]
pub fn request(addr: SocketAddr, method: &str, path: &str, headers: &str, body: &[u8]) -> Response {
    send(addr, &encode(method, path, &format!("Connection: close\r\n{headers}"), body), false)
}

/// Like [`super::send`], but returns status 0 when there is no response.
#[must_use]
pub fn send(addr: SocketAddr, bytes: &[u8], half_close: bool) -> Response {
    let Ok(mut connection) = Connection::open(addr) else { return Response::default() };
    let stream = connection.stream.get_mut();
    // I/O errors are ignored: a server may respond and reset the connection before it has read the whole request.
    drop(stream.write_all(bytes));
    if half_close {
        drop(stream.shutdown(Shutdown::Write));
    }
    let mut received = Vec::new();
    drop(stream.read_to_end(&mut received));
    Response::parse(&received).unwrap_or_default()
}

/// A keep-alive connection. A read fails after [`HANG`], and a truncated response is an error.
#[derive(Debug)]
pub struct Connection {
    /// The socket, for tests that write or read part of a message.
    pub stream: BufReader<TcpStream>,
    host: String,
}

impl Connection {
    /// Connects. The default `Host` header is the address.
    pub fn open(addr: SocketAddr) -> io::Result<Connection> {
        let stream = TcpStream::connect_timeout(&addr, HANG)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(HANG))?;
        Ok(Connection { stream: BufReader::new(stream), host: addr.to_string() })
    }

    /// Sets the `Host` header of requests that do not name one.
    #[must_use]
    pub fn with_host(self, host: &str) -> Connection {
        Connection { host: host.to_owned(), ..self }
    }

    /// Sends a GET request and reads the response.
    pub fn get(&mut self, path: &str) -> io::Result<Response> {
        self.call("GET", path, "", b"")
    }

    /// Sends a request and reads the response. The arguments are those of [`encode`].
    pub fn call(&mut self, method: &str, path: &str, headers: &str, body: &[u8]) -> io::Result<Response> {
        self.send(method, path, headers, body)?;
        if method == "HEAD" { self.receive_head() } else { self.receive() }
    }

    /// Sends a request without waiting for the response.
    pub fn send(&mut self, method: &str, path: &str, headers: &str, body: &[u8]) -> io::Result<()> {
        let bytes = super::encode_for(&self.host, method, path, headers, body);
        self.stream.get_mut().write_all(&bytes)
    }

    /// Reads one response whose body has a `Content-Length` or is chunked.
    pub fn receive(&mut self) -> io::Result<Response> {
        let mut response = self.receive_head()?;
        if let Some(length) = response.header("content-length") {
            response.body.resize(length.parse().map_err(io::Error::other)?, 0);
            self.stream.read_exact(&mut response.body)?;
        } else if response.header("transfer-encoding") == Some("chunked") {
            while self.receive_chunk(&mut response.body)? > 0 {}
        }
        Ok(response)
    }

    fn receive_head(&mut self) -> io::Result<Response> {
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            if self.stream.read_until(b'\n', &mut head)? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Response::parse(&head).ok_or_else(|| io::ErrorKind::InvalidData.into())
    }

    /// Appends one chunk to `body` and returns its size.
    fn receive_chunk(&mut self, body: &mut Vec<u8>) -> io::Result<usize> {
        let mut line = String::new();
        self.stream.read_line(&mut line)?;
        let size = usize::from_str_radix(line.trim(), 16).map_err(io::Error::other)?;
        let mut chunk = vec![0; size + 2];
        self.stream.read_exact(&mut chunk)?;
        body.extend_from_slice(&chunk[..size]);
        Ok(size)
    }
}
