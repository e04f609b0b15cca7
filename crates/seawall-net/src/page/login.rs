//! Browser login by token or API key.
//!
//! The server keeps no sessions. A cookie holds an expiry, a CSRF token and the SHA-256 of the secret, encrypted with a
//! key that all of the system's processes share. The system looks the [`Credential`] up for each request, so a
//! revocation ends its sessions at once. Signing out only removes the cookie from that browser.
//!
//! A form must come from the same origin and carry the session's CSRF token. A browser gets a session without a
//! credential before it signs in, so the same holds for the login form.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::response::Response;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::request::Parts;
use http::{HeaderMap, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Salt};
use seawall_policy::Clock;

use super::{Cookie, Site, cookies, origin, redirect};
use crate::access::{ClientAddr, Token};
use crate::auth;
use crate::host::{Fault, Host};
use crate::listeners::Listeners;
use crate::problem::Problem;
use crate::random;

/// A working day.
const SESSION_SECONDS: u64 = 12 * 3600;
/// Long enough to follow a redirect on a slow network.
const FLASH_SECONDS: u64 = 60;
/// Keeps the cookie under the 4,096 bytes that browsers store.
const FLASH_CHARS_MAX: usize = 500;
/// The same for a secret.
const SECRET_BYTES_MAX: usize = 2048;
const SESSION: &str = "session";
const FLASH: &str = "flash";

/// The SHA-256 of a token or key, or [the secret itself](Credential::unhashed). Not `Debug`.
#[derive(Clone)]
pub struct Credential(String);

impl Credential {
    /// Hashes a secret.
    #[must_use]
    pub fn of(secret: &str) -> Credential {
        Credential(Token::new("", secret, Vec::new()).sha256)
    }

    /// Keeps the secret itself, for a site whose cookie key is stored beside the hashes: a session then cannot be forged
    /// from the two. `None` if the secret is too long for a cookie.
    #[must_use]
    pub fn unhashed(secret: &str) -> Option<Credential> {
        (secret.len() <= SECRET_BYTES_MAX).then(|| Credential(secret.to_owned()))
    }

    /// A hash is in lower-case hexadecimal. With it and the system's secret a session can be forged, so a system that stores
    /// both must store a hash of this instead.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// Issues and reads one site's cookies.
pub struct Login {
    site: Site,
    key: LessSafeKey,
    /// These only open cookies.
    other_keys: Vec<LessSafeKey>,
    clock: Arc<dyn Clock>,
    listeners: Listeners,
    is_loopback_port: bool,
}

/// What a browser's cookies say, for one request.
#[derive(Clone)]
pub struct Session {
    login: Arc<Login>,
    is_https: bool,
    csrf_token: String,
    credential: Option<Credential>,
    flash: Option<String>,
    /// Set if the browser does not have this session yet.
    new_cookie: Option<String>,
}

impl Login {
    /// `secret` must be the same in all of the system's processes. `listen` is the port's address.
    #[must_use]
    pub fn new(site: Site, secret: &[u8], listen: SocketAddr, host: &Host) -> Arc<Login> {
        Login::rotating(site, secret, &[], listen, host)
    }

    /// As [`Login::new`], but also reads the cookies of processes that use one of `others`.
    #[must_use]
    pub fn rotating(
        site: Site,
        secret: &[u8],
        others: &[&[u8]],
        listen: SocketAddr,
        host: &Host,
    ) -> Arc<Login> {
        Arc::new(Login {
            site,
            key: cookie_key(secret),
            other_keys: others.iter().copied().map(cookie_key).collect(),
            clock: host.clock.clone(),
            listeners: host.listeners.clone(),
            is_loopback_port: listen.ip().is_loopback(),
        })
    }

