//! Link names: the path segment of a short link, either a generated code or a user-chosen alias.
//!
//! Both share one case-sensitive namespace, so `/Launch` and `/launch` are different links. Only characters
//! that never need escaping in a URL are allowed; any other name cannot exist and gets a 404 without a store
//! read.

use std::borrow::Borrow;
use std::fmt;
use std::sync::Arc;

/// Minimum length of a new alias. An imported code may be shorter, since it is already published.
pub const LEN_MIN: usize = 3;
/// Maximum length of a name.
pub const LEN_MAX: usize = 64;

/// Names that visitors would take for the service's own pages, so only an operator's import may use them. Compared
/// case-insensitively, since `Admin` would be just as misleading.
pub const RESERVED: &[&str] = &[
    "abuse",
    "about",
    "account",
    "apple-touch-icon",
    "assets",
    "console",
    "dashboard",
    "docs",
    "favicon",
    "health",
    "healthz",
    "help",
    "login",
    "logout",
    "openapi",
    "page",
    "ping",
    "preview",
    "privacy",
    "qr",
    "ready",
    "readyz",
    "report",
    "robots",
    "security",
    "security.txt",
    "settings",
    "signup",
    "sitemap.xml",
    "static",
    "stats",
    "status",
    "support",
    "terms",
    "well-known",
    "www",
];

/// Paths that the port serves, and files that browsers and crawlers request unasked. No link has one of these names.
const OWN_PATHS: &[&str] = &["admin", "api", "metrics", "openapi.json", "favicon.ico", "robots.txt"];

/// A syntactically valid link name. Cheap to clone.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Name(Arc<str>);

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum AliasError {
    /// Too short, too long, or has invalid characters.
    #[error(
        "an alias has {LEN_MIN} to {LEN_MAX} characters of A-Z, a-z, 0-9, - and _, and may have dots inside"
    )]
    Invalid,
    /// The same for an imported code.
    #[error("a code has 1 to {LEN_MAX} characters of A-Z, a-z, 0-9, - and _, and may have dots inside")]
    InvalidImported,
    /// Files such as `ads.txt` speak for the whole domain.
    #[error("an alias with a dot needs an API key or a token")]
    AnonymousDot,
    /// One of [`RESERVED`].
    #[error("this alias is reserved; choose another")]
    Reserved,
    #[error("this code is reserved; import it with a token, or with a key for all links on all domains")]
    ReservedImported,
    #[error("no link can have this code, because the server needs the path; choose another")]
    OwnPath,
}

impl Name {
    /// Parses a name; `None` if it is not syntactically valid.
    #[must_use]
    pub fn parse(text: &str) -> Option<Name> {
        is_valid(text).then(|| Name(text.into()))
    }

    /// Stands for a code that has yet to be generated.
    pub(crate) fn placeholder() -> Name {
        Name("".into())
    }

    /// Validates a user-chosen alias.
    pub fn alias(text: &str) -> Result<Name, AliasError> {
        if is_reserved(text) {
            return Err(AliasError::Reserved);
        }
        Name::parse(text).filter(|_| text.len() >= LEN_MIN).ok_or(AliasError::Invalid)
    }

    /// Validates the code of an imported link.
    pub fn imported(text: &str, allows_reserved: bool) -> Result<Name, AliasError> {
        if is_own_path(text) {
            return Err(AliasError::OwnPath);
        }
        if !allows_reserved && is_reserved(text) {
            return Err(AliasError::ReservedImported);
        }
        Name::parse(text).ok_or(AliasError::InvalidImported)
    }

    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The name as a shared cache key.
    #[must_use]
    pub fn key(&self) -> &Arc<str> {
        &self.0
    }
}

impl Borrow<str> for Name {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A dot at the end would be taken for punctuation, and one at the start for a relative path or a hidden file.
#[must_use]
pub fn is_valid(text: &str) -> bool {
    (1..=LEN_MAX).contains(&text.len())
        && text.bytes().all(is_allowed)
        && !matches!(text.as_bytes(), [b'.', ..] | [.., b'.'])
}

/// Whether a name can contain this character.
#[inline]
pub(crate) fn is_allowed(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_')
}

#[must_use]
pub fn is_reserved(text: &str) -> bool {
    is_own_path(text) || RESERVED.iter().chain(OWN_PATHS).any(|r| r.eq_ignore_ascii_case(text))
}

/// Whether no link can have this name, so that a request for it needs no store read.
pub(crate) fn is_own_path(text: &str) -> bool {
    // Safari asks for its icon in several sizes.
    OWN_PATHS.contains(&text) || text.starts_with("apple-touch-icon") && text.ends_with(".png")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alias_needs_three_to_sixty_four_url_safe_characters() {
        let longest = "x".repeat(64);
        for good in ["abc", "Launch-2026", "a_b", "---", "a.b", &longest] {
            assert_eq!(Name::alias(good).unwrap().as_str(), good);
        }
        let too_long = "x".repeat(65);
        for invalid in [
            "",
            "ab",
            &too_long,
            "a b",
            "a/b",
            "ab%63",
            ".ab",
            "ab.",
            "straße",
            "abc\n",
            "日本語",
            "a+b",
            "\0\0\0",
        ] {
            assert_eq!(Name::alias(invalid), Err(AliasError::Invalid), "{invalid:?}");
        }
    }

    #[test]
    fn reserved_aliases_are_rejected_case_insensitively() {
        for reserved in ["api", "API", "Admin", "metrics", "favicon.ico", "robots.txt"] {
            assert_eq!(Name::alias(reserved), Err(AliasError::Reserved), "{reserved}");
        }
        assert!(Name::alias("apis").is_ok());
    }

    #[test]
    fn manual_lists_every_reserved_name() {
        let manual = include_str!("../../../docs/links/overview.md");
        for name in RESERVED.iter().chain(OWN_PATHS) {
            assert!(manual.contains(&format!("`{name}`")), "{name}");
        }
    }

    #[test]
    fn names_are_case_sensitive() {
        assert_ne!(Name::alias("Launch").unwrap(), Name::alias("launch").unwrap());
    }
}
