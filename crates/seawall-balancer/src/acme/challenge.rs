//! The responses to HTTP-01 (RFC 8555 §8.3), DNS-01 (§8.4) and TLS-ALPN-01 (RFC 8737) challenges.

use std::collections::HashMap;
use std::sync::Arc;

use http::StatusCode;
use instant_acme::KeyAuthorization;
use parking_lot::{Mutex, MutexGuard};
use rcgen::{CertificateParams, CustomExtension, KeyPair};
use seawall_net::tls::{Certificate, Certificates};
use seawall_proxy::{Reply, Request};
use serde::{Deserialize, Serialize};

use super::client::BoxError;
use crate::config::{Acme, Challenge};
use crate::geodns::Steering;

const PATH_PREFIX: &str = "/.well-known/acme-challenge/";

/// The key authorizations of pending HTTP-01 challenges, by token.
#[derive(Default)]
pub(crate) struct HttpTokens(Mutex<HashMap<String, String>>);

impl HttpTokens {
    /// The response if `request` asks for a pending token. Other tokens are routed as usual, since a backend may
    /// run an ACME client of its own.
    pub(crate) fn reply(&self, request: &Request) -> Option<Reply> {
        let token = request.target.strip_prefix(PATH_PREFIX)?;
        let body = self.lock().get(token)?.clone().into();
        let mut reply = Reply { status: StatusCode::OK, body, ..Reply::default() };
        reply.fields.push("content-type", "application/octet-stream");
        Some(reply)
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<String, String>> {
        self.0.lock()
    }
}

/// What the CA expects to find for a domain.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Proof {
    pub(super) domain: String,
    response: Response,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
enum Response {
    Http { token: String, body: String },
    TlsAlpn { digest: Vec<u8> },
    Dns { value: String },
}

impl Proof {
    pub(super) fn new(challenge: Challenge, domain: &str, token: &str, key: &KeyAuthorization) -> Proof {
        let response = match challenge {
            Challenge::Http01 => Response::Http { token: token.to_owned(), body: key.as_str().to_owned() },
            Challenge::TlsAlpn01 => Response::TlsAlpn { digest: key.digest().as_ref().to_vec() },
            Challenge::Dns01 => Response::Dns { value: key.dns_value() },
        };
        Proof { domain: domain.to_owned(), response }
    }

    /// The name and the value of a DNS-01 challenge's record.
    pub(super) fn txt_record(&self) -> Option<(String, String)> {
        let Response::Dns { value } = &self.response else { return None };
        Some((Acme::record_name(&self.domain), value.clone()))
    }
}

/// Serves proofs on the listeners and through GeoDNS.
#[derive(Clone)]
pub(crate) struct Responder {
    tokens: Arc<HttpTokens>,
    certificates: Arc<Certificates>,
    geodns: Arc<Steering>,
    /// At most one per domain.
    proofs: Arc<Mutex<Vec<Proof>>>,
}

impl Responder {
    pub(crate) fn new(
        tokens: Arc<HttpTokens>,
        certificates: Arc<Certificates>,
        geodns: Arc<Steering>,
    ) -> Responder {
        Responder { tokens, certificates, geodns, proofs: Arc::default() }
    }

    pub(super) fn insert(&self, proof: Proof) {
        self.remove(&proof.domain);
        self.update(|proofs| proofs.push(proof));
    }

    pub(super) fn remove(&self, domain: &str) {
        self.update(|proofs| proofs.retain(|proof| proof.domain != domain));
    }

    pub(super) fn replace(&self, all: Vec<Proof>) {
        self.update(|proofs| *proofs = all);
    }

    fn update(&self, edit: impl FnOnce(&mut Vec<Proof>)) {
        let mut proofs = self.proofs.lock();
        let before = proofs.clone();
        edit(&mut proofs);

        before.iter().filter(|proof| !proofs.contains(proof)).for_each(|proof| self.stop_serving(proof));
        proofs.iter().filter(|proof| !before.contains(proof)).for_each(|proof| self.serve(proof));

        let records: Vec<_> = proofs.iter().filter_map(Proof::txt_record).collect();
        self.geodns.set_challenges(&records);
    }

    fn serve(&self, Proof { domain, response }: &Proof) {
        match response {
            Response::Http { token, body } => drop(self.tokens.lock().insert(token.clone(), body.clone())),
            Response::TlsAlpn { digest } => match alpn_certificate(domain, digest) {
                Ok(certificate) => self.certificates.set_challenge(domain, Some(certificate)),
                Err(error) => tracing::warn!(domain, %error, "cannot serve a challenge"),
            },
            Response::Dns { .. } => {}
        }
    }

    fn stop_serving(&self, Proof { domain, response }: &Proof) {
        match response {
            Response::Http { token, .. } => drop(self.tokens.lock().remove(token)),
            Response::TlsAlpn { .. } => self.certificates.set_challenge(domain, None),
            Response::Dns { .. } => {}
        }
    }
}

fn alpn_certificate(domain: &str, digest: &[u8]) -> Result<Certificate, BoxError> {
    let key = KeyPair::generate()?;
    let mut params = CertificateParams::new([domain.to_owned()])?;
    params.custom_extensions = vec![CustomExtension::new_acme_identifier(digest)];

    let chain = params.self_signed(&key)?.pem();
    Ok(Certificate::from_pem(chain.as_bytes(), key.serialize_pem().as_bytes())?)
}