    /// The request's session, or a new one without a credential.
    ///
    /// # Errors
    /// The operating system provides no random bytes.
    pub fn session(self: &Arc<Self>, request: &Parts) -> Result<Session, Problem> {
        let is_https = request.extensions.get::<ClientAddr>().is_some_and(|client| client.is_https);
        let content = self.read_cookie(SESSION, &request.headers);
        let Some((csrf_token, credential)) = content.as_ref().and_then(|content| content.split_once(' '))
        else {
            let session = self.new_session(None, is_https)?;
            // Another site's form arrives without cookies. The response must not replace the browser's session.
            let new_cookie = session.new_cookie.filter(|_| request.method.is_safe());
            return Ok(Session { new_cookie, ..session });
        };
        Ok(Session {
            login: self.clone(),
            is_https,
            csrf_token: csrf_token.to_owned(),
            credential: (!credential.is_empty()).then(|| Credential(credential.to_owned())),
            flash: self.read_cookie(FLASH, &request.headers),
            new_cookie: None,
        })
    }

    /// The process's token with this hash, unless it is revoked. The caller checks its scopes.
    #[must_use]
    pub fn token(&self, credential: &Credential) -> Option<Arc<Token>> {
        let wanted = Token { sha256: credential.0.clone(), ..Token::new("", "", Vec::new()) };
        self.listeners.node().tokens.refresh(&wanted).ok()
    }

    /// Whether the request needs no credential: the server has no tokens, this client runs as its user or root, and the
    /// host name is not one that DNS rebinding could have pointed here. HTTP/1.0 comes from a proxy, never a browser.
    #[must_use]
    pub fn is_open_to(&self, request: &Parts) -> bool {
        self.is_loopback_port
            && request.version != http::Version::HTTP_10
            && self.listeners.node().tokens.is_empty()
            && origin::is_local_client(request)
            && origin::is_local_host(&request.headers)
            && (self.listeners.anonymous_reads() || !auth::is_forwarded(&request.headers))
            && !crate::local_user::is_other_user(request)
    }

    /// The login page's URL, for a browser that is to continue at `next`.
    #[must_use]
    pub fn url(&self, next: &str) -> String {
        match self.site.home {
            home if self.safe_next(next) == home => format!("{home}/login"),
            home => format!("{home}/login?next={}", utf8_percent_encode(next, NON_ALPHANUMERIC)),
        }
    }

    /// `next` if it is a path within the site, and otherwise the site's home.
    #[must_use]
    pub fn safe_next<'a>(&self, next: &'a str) -> &'a str {
        let home = self.site.home;
        let path = next.split('?').next().unwrap_or_default();
        // Browsers read `\` as `/` and `%2e` as `.`, and `/admin/../x` may be a redirect to anywhere.
        let is_plain = next.bytes().all(|byte| byte.is_ascii_graphic())
            && !["//", "\\", "..", "%2e", "%2E"].iter().any(|part| path.contains(part));
        let is_within = path.strip_prefix(home).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
        if is_plain && is_within { next } else { home }
    }

    fn new_session(
        self: &Arc<Self>,
        credential: Option<Credential>,
        is_https: bool,
    ) -> Result<Session, Problem> {
        let csrf_token = random::hex_id().map_err(internal)?;
        let content = format!("{csrf_token} {}", credential.as_ref().map_or("", Credential::as_str));
        let new_cookie = Some(self.seal(SESSION, &content, SESSION_SECONDS)?);
        Ok(Session { login: self.clone(), is_https, csrf_token, credential, flash: None, new_cookie })
    }

    /// Cookies are shared by all ports of a host, so the name includes the site's.
    fn cookie_name(&self, kind: &str) -> String {
        let site = self.site.name.to_ascii_lowercase().replace(|c: char| !c.is_ascii_alphanumeric(), "_");
        format!("{site}_{kind}")
    }

    fn seal(&self, kind: &str, content: &str, seconds: u64) -> Result<String, Problem> {
        let nonce = random::bytes::<NONCE_LEN>().map_err(internal)?;
        let mut sealed = format!("{} {content}", self.now() + seconds).into_bytes();
        self.key
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from(kind), &mut sealed)
            .map_err(|_| Problem::internal("cannot encrypt a cookie"))?;
        Ok(URL_SAFE_NO_PAD.encode([&nonce[..], &sealed].concat()))
    }

    fn open(&self, kind: &str, value: &[u8]) -> Option<String> {
        std::iter::once(&self.key).chain(&self.other_keys).find_map(|key| self.open_with(key, kind, value))
    }

    fn open_with(&self, key: &LessSafeKey, kind: &str, value: &[u8]) -> Option<String> {
        let mut bytes = URL_SAFE_NO_PAD.decode(value).ok()?;
        let (nonce, sealed) = bytes.split_first_chunk_mut::<NONCE_LEN>()?;
        let clear = key.open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::from(kind), sealed).ok()?;
        let (expiry, content) = str::from_utf8(clear).ok()?.split_once(' ')?;
        (self.now() < expiry.parse::<u64>().ok()?).then(|| content.to_owned())
    }

    fn read_cookie(&self, kind: &str, headers: &HeaderMap) -> Option<String> {
        let wanted = self.cookie_name(kind);
        cookies(headers)
            .filter(|(name, _)| *name == wanted)
            .find_map(|(_, value)| self.open(kind, value.as_bytes()))
    }

    fn now(&self) -> u64 {
        u64::try_from(self.clock.wall().0 / 1000).unwrap_or_default()
    }
}

