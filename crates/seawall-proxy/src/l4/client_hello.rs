//! Finds the server name in a TLS ClientHello without consuming it.

use std::future::poll_fn;
use std::io;

use rustls::server::Acceptor;
use tokio::net::TcpStream;

use crate::body::invalid;
use crate::buffer::Buffer;

/// With record headers. A ClientHello with post-quantum key shares takes about 2 KiB.
const HELLO_BYTES_MAX: usize = 32 * 1024;

/// Reads until `input` holds a whole ClientHello, in any number of records and segments.
pub(super) async fn server_name(stream: &mut TcpStream, input: &mut Buffer) -> io::Result<Option<String>> {
    let (mut acceptor, mut parsed) = (Acceptor::default(), 0);
    while parsed < HELLO_BYTES_MAX {
        if parsed == input.len() && poll_fn(|cx| input.poll_recv(cx, stream)).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        parsed += acceptor.read_tls(&mut &input.data()[parsed..])?;
        if let Some(accepted) = acceptor.accept().map_err(|(error, _)| io::Error::other(error))? {
            return Ok(accepted.client_hello().server_name().map(str::to_owned));
        }
    }
    Err(invalid("the ClientHello is too long"))
}
