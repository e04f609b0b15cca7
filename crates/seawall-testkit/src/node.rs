//! The identity of a Seawall process with TLS on.

use seawall_net::tls::{NodeFiles, PEER_NAME};

use crate::tls::Authority;

/// Issues a node's certificate, which is also valid for `localhost` and `127.0.0.1`.
#[must_use]
pub fn files(ca: &Authority) -> NodeFiles {
    let issued = ca.issue(&[PEER_NAME, "localhost", "127.0.0.1"]);
    NodeFiles {
        cert_file: issued.cert,
        key_file: issued.key,
        ca_file: ca.ca_file().to_owned(),
        peer_name: PEER_NAME.to_owned(),
    }
}