impl Session {
    /// The name of the form field that holds [`Session::csrf_token`].
    pub const CSRF_FIELD: &'static str = "csrf";

    /// What the browser signed in with. It may have been revoked since.
    #[must_use]
    pub fn credential(&self) -> Option<&Credential> {
        self.credential.as_ref()
    }

    /// The token that each form must carry.
    #[must_use]
    pub fn csrf_token(&self) -> &str {
        &self.csrf_token
    }

    /// Checks that a form comes from a page of this session.
    ///
    /// # Errors
    /// 403 `csrf_failed`.
    pub fn verify(&self, headers: &HeaderMap, token: &str) -> Result<(), Problem> {
        let message = if origin::is_cross_origin(headers) {
            "the form was sent from another site; nothing was changed"
        // Comparing hashes reveals nothing through timing.
        } else if Credential::of(token).0 != Credential::of(&self.csrf_token).0 {
            "the form has expired, or cookies are blocked; reload its page and try again"
        } else {
            return Ok(());
        };
        Err(Problem::new(StatusCode::FORBIDDEN, "csrf_failed", message))
    }

    /// Replaces the session with one for `credential`, or signs out, and redirects.
    ///
    /// # Errors
    /// The operating system provides no random bytes.
    pub fn replace(&self, credential: Option<Credential>, url: &str) -> Result<Response, Problem> {
        let mut response = redirect(url);
        self.login.new_session(credential, self.is_https)?.write_cookies(response.headers_mut());
        Ok(response)
    }

    /// Redirects to a page that shows `message` once.
    #[must_use]
    pub fn redirect_with(&self, url: &str, message: &str) -> Response {
        let mut response = redirect(url);
        let message: String = message.chars().take(FLASH_CHARS_MAX).collect();
        if let Ok(value) = self.login.seal(FLASH, &message, FLASH_SECONDS) {
            self.set_cookie(FLASH, &value, FLASH_SECONDS, response.headers_mut());
        }
        response
    }

    pub(super) fn flash(&self) -> Option<&str> {
        self.flash.as_deref()
    }

    pub(super) fn csrf_field(&self) -> String {
        format!(r#"<input type="hidden" name="{}" value="{}">"#, Session::CSRF_FIELD, self.csrf_token)
    }

    /// Starts a new session in the browser, and removes a flash message that has been shown.
    pub(super) fn write_cookies(&self, headers: &mut HeaderMap) {
        if let Some(value) = &self.new_cookie {
            self.set_cookie(SESSION, value, SESSION_SECONDS, headers);
        }
        if self.flash.is_some() {
            self.set_cookie(FLASH, "", 0, headers);
        }
    }

    fn set_cookie(&self, kind: &str, value: &str, seconds: u64, headers: &mut HeaderMap) {
        let name = &self.login.cookie_name(kind);
        Cookie { name, value, path: self.login.site.home, seconds, is_secure: self.is_https }.set(headers);
    }
}

fn cookie_key(secret: &[u8]) -> LessSafeKey {
    let secret = Salt::new(HKDF_SHA256, b"seawall page cookies").extract(secret);
    let Ok(key) = secret.expand(&[], &CHACHA20_POLY1305).map(UnboundKey::from) else {
        unreachable!("HKDF yields up to 8,160 bytes")
    };
    LessSafeKey::new(key)
}

fn internal(fault: Fault) -> Problem {
    Problem::internal(&fault.to_string())
}
