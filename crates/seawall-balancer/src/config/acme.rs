//! `[balancer.acme]`.

use std::fmt;
use std::path::PathBuf;

use instant_acme::LetsEncrypt;
use serde::{Deserialize, Serialize};

/// Certificates that the balancer obtains and renews by ACME (RFC 8555).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Acme {
    /// Each gets a certificate of its own.
    pub domains: Vec<String>,
    /// The account's contact address. Empty means none.
    pub email: String,
    /// The CA's directory URL.
    pub directory: String,
    /// The authorities that the directory's own certificate is verified against. The system's unless set.
    pub ca_file: Option<PathBuf>,
    /// Agreement to the CA's terms of service.
    pub accept_terms: bool,
    /// The only challenge to use. Unless set, every one that a listener can answer.
    pub challenge: Option<Challenge>,
}

/// How the CA verifies control of a domain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Challenge {
    /// A request to port 80.
    #[serde(rename = "http-01")]
    Http01,
    /// A TLS handshake with port 443.
    #[serde(rename = "tls-alpn-01")]
    TlsAlpn01,
}

impl fmt::Display for Challenge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Challenge::Http01 => "http-01",
            Challenge::TlsAlpn01 => "tls-alpn-01",
        })
    }
}

impl Default for Acme {
    fn default() -> Acme {
        Acme {
            domains: Vec::new(),
            email: String::new(),
            directory: LetsEncrypt::Production.url().to_owned(),
            ca_file: None,
            accept_terms: false,
            challenge: None,
        }
    }
}
