//! A certificate chain with its private key.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use arc_swap::ArcSwap;
use rustls::sign::{CertifiedKey, SigningKey};
use seawall_policy::{Clock, Wall};
use x509_parser::extensions::GeneralName;

use super::renewal::{Period, Renewer};
use super::{PROVIDER, TlsError, ecdsa, pem};
use crate::clock::SystemClock;

/// A certificate chain, leaf first, and the leaf's private key. Cheap to clone.
///
/// One from `seawall cluster` has its issuer in its file, and renews itself in memory.
#[derive(Clone)]
pub struct Certificate {
    certified: Arc<CertifiedKey>,
    period: Period,
    renewal: Option<Arc<Renewal>>,
    names: Arc<[String]>,
    not_before: Wall,
    not_after: Wall,
}

struct Renewal {
    renewer: Renewer,
    latest: ArcSwap<Certificate>,
}

impl Certificate {
    /// Reads two PEM files, which may be the same file. The key is RSA, ECDSA or Ed25519.
    ///
    /// # Errors
    /// A file is unreadable or invalid, or the key does not match. An expired certificate is not an error.
    pub fn load(chain: &Path, key: &Path) -> Result<Certificate, TlsError> {
        let (chain_origin, key_origin) = (chain.display().to_string(), key.display().to_string());
        Certificate::parse(&pem::read(chain)?, &chain_origin, &pem::read(key)?, &key_origin)
    }

    /// Like [`Certificate::load`], from memory.
    ///
    /// # Errors
    /// The PEM is invalid, or the key does not match.
    pub fn from_pem(chain: &[u8], key: &[u8]) -> Result<Certificate, TlsError> {
        Certificate::parse(chain, "the certificate PEM", key, "the key PEM")
    }

    fn parse(
        chain: &[u8],
        chain_origin: &str,
        key: &[u8],
        key_origin: &str,
    ) -> Result<Certificate, TlsError> {
        let mut certificate = Certificate::parse_leaf(chain, chain_origin, key, key_origin)?;
        if let Some(renewer) = Renewer::parse(chain, chain_origin)? {
            let latest = ArcSwap::from_pointee(certificate.clone());
            certificate.not_after = renewer.end;
            certificate.renewal = Some(Arc::new(Renewal { renewer, latest }));
        }
        Ok(certificate)
    }

    fn parse_leaf(
        chain: &[u8],
        chain_origin: &str,
        key: &[u8],
        key_origin: &str,
    ) -> Result<Certificate, TlsError> {
        let key = signing_key(key, key_origin)?;
        let chain = pem::chain(chain, chain_origin)?;
        let invalid = |error: &dyn fmt::Display| {
            TlsError::new(chain_origin, format!("the first certificate is invalid: {error}; reissue it"))
        };
        let (_, leaf) = x509_parser::parse_x509_certificate(&chain[0]).map_err(|e| invalid(&e))?;
        // `CertifiedKey::keys_match` would reject the critical extension of an ACME challenge certificate.
        if key.public_key().is_none_or(|public| public.as_ref() != leaf.public_key().raw) {
            let problem = format!(
                "the private key does not match the first certificate in {chain_origin}; \
                 use that certificate's key, and put the leaf before the intermediates"
            );
            return Err(TlsError::new(key_origin, problem));
        }
        let alternatives = leaf.subject_alternative_name().map_err(|e| invalid(&e))?;
        let names = alternatives
            .iter()
            .flat_map(|extension| &extension.value.general_names)
            .filter_map(|name| match name {
                GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
                _ => None,
            })
            .collect();
        let validity = leaf.validity();
        let [not_before, not_after] =
            [validity.not_before, validity.not_after].map(|time| Wall(time.timestamp() * 1000));
        let period = Period::of(&leaf);
        let certified = Arc::new(CertifiedKey::new(chain, key));
        Ok(Certificate { certified, period, renewal: None, names, not_before, not_after })
    }

    /// The chain and key for a handshake. Renewing here takes one signature, and needs no timer in each holder.
    pub(super) fn certified(&self) -> Arc<CertifiedKey> {
        let Some(renewal) = &self.renewal else { return self.certified.clone() };
        if let Some(period) = renewal.latest.load().period.successor(SystemClock::new().wall()) {
            let parse =
                |pem: String| Certificate::parse_leaf(pem.as_bytes(), "renewal", pem.as_bytes(), "renewal");
            match renewal.renewer.issue(period).and_then(parse) {
                Ok(next) => {
                    tracing::info!(names = ?next.names, expires = %next.not_after, "certificate renewed");
                    renewal.latest.store(Arc::new(next));
                }
                Err(error) => tracing::error!(%error, "certificate not renewed"),
            }
        }
        renewal.latest.load().certified.clone()
    }

    /// The leaf's DNS subject alternative names, in lower case.
    #[must_use]
    pub fn names(&self) -> &[String] {
        &self.names
    }

    /// The leaf's common name in lower case, if it has no DNS names.
    pub(super) fn common_name(&self) -> Option<String> {
        let der = self.certified.cert.first().filter(|_| self.names.is_empty())?;
        let (_, leaf) = x509_parser::parse_x509_certificate(der).ok()?;
        let name = leaf.subject().iter_common_name().next()?.as_str().ok()?;
        Some(name.to_ascii_lowercase())
    }

    /// When the leaf becomes valid.
    #[must_use]
    pub fn not_before(&self) -> Wall {
        self.not_before
    }

    /// When the leaf expires or, if it renews itself, its issuer.
    #[must_use]
    pub fn not_after(&self) -> Wall {
        self.not_after
    }
}

fn signing_key(text: &[u8], origin: &str) -> Result<Arc<dyn SigningKey>, TlsError> {
    let der = pem::private_key(text, origin)?;
    let key = PROVIDER.key_provider.load_private_key(der.clone_key()).ok();

    key.or_else(|| ecdsa::load_key(der.secret_der())).ok_or_else(|| {
        let problem = "unsupported private key; use RSA of 2048 to 4096 bits, Ed25519, \
                       or ECDSA on the named curve P-256, P-384 or P-521";
        TlsError::new(origin, problem)
    })
}

impl fmt::Debug for Certificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Certificate")
            .field("names", &self.names)
            .field("not_after", &self.not_after)
            .finish_non_exhaustive()
    }
}
