//! Keeps a TLS session from outliving the client's certificate.
//!
//! rustls does not verify a resumed session again, and each resumption yields a new ticket, so a client that
//! reconnects within every hour would stay authenticated forever. Closing the connection after the handshake is
//! no remedy: by then the client has its next ticket, and would never present its renewed certificate. So the
//! ticket itself is declined, which leads to a full handshake.

use std::fmt;
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::server::ProducesTickets;
use seawall_policy::{Clock, Wall};

/// Makes `server` decline tickets that hold an expired client certificate.
pub(crate) fn limit_to_certificate_lifetime(server: &mut Arc<ServerConfig>, clock: Arc<dyn Clock>) {
    let server = Arc::make_mut(server);
    server.ticketer = Arc::new(ExpiringTickets { inner: server.ticketer.clone(), clock });
}

struct ExpiringTickets {
    inner: Arc<dyn ProducesTickets>,
    clock: Arc<dyn Clock>,
}

impl fmt::Debug for ExpiringTickets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ExpiringTickets").finish_non_exhaustive()
    }
}

impl ProducesTickets for ExpiringTickets {
    fn enabled(&self) -> bool {
        self.inner.enabled()
    }

    fn lifetime(&self) -> u32 {
        self.inner.lifetime()
    }

    fn encrypt(&self, session: &[u8]) -> Option<Vec<u8>> {
        self.inner.encrypt(session)
    }

    fn decrypt(&self, ticket: &[u8]) -> Option<Vec<u8>> {
        self.inner.decrypt(ticket).filter(|session| !has_expired_certificate(session, self.clock.wall()))
    }
}

/// The encoding of a session is private to rustls, but contains the client's chain in DER, so this searches for
/// certificates. A false match costs only a full handshake.
fn has_expired_certificate(mut session: &[u8], now: Wall) -> bool {
    // A SEQUENCE of more than 127 bytes.
    while let Some(at) = session.windows(2).position(|start| matches!(start, [0x30, 0x81..=0x83])) {
        session = match x509_parser::parse_x509_certificate(&session[at..]) {
            Ok((_, found)) if found.validity().not_after.timestamp() < now.0 / 1000 => return true,
            Ok((rest, _)) => rest,
            Err(_) => &session[at + 1..],
        };
    }
    false
}
