//! The `[tls]` and `[exposure]` sections.

use std::path::{Path, PathBuf};

use seawall_net::access::{Network, TokenFile};
use seawall_net::tls::{NodeFiles, PEER_NAME};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Tls {
    /// This process's certificate chain. If empty, TLS is off.
    pub(crate) cert_file: PathBuf,
    /// If empty, the key is in `cert_file`.
    pub(crate) key_file: PathBuf,
    pub(crate) ca_file: PathBuf,
    pub(crate) peer_name: String,
}

impl Default for Tls {
    fn default() -> Tls {
        let [cert_file, key_file, ca_file] = Default::default();
        Tls { cert_file, key_file, ca_file, peer_name: PEER_NAME.into() }
    }
}

impl Tls {
    /// `None` if TLS is off.
    pub(crate) fn files(&self) -> Option<NodeFiles> {
        is_set(&self.cert_file).then(|| NodeFiles {
            cert_file: self.cert_file.clone(),
            key_file: if is_set(&self.key_file) { &self.key_file } else { &self.cert_file }.clone(),
            ca_file: self.ca_file.clone(),
            peer_name: self.peer_name.clone(),
        })
    }

    pub(super) fn check(&self) -> Option<String> {
        if is_set(&self.cert_file) {
            let advice = "tls.ca_file: set it to the CA that issued tls.cert_file";
            return (!is_set(&self.ca_file)).then(|| advice.into());
        }
        let advice = "tls.cert_file: set it to turn TLS on, or remove tls.key_file and tls.ca_file";
        (is_set(&self.key_file) || is_set(&self.ca_file)).then(|| advice.into())
    }
}

#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct ExposureSection {
    /// Allow unencrypted listeners on addresses that other machines can reach.
    pub(crate) insecure: bool,
    /// The tokens that this process accepts.
    pub(crate) token_file: PathBuf,
    /// If unset, anonymous reads are allowed only if neither `[tls]` nor a balancer listener has TLS.
    pub(crate) anonymous_reads: Option<bool>,
    /// The proxies whose `X-Forwarded-For` is believed, besides this machine and peers.
    pub(crate) trusted_proxies: Vec<Network>,
    /// Also accept the tokens that are stored in the registry.
    pub(crate) shared_tokens: bool,
}

impl ExposureSection {
    pub(super) fn check(&self) -> Option<String> {
        let advice =
            "exposure.shared_tokens: also set exposure.token_file, with a token that may create the others";
        (self.shared_tokens && !is_set(&self.token_file)).then(|| advice.into())
    }

    /// Reads the token file. An empty path gives no tokens.
    pub(crate) fn tokens(&self) -> Result<TokenFile, String> {
        let file = &self.token_file;
        if !is_set(file) {
            return Ok(TokenFile::default());
        }
        let read = || {
            let name = file.display();
            let text = crate::input::read_to_string(file).map_err(|e| format!("cannot read {name}: {e}"))?;
            let parsed = TokenFile::parse(&text).map_err(|error| format!("{name}, {error}"))?;
            if parsed.tokens.is_empty() { Err(format!("{name} contains no token")) } else { Ok(parsed) }
        };
        read().map_err(|error| format!("exposure.token_file: {error}"))
    }
}

pub(super) fn is_set(file: &Path) -> bool {
    !file.as_os_str().is_empty()
}
