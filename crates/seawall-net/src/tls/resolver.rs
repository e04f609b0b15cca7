//! Selects the certificate for a handshake.

use std::collections::HashMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

use super::Certificate;

/// The ALPN protocol of the ACME tls-alpn-01 challenge (RFC 8737). A listener that answers challenges lists it
/// in [`ServerOptions::alpn`](super::ServerOptions::alpn) and closes connections that negotiate it.
pub const ACME_ALPN: &[u8] = b"acme-tls/1";

/// A listener's certificates, replaceable while it serves.
///
/// A handshake gets the certificate for its exact server name, else for a one-label wildcard, else the first.
/// Common names are tried after all alternative names, because browsers ignore them.
/// Among several for one name it gets the first whose key suits the client's signature schemes.
#[derive(Debug, Default)]
pub struct Certificates {
    index: ArcSwap<Index>,
    challenges: ArcSwap<HashMap<String, Certificate>>,
}

#[derive(Debug, Default)]
struct Index {
    all: Vec<Certificate>,
    alternative: Names,
    common: Names,
    /// The first certificate and any others with the same names, such as an RSA one beside an ECDSA one.
    fallback: Vec<Certificate>,
}

#[derive(Debug, Default)]
struct Names {
    exact: HashMap<String, Vec<Certificate>>,
    /// Keyed by what follows `*.`.
    wildcard: HashMap<String, Vec<Certificate>>,
}

impl Certificates {
    /// Replaces the set for later handshakes. Open connections and challenges are unaffected.
    pub fn replace(&self, certificates: Vec<Certificate>) {
        let mut index = Index::default();
        for certificate in &certificates {
            for name in certificate.names() {
                index.alternative.insert(name, certificate);
            }
            if let Some(name) = certificate.common_name() {
                index.common.insert(&name, certificate);
            }
            if certificate.names() == certificates[0].names() {
                index.fallback.push(certificate.clone());
            }
        }
        index.all = certificates;
        self.index.store(Arc::new(index));
    }

    /// The current set, in the order given, without challenges.
    #[must_use]
    pub fn list(&self) -> Vec<Certificate> {
        self.index.load().all.clone()
    }

    /// Sets or removes the tls-alpn-01 certificate of `domain`. Only a client that offers [`ACME_ALPN`] and no
    /// other protocol receives it.
    pub fn set_challenge(&self, domain: &str, certificate: Option<Certificate>) {
        let domain = domain.to_ascii_lowercase();
        self.challenges.rcu(|current| {
            let mut next = HashMap::clone(current);
            match &certificate {
                Some(certificate) => next.insert(domain.clone(), certificate.clone()),
                None => next.remove(&domain),
            };
            next
        });
    }

    /// With `strict_sni`, only a certificate for the server name is chosen.
    pub(super) fn select(&self, hello: &ClientHello<'_>, strict_sni: bool) -> Option<Arc<CertifiedKey>> {
        // rustls has lower-cased the name.
        let name = hello.server_name().map(|name| name.trim_end_matches('.'));
        if hello.alpn().is_some_and(|protocols| protocols.eq([ACME_ALPN])) {
            return self.challenges.load().get(name?).map(Certificate::certified);
        }

        let index = self.index.load();
        let named =
            name.and_then(|name| index.alternative.matching(name).or_else(|| index.common.matching(name)));
        let candidates = if strict_sni { named? } else { named.unwrap_or(&index.fallback) };
        let suits = |c: &&Certificate| c.certified().key.choose_scheme(hello.signature_schemes()).is_some();
        // If none suits, rustls reports the signature schemes as the cause instead of a missing certificate.
        candidates.iter().find(suits).or(candidates.first()).map(Certificate::certified)
    }
}

impl Names {
    fn insert(&mut self, name: &str, certificate: &Certificate) {
        let entry = match name.strip_prefix("*.") {
            Some(parent) => self.wildcard.entry(parent.to_owned()),
            None => self.exact.entry(name.to_owned()),
        };
        entry.or_default().push(certificate.clone());
    }

    fn matching(&self, name: &str) -> Option<&Vec<Certificate>> {
        self.exact.get(name).or_else(|| self.wildcard.get(name.split_once('.')?.1))
    }
}

impl ResolvesServerCert for Certificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.select(&hello, false)
    }
}
