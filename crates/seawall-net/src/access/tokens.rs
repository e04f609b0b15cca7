//! The tokens that a process currently accepts, and the one that it presents to other systems.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use arc_swap::ArcSwap;
use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderName, HeaderValue, Uri};

use super::token::hash;
use super::{Token, TokenFile};
use crate::auth;

const CONSUL_TOKEN: HeaderName = HeaderName::from_static("x-consul-token");

/// Why a presented token is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TokenError {
    /// No token has this secret.
    #[error("the token is not known to this server")]
    Unknown,
    /// The token with this name was revoked.
    #[error("the token `{0}` has been revoked")]
    Revoked(String),
}

/// The accepted tokens, replaceable while requests are served. They come from a file and from the registry, and a
/// token that either marks as revoked is refused.
#[derive(Default)]
pub struct Tokens {
    sources: Mutex<Sources>,
    by_hash: ArcSwap<HashMap<String, Arc<Token>>>,
}

#[derive(Default)]
struct Sources {
    file: TokenFile,
    /// `None` if this process does not use shared tokens.
    shared: Option<Vec<Token>>,
    configured: Option<String>,
    process: Option<(String, Token)>,
}

impl Tokens {
    /// Replaces the tokens from the token file.
    pub fn set_file(&self, file: TokenFile) {
        self.update(|sources| sources.file = file);
    }

    /// Replaces the tokens that the cluster shares through the registry.
    pub fn set_shared(&self, tokens: Vec<Token>) {
        self.update(|sources| sources.shared = Some(tokens));
    }

    /// Sets the secret that this process is configured to present.
    pub fn set_configured(&self, secret: Option<String>) {
        self.update(|sources| sources.configured = secret);
    }

    /// Sets a token that only this process knows, for calls between its own systems.
    pub fn set_process_token(&self, secret: String, token: Token) {
        self.update(|sources| sources.process = Some((secret, token)));
    }

    fn update(&self, change: impl FnOnce(&mut Sources)) {
        let mut sources = self.sources.lock().unwrap_or_else(PoisonError::into_inner);
        change(&mut sources);
        let mut by_hash: HashMap<String, Arc<Token>> = HashMap::new();
        let process = sources.process.iter().map(|(_, token)| token);
        for token in sources.file.tokens.iter().chain(sources.shared.iter().flatten()).chain(process) {
            if token.revoked || !by_hash.contains_key(&token.sha256) {
                by_hash.insert(token.sha256.clone(), Arc::new(token.clone()));
            }
        }
        self.by_hash.store(Arc::new(by_hash));
    }

    /// The tokens from the token file, and whether shared tokens are accepted too.
    #[must_use]
    pub fn local(&self) -> (Vec<Token>, bool) {
        let sources = self.sources.lock().unwrap_or_else(PoisonError::into_inner);
        (sources.file.tokens.clone(), sources.shared.is_some())
    }

    /// Whether no token is configured at all.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.by_hash.load().is_empty()
    }

    /// Finds the token that has this secret.
    ///
    /// # Errors
    /// There is none, or it is revoked.
    pub fn authenticate(&self, secret: &[u8]) -> Result<Arc<Token>, TokenError> {
        self.find(&hash(secret))
    }

    /// Looks up each token that a request carries. Any of them counts: `Authorization` may be meant for a proxy.
    pub fn presented(
        &self,
        headers: &HeaderMap,
        uri: &Uri,
    ) -> impl Iterator<Item = Result<Arc<Token>, TokenError>> {
        let in_headers = [AUTHORIZATION, CONSUL_TOKEN].into_iter().filter_map(|name| headers.get(name));
        let in_headers = in_headers
            .map(HeaderValue::as_bytes)
            .map(|value| self.authenticate(basic_secret(value).as_deref().unwrap_or(auth::parse(value).1)));
        let in_query = std::iter::once(uri).filter_map(query_token);
        in_headers.chain(in_query.map(|secret| self.authenticate(&secret)))
    }

    /// The current state of a token that authenticated earlier. A long-lived connection calls this for each command,
    /// so that a revocation reaches it.
    ///
    /// # Errors
    /// The token has been removed or revoked.
    pub fn refresh(&self, token: &Token) -> Result<Arc<Token>, TokenError> {
        self.find(&token.sha256)
    }

    fn find(&self, sha256: &str) -> Result<Arc<Token>, TokenError> {
        match self.by_hash.load().get(sha256) {
            None => Err(TokenError::Unknown),
            Some(token) if token.revoked => Err(TokenError::Revoked(token.name.clone())),
            Some(token) => Ok(token.clone()),
        }
    }

    /// The secret that this process is configured to present, if any.
    #[must_use]
    pub fn configured(&self) -> Option<String> {
        self.sources.lock().unwrap_or_else(PoisonError::into_inner).configured.clone()
    }

    /// The secret to present to another Seawall system: the configured one, else the first that the token file holds
    /// in clear, else the process's own.
    #[must_use]
    pub fn credential(&self) -> Option<String> {
        let sources = self.sources.lock().unwrap_or_else(PoisonError::into_inner);
        let process = sources.process.as_ref().map(|(secret, _)| secret);
        sources.configured.as_ref().or(sources.file.clear.first()).or(process).cloned()
    }
}

/// The password of Basic credentials, or the user name if there is none. Clients that only take a URL send these.
fn basic_secret(value: &[u8]) -> Option<Vec<u8>> {
    use base64::Engine;
    let (_, encoded) =
        value.split_at_checked(6).filter(|(scheme, _)| scheme.eq_ignore_ascii_case(b"Basic "))?;
    let credentials = base64::engine::general_purpose::STANDARD.decode(encoded.trim_ascii()).ok()?;
    credentials.splitn(2, |byte| *byte == b':').filter(|part| !part.is_empty()).last().map(<[u8]>::to_vec)
}

/// The `?token=` parameter, where older Consul clients put it.
fn query_token(uri: &Uri) -> Option<Vec<u8>> {
    let token = uri.query()?.split('&').find_map(|parameter| parameter.strip_prefix("token="))?;
    Some(percent_encoding::percent_decode_str(token).collect())
}

impl std::fmt::Debug for Tokens {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Tokens").field("count", &self.by_hash.load().len()).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revocation_in_either_source_wins() {
        let token = Token::new("ci", "s3cret", Vec::new());
        let revoked = Token { revoked: true, ..token.clone() };
        for (file, shared) in [(&token, &revoked), (&revoked, &token)] {
            let tokens = Tokens::default();
            tokens.set_file(TokenFile::parse(&token.to_line()).unwrap());
            assert_eq!(*tokens.authenticate(b"s3cret").unwrap(), token);
            assert_eq!(tokens.authenticate(token.sha256.as_bytes()), Err(TokenError::Unknown));
            tokens.set_file(TokenFile::parse(&file.to_line()).unwrap());
            tokens.set_shared(vec![shared.clone()]);
            assert_eq!(tokens.refresh(&token), Err(TokenError::Revoked("ci".into())));
        }
    }
}
