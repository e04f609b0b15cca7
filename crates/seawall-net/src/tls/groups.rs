//! Makes a listener exchange keys on the first of the client's groups that it supports.
//!
//! A client sends a key share for its first choice, usually X25519, and lists P-384 further down. rustls ranks P-384 above
//! X25519 and P-256, whatever the order of the client or of the provider, and has no setting for that. It then asks for
//! another key share (HelloRetryRequest), which costs a round trip and several times the CPU. Between the other two
//! groups it follows the client.
//!
//! So P-384 is usable only in a handshake whose client prefers it. rustls asks a group whether it is usable without
//! showing it the ClientHello, but shows that to the certificate resolver just before, in the same call: it needs the
//! certificate to choose the cipher suite and the group. A thread-local carries the answer from one to the other.

use std::cell::Cell;
use std::sync::Arc;

use rustls::crypto::ring::kx_group::SECP384R1;
use rustls::crypto::{ActiveKeyExchange, CryptoProvider, SupportedKxGroup};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{NamedGroup, ProtocolVersion};

use super::{Certificates, PROVIDER};

thread_local! {
    /// About the ClientHello that this thread is processing.
    static PREFERS_P384: Cell<bool> = const { Cell::new(false) };
}

/// The provider of a listener whose resolver is a [`GroupObserver`].
pub(super) fn provider() -> CryptoProvider {
    let mut provider = PROVIDER.as_ref().clone();
    provider.kx_groups.retain(|group| group.name() != NamedGroup::secp384r1);
    provider.kx_groups.push(&P384IfPreferred);
    provider
}

/// Resolves certificates, and notes which group the client prefers.
#[derive(Debug)]
pub(super) struct GroupObserver {
    pub(super) certificates: Arc<Certificates>,
    pub(super) strict_sni: bool,
}

impl ResolvesServerCert for GroupObserver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let is_supported = |name: &&NamedGroup| PROVIDER.kx_groups.iter().any(|group| group.name() == **name);
        let preferred = hello.named_groups().unwrap_or_default().iter().find(is_supported);
        PREFERS_P384.set(preferred == Some(&NamedGroup::secp384r1));
        self.certificates.select(&hello, self.strict_sni)
    }
}

#[derive(Debug)]
struct P384IfPreferred;

impl SupportedKxGroup for P384IfPreferred {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, rustls::Error> {
        SECP384R1.start()
    }

    fn name(&self) -> NamedGroup {
        NamedGroup::secp384r1
    }

    fn usable_for_version(&self, _: ProtocolVersion) -> bool {
        PREFERS_P384.get()
    }
}
