//! The tokens that a process currently accepts, and the one that it presents to other systems.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};
use std::sync::{Arc, Mutex, PoisonError};

use arc_swap::{ArcSwap, ArcSwapOption};
use http::{HeaderMap, HeaderName, HeaderValue, Uri};
use seawall_policy::Wall;

use super::token::{ANONYMOUS_HASH, hash};
use super::{Token, TokenFile};
use crate::auth;

const SYNC_NAME: &str = "x-seawall-token-sync";

/// The header of the requests by which a process fetches its shared tokens. See [`Tokens::set_sync_key`].
pub const SYNC_HEADER: HeaderName = HeaderName::from_static(SYNC_NAME);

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
    /// The token with this name expired at this time.
    #[error("the token `{0}` expired at {1}")]
    Expired(String, Wall),
    /// The process cannot tell which tokens are revoked, so it accepts none. Registry clients recognise the message.
    #[error("this server accepts no token, because {0}")]
    Suspended(Suspension),
}

/// Why a process with shared tokens cannot tell which are revoked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Suspension {
    /// It has no copy of the shared tokens.
    #[error("it has not yet read the shared tokens, which takes a registry with a quorum")]
    NotSynced,
    /// It can no longer keep its copy current.
    #[error(
        "the registry refuses it the shared tokens; put a valid token with its usual scopes, at least registry:read, in discovery.token_file"
    )]
    Refused,
}

/// The accepted tokens, replaceable while requests are served. They come from a file and from the registry, and a
/// token that either marks as revoked is refused.
#[derive(Default)]
pub struct Tokens {
    sources: Mutex<Sources>,
    by_hash: ArcSwap<ByHash>,
    suspended: ArcSwapOption<Suspension>,
    /// The value of [`SYNC_HEADER`], as a token.
    sync_key: ArcSwapOption<Token>,
}

type ByHash = HashMap<Vec<u8>, Arc<Token>, BuildHasherDefault<FirstDigits>>;

/// The keys are hashes already, so spreading their first digits over a word is enough.
#[derive(Default)]
struct FirstDigits(u64);

impl Hasher for FirstDigits {
    fn write(&mut self, bytes: &[u8]) {
        self.0 = bytes.first_chunk::<8>().map_or(0, |first| u64::from_le_bytes(*first));
    }

    fn finish(&self) -> u64 {
        self.0.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(26)
    }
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

    /// Replaces the tokens that the cluster shares through the registry, and ends a suspension.
    pub fn set_shared(&self, tokens: Vec<Token>) {
        self.update(|sources| sources.shared = Some(tokens));
        self.suspended.store(None);
    }

    /// Refuses every token but the process's own until the next [`Tokens::set_shared`].
    pub fn suspend(&self, cause: Suspension) {
        self.suspended.store(Some(Arc::new(cause)));
        self.update(|sources| _ = sources.shared.get_or_insert_default());
    }

    /// Why no token is accepted at the moment, if that is so.
    #[must_use]
    pub fn suspension(&self) -> Option<Suspension> {
        self.suspended.load().as_deref().copied()
    }

    /// Lets this process fetch the shared tokens from its own registry or agent, which has to judge that request
    /// without them. A request with `key` in [`SYNC_HEADER`] may read the registry, and no suspension applies to it.
    pub fn set_sync_key(&self, key: &str) {
        let scopes = Vec::from_iter("registry:read".parse().ok());
        self.sync_key.store(Some(Arc::new(Token::new("token-sync", key, scopes))));
    }

    /// Whether a request has the key of [`Tokens::set_sync_key`].
    #[must_use]
    pub fn is_sync_request(&self, headers: &HeaderMap) -> bool {
        headers.get(SYNC_HEADER).is_some_and(|key| self.sync_token(key).is_some())
    }

