//! The TLS handshake of an accepted HTTP connection.

use std::io;
use std::net::SocketAddr;

use http::StatusCode;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;

use super::pace::Pacer;
use super::parse_errors::closing_response;
use crate::problem::Problem;
use crate::tls::{NodeTls, explain};
use crate::transport::Stream;

/// The content type of the record that starts every handshake (RFC 8446, 5.1).
const HANDSHAKE_RECORD: u8 = 22;
/// Input discarded from a rejected client, because closing with unread input would reset the connection.
const DISCARD_MAX: u64 = 64 * 1024;

/// The other end of an accepted connection.
#[derive(Debug, Clone, Copy)]
pub(super) struct Remote {
    pub(super) addr: SocketAddr,
    /// It presented a node's certificate. That identifies the process, not the caller whose request it may proxy.
    pub(super) is_peer: bool,
}

/// Returns the encrypted stream and whether the client is a peer. The caller sets the time limit.
pub(super) async fn accept(mut tcp: TcpStream, tls: &NodeTls, pacer: &Pacer) -> io::Result<(Stream, bool)> {
    let mut first = [0];
    if tcp.peek(&mut first).await? == 1 && first[0] != HANDSHAKE_RECORD {
        let problem =
            Problem::new(StatusCode::BAD_REQUEST, "tls_required", "this port speaks TLS; use https://");
        tcp.write_all(&closing_response(StatusCode::BAD_REQUEST, &problem)).await?;
        tcp.shutdown().await?;
        tokio::io::copy(&mut tcp.take(DISCARD_MAX), &mut tokio::io::sink()).await?;
        return Err(io::Error::other("the client does not speak TLS"));
    }
    let Some(turn) = pacer.admit(&tcp).await else {
        return Err(io::Error::other("the client closed the connection before the handshake"));
    };
    let stream = pacer.run(turn, TlsAcceptor::from(tls.server()).accept(tcp)).await.map_err(explain)?;
    let is_peer = tls.is_peer(stream.get_ref().1);
    Ok((Stream::Tls(Box::new(stream.into())), is_peer))
}
