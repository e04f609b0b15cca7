//! `[balancer.acme]`.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use instant_acme::LetsEncrypt;
use serde::{Deserialize, Serialize};

use super::units::Timeout;

const DNS_DELAY: Duration = Duration::from_secs(60);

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
    /// The only challenge to use. Unless set, DNS-01 for a wildcard or with a hook, and otherwise every one that a
    /// listener can answer.
    pub challenge: Option<Challenge>,
    /// The program that adds and removes the records of DNS-01. Unless set, GeoDNS serves them.
    pub dns_hook: Option<PathBuf>,
    /// How long a record of the hook takes to reach all name servers.
    pub dns_delay: Option<Timeout>,
    /// Balancers with the same secret in this file share orders and certificates through the registry.
    pub shared_key_file: Option<PathBuf>,
    /// The datacenter whose registry holds what they share. Unless set, each balancer's own.
    pub datacenter: Option<String>,
}

impl Acme {
    /// The challenges to try for `domain`, given those that the listeners answer.
    pub(crate) fn challenges<'a>(&self, domain: &str, of_listeners: &'a [Challenge]) -> &'a [Challenge] {
        if self.uses_dns(domain) { &[Challenge::Dns01] } else { of_listeners }
    }

    pub(crate) fn uses_dns(&self, domain: &str) -> bool {
        match self.challenge {
            Some(challenge) => challenge == Challenge::Dns01,
            None => domain.starts_with("*.") || self.dns_hook.is_some(),
        }
    }

    /// Where the CA looks for the DNS-01 record of `domain`.
    pub(crate) fn record_name(domain: &str) -> String {
        format!("_acme-challenge.{}", domain.strip_prefix("*.").unwrap_or(domain))
    }

    /// The wait between the hook and the validation.
    pub(crate) fn propagation_delay(&self) -> Duration {
        if self.dns_hook.is_some() { Timeout::or(self.dns_delay, DNS_DELAY) } else { Duration::ZERO }
    }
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
    /// A query for a TXT record.
    #[serde(rename = "dns-01")]
    Dns01,
}

impl fmt::Display for Challenge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Challenge::Http01 => "http-01",
            Challenge::TlsAlpn01 => "tls-alpn-01",
            Challenge::Dns01 => "dns-01",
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
            dns_hook: None,
            dns_delay: None,
            shared_key_file: None,
            datacenter: None,
        }
    }
}