    fn sync_token(&self, key: &HeaderValue) -> Option<Arc<Token>> {
        self.sync_key.load_full().filter(|token| token.sha256.as_bytes() == hash(key.as_bytes()))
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
        let mut by_hash = ByHash::default();
        let process = sources.process.iter().map(|(_, token)| token);
        for token in sources.file.tokens.iter().chain(sources.shared.iter().flatten()).chain(process) {
            if token.revoked || !by_hash.contains_key(token.sha256.as_bytes()) {
                by_hash.insert(token.sha256.as_bytes().to_vec(), Arc::new(token.clone()));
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
    /// There is none, or it is revoked or expired.
    pub fn authenticate(&self, secret: &[u8]) -> Result<Arc<Token>, TokenError> {
        self.find(&hash(secret))
    }

    /// Looks up each token that a request carries. Any of them counts: `Authorization` may be meant for a proxy.
    pub fn presented(
        &self,
        headers: &HeaderMap,
        uri: &Uri,
    ) -> impl Iterator<Item = Result<Arc<Token>, TokenError>> {
        let [authorization, consul, sync] = token_headers(headers);
        let sync = sync.and_then(|key| self.sync_token(key));
        let find = if sync.is_some() { Tokens::find_known } else { Tokens::find };
        let authenticate = move |secret: &[u8]| find(self, &hash(secret));

        let in_headers =
            authorization.into_iter().chain(consul).map(HeaderValue::as_bytes).map(move |value| {
                authenticate(basic_secret(value).as_deref().unwrap_or(auth::parse(value).1))
            });
        let in_query = std::iter::once(uri).filter_map(query_token);
        // The key comes last, because an agent passes on the token that admitted the request.
        in_headers.chain(in_query.map(move |secret| authenticate(&secret))).chain(sync.map(Ok))
    }

    /// The current state of a token that authenticated earlier. A long-lived connection calls this for each command,
    /// so that a revocation reaches it.
    ///
    /// # Errors
    /// The token has been removed or revoked, or has expired.
    pub fn refresh(&self, token: &Token) -> Result<Arc<Token>, TokenError> {
        if token.is_anonymous() {
            let stored = self.find(ANONYMOUS_HASH.as_bytes());
            return Ok(stored.unwrap_or_else(|_| Arc::new(Token::anonymous())));
        }
        self.find(token.sha256.as_bytes())
    }

    /// The [anonymous](Token::anonymous) token, once it has been given a rule.
    #[must_use]
    pub fn anonymous(&self) -> Option<Arc<Token>> {
        let stored = self.find_known(ANONYMOUS_HASH.as_bytes()).ok()?;
        let has_rules = !stored.rules.as_ref()?.as_slice().is_empty();
        has_rules.then_some(stored)
    }

    fn find(&self, sha256: &[u8]) -> Result<Arc<Token>, TokenError> {
        // In this order: the end of a suspension is published after the tokens that end it.
        let suspension = self.suspension();
        let known = self.find_known(sha256);
        match suspension {
            Some(cause)
                if !matches!(known, Err(TokenError::Revoked(_))) && !self.is_process_token(sha256) =>
            {
                Err(TokenError::Suspended(cause))
            }
            _ => known,
        }
    }

    fn is_process_token(&self, sha256: &[u8]) -> bool {
        let sources = self.sources.lock().unwrap_or_else(PoisonError::into_inner);
        sources.process.as_ref().is_some_and(|(_, token)| token.sha256.as_bytes() == sha256)
    }

    fn find_known(&self, sha256: &[u8]) -> Result<Arc<Token>, TokenError> {
        match self.by_hash.load().get(sha256) {
            None => Err(TokenError::Unknown),
            Some(token) if token.revoked => Err(TokenError::Revoked(token.name.clone())),
            Some(token) => match token.expired_at() {
                Some(at) => Err(TokenError::Expired(token.name.clone(), at)),
                None => Ok(token.clone()),
            },
        }
    }

    /// The secret that this process is configured to present, if any.
    #[must_use]
    pub fn configured(&self) -> Option<String> {
        self.sources.lock().unwrap_or_else(PoisonError::into_inner).configured.clone()
    }

    /// The secret to present to another Seawall system: the configured one, else the first unrevoked one that the token
    /// file holds in clear, else the process's own.
    #[must_use]
    pub fn credential(&self) -> Option<String> {
        let sources = self.sources.lock().unwrap_or_else(PoisonError::into_inner);
        let process = sources.process.as_ref().map(|(secret, _)| secret);
        let in_clear =
            || sources.file.clear.iter().find(|secret| self.find_known(&hash(secret.as_bytes())).is_ok());
        sources.configured.as_ref().or_else(in_clear).or(process).cloned()
    }
}

/// The first `Authorization`, `X-Consul-Token` and [`SYNC_HEADER`]. One pass costs less than hashing these names.
fn token_headers(headers: &HeaderMap) -> [Option<&HeaderValue>; 3] {
    let mut found = [None; 3];
    for (name, value) in headers {
        let at: usize = match name.as_str() {
            "authorization" => 0,
            "x-consul-token" => 1,
            SYNC_NAME => 2,
            _ => continue,
        };
        found[at].get_or_insert(value);
    }
    found
}

/// Whether a request has a token, valid or not. Consul's clients may send an empty one, or `anonymous`, for none.
pub(crate) fn presents_token(headers: &HeaderMap, uri: &Uri) -> bool {
    let is_token = |secret: &[u8]| !matches!(secret, b"" | b"anonymous");
    let [authorization, consul, _] = token_headers(headers);
    let mut in_headers = authorization.into_iter().chain(consul);
    in_headers.any(|value| is_token(auth::parse(value.as_bytes()).1))
        || query_token(uri).is_some_and(|secret| is_token(&secret))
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
    use http::header::AUTHORIZATION;

    use super::*;

    #[test]
    fn suspension_spares_only_the_process_and_its_sync_request() {
        let tokens = Tokens::default();
        tokens.set_file(TokenFile::parse("listed").unwrap());
        tokens.set_process_token("own".to_owned(), Token::new("process", "own", Vec::new()));
        tokens.set_sync_key("key");
        tokens.suspend(Suspension::NotSynced);

        let suspended = Some(TokenError::Suspended(Suspension::NotSynced));
        for (secret, key, expected) in [
            ("listed", "guess", suspended.clone()),
            ("unlisted", "guess", suspended),
            ("own", "guess", None),
            ("listed", "key", None),
            ("unlisted", "key", Some(TokenError::Unknown)),
        ] {
            let headers = [(AUTHORIZATION, secret), (SYNC_HEADER, key)];
            let headers = headers.into_iter().map(|(name, value)| (name, value.parse().unwrap())).collect();
            assert_eq!(
                tokens.presented(&headers, &Uri::default()).next().unwrap().err(),
                expected,
                "{secret} {key}"
            );
        }

        tokens.set_shared(Vec::new());
        assert!(tokens.authenticate(b"listed").is_ok());
    }

    #[test]
    fn revoked_token_in_clear_is_no_longer_presented() {
        let tokens = Tokens::default();
        tokens.set_file(TokenFile::parse("first\nsecond").unwrap());
        tokens.set_shared(vec![Token { revoked: true, ..Token::new("line-1", "first", Vec::new()) }]);
        assert_eq!(tokens.credential().as_deref(), Some("second"));
    }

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
