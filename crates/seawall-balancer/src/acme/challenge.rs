//! The responses to HTTP-01 (RFC 8555 §8.3) and TLS-ALPN-01 (RFC 8737) challenges.

use std::collections::HashMap;
use std::sync::Arc;

use http::StatusCode;
use instant_acme::KeyAuthorization;
use parking_lot::{Mutex, MutexGuard};
use rcgen::{CertificateParams, CustomExtension, KeyPair};
use seawall_net::tls::{Certificate, Certificates};
use seawall_proxy::{Reply, Request};

use super::client::BoxError;
use crate::config::Challenge;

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

/// Where the listeners look for responses.
#[derive(Clone)]
pub(super) struct Responder {
    pub(super) tokens: Arc<HttpTokens>,
    pub(super) certificates: Arc<Certificates>,
}

/// A response that is served until this is dropped.
pub(super) enum Published {
    Token(Arc<HttpTokens>, String),
    Certificate(Arc<Certificates>, String),
}

impl Responder {
    pub(super) fn publish(
        &self,
        challenge: Challenge,
        domain: &str,
        token: &str,
        proof: &KeyAuthorization,
    ) -> Result<Published, BoxError> {
        match challenge {
            Challenge::Http01 => {
                self.tokens.lock().insert(token.to_owned(), proof.as_str().to_owned());
                Ok(Published::Token(self.tokens.clone(), token.to_owned()))
            }
            Challenge::TlsAlpn01 => {
                let (mut params, key) = (CertificateParams::new([domain.to_owned()])?, KeyPair::generate()?);
                params.custom_extensions =
                    vec![CustomExtension::new_acme_identifier(proof.digest().as_ref())];
                let chain = params.self_signed(&key)?.pem();
                let certificate = Certificate::from_pem(chain.as_bytes(), key.serialize_pem().as_bytes())?;
                self.certificates.set_challenge(domain, Some(certificate));
                Ok(Published::Certificate(self.certificates.clone(), domain.to_owned()))
            }
        }
    }
}

impl Drop for Published {
    fn drop(&mut self) {
        match self {
            Published::Token(tokens, token) => drop(tokens.lock().remove(token)),
            Published::Certificate(certificates, domain) => certificates.set_challenge(domain, None),
        }
    }
}
