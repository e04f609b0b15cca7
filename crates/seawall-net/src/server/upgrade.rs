//! HTTP upgrades: hands a connection over to another protocol.

use std::net::SocketAddr;

use axum::body::Body;
use http::{Request, StatusCode};
use http_body::Body as _;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio_rustls::TlsStream;

use super::Connected;
use super::handoff::Socket;
use super::parse_errors::ParseErrorStream;
use crate::admission::AdmissionPermit;
use crate::exchange::Upgraded;
use crate::problem::Problem;
use crate::transport::Stream;

/// An accepted upgrade, completed once the 101 response is sent.
pub(super) struct PendingUpgrade {
    upgraded: OnUpgrade,
    on_upgrade: Box<dyn FnOnce(Upgraded) + Send>,
    permit: AdmissionPermit,
}

impl PendingUpgrade {
    pub(super) fn accept(
        request: &mut Request<Body>,
        on_upgrade: Box<dyn FnOnce(Upgraded) + Send>,
        permit: AdmissionPermit,
    ) -> Result<PendingUpgrade, Problem> {
        let bad_upgrade = |message| Problem::new(StatusCode::BAD_REQUEST, "bad_upgrade", message);
        // hyper provides `OnUpgrade` only for HTTP/1.1 upgrade requests.
        if request.extensions().get::<OnUpgrade>().is_none() {
            return Err(bad_upgrade("an upgrade requires HTTP/1.1 and an Upgrade header"));
        }
        // A body would be mistaken for data of the new protocol.
        if !request.body().is_end_stream() {
            return Err(bad_upgrade("an upgrade request must not have a body"));
        }
        Ok(PendingUpgrade { upgraded: hyper::upgrade::on(request), on_upgrade, permit })
    }

    /// Call after HTTP has finished on the connection. Does not wait: the response has been sent or never
    /// will be.
    pub(super) async fn finish(self, peer: SocketAddr, mut connected: Connected) {
        let upgraded = self.upgraded.await;
        drop(self.permit);
        let parts = match upgraded.map(hyper::upgrade::Upgraded::downcast::<TokioIo<ParseErrorStream>>) {
            Ok(Ok(parts)) => parts,
            Ok(Err(_)) => unreachable!("the server only serves its own stream type"),
            Err(e) => {
                tracing::debug!(%peer, error = %e, "client disconnected before the upgrade");
                return;
            }
        };
        let Socket { stream, unread } = parts.io.into_inner().into_stream().into_socket(&parts.read_buf);
        drop(parts.read_buf);
        let stream = match stream {
            Stream::Plain(tcp) => tcp,
            Stream::Tls(tls) => {
                let TlsStream::Server(tls) = *tls else {
                    unreachable!("the server accepted this connection")
                };
                let (tcp, session) = tls.into_inner();
                connected.tls = Some(Box::new(session));
                tcp
            }
        };
        (self.on_upgrade)(Upgraded { stream, unread, peer, connected });
    }
}
