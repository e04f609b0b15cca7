//! Link names: the path of a short link, either a generated code or a user-chosen alias.
//!
//! Both share one case-sensitive namespace, so `/Launch` and `/launch` are different links. A name is kept decoded and
//! in Unicode's composed form (NFC). An invalid name cannot exist and gets a 404 without a store read.

use std::borrow::{Borrow, Cow};
use std::fmt;
use std::sync::Arc;

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};
use unicode_normalization::UnicodeNormalization;
use unicode_normalization::char::is_combining_mark;

/// Minimum bytes of a new alias. An imported code may be shorter, since it is already published.
pub const LEN_MIN: usize = 3;
/// Maximum characters of a new alias.
pub const LEN_MAX: usize = 64;
/// Maximum bytes of any name.
pub const BYTES_MAX: usize = 256;

/// Persian words and emoji contain these invisible characters.
const JOINERS: [char; 2] = ['\u{200c}', '\u{200d}'];
/// Makes an emoji of the digit before it.
const KEYCAP: &str = "\u{fe0f}\u{20e3}";
const SEGMENT: &AsciiSet = &CONTROLS.add(b'/');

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
const OWN_PATHS: &[&str] =
    &["admin", "api", "metrics", "openapi.json", "favicon.ico", "robots.txt", "yourls-api.php"];

/// The port serves everything below these.
const OWN_DIRECTORIES: &[&str] = &["admin", "api", "rest", "static", "-"];

/// A syntactically valid link name. Cheap to clone.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Name(Arc<str>);

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum AliasError {
    /// Too short, too long, or has invalid characters.
    #[error(
        "an alias has {LEN_MIN} to {LEN_MAX} letters, digits, emoji, -, _ or ~, and may have dots and slashes between them"
    )]
    Invalid,
    /// The same for an imported code.
    #[error(
        "a code has 1 to {BYTES_MAX} bytes of letters, digits, emoji, -, _ or ~, and may have dots and slashes between them"
    )]
    InvalidImported,
    /// Files such as `ads.txt` speak for the whole domain, and letters of other scripts can imitate a published link.
    #[error("an alias with other characters than A-Z, a-z, 0-9, - and _ needs an API key or a token")]
    NeedsCredential,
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
        let text = composed(text);
        is_valid(&text).then(|| Name(Arc::from(&*text)))
    }

    /// Stands for a code that has yet to be generated.
    pub(crate) fn placeholder() -> Name {
        Name("".into())
    }

    /// Validates a user-chosen alias.
    pub fn alias(text: &str) -> Result<Name, AliasError> {
        if is_in_own_directory(text) || looks_reserved(text) {
            return Err(AliasError::Reserved);
        }
        let fits = |name: &Name| name.0.len() >= LEN_MIN && name.0.chars().count() <= LEN_MAX;
        Name::parse(text)
            .filter(|name| fits(name) && !hides_a_character(name.as_str()))
            .ok_or(AliasError::Invalid)
    }

    /// Validates the code of an imported link.
    pub fn imported(text: &str, allows_reserved: bool) -> Result<Name, AliasError> {
        if is_own_path(text) || is_in_own_directory(text) {
            return Err(AliasError::OwnPath);
        }
        if !allows_reserved && looks_reserved(text) {
            return Err(AliasError::ReservedImported);
        }
        Name::parse(text).ok_or(AliasError::InvalidImported)
    }

    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// For the name of a download, in ASCII.
    pub(crate) fn file_stem(&self) -> String {
        in_url(&self.0).replace('/', "-")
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

/// A dot at a segment's end would be taken for punctuation, and one at its start for a relative path or a hidden file.
#[must_use]
pub fn is_valid(text: &str) -> bool {
    let is_segment = |segment: &str| {
        segment.starts_with(|c| !is_inner(c) && !is_combining_mark(c)) && !segment.ends_with(is_inner)
    };
    is_plain(text)
        || text.len() <= BYTES_MAX
            && !is_in_own_directory(text)
            && text.chars().all(is_allowed)
            && text.split('/').all(is_segment)
}

/// Whether it is a valid name that is written the same in every part of a URL, as generated codes are.
#[inline]
pub(crate) fn is_plain(text: &str) -> bool {
    (1..=BYTES_MAX).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_'))
        && !matches!(text.as_bytes(), [b'.', ..] | [.., b'.'])
}

/// Whether a name can contain this character.
pub(crate) fn is_allowed(c: char) -> bool {
    // Unicode counts the Hangul fillers as letters, but they are blank.
    let is_filler = matches!(c, '\u{115f}' | '\u{1160}' | '\u{3164}' | '\u{ffa0}');
    c.is_alphanumeric() && !is_filler
        || matches!(c, '-' | '_')
        || is_inner(c)
        || is_symbol(c)
        || is_combining_mark(c)
}

/// Whether it is allowed only between other characters.
pub(crate) fn is_inner(c: char) -> bool {
    // Catalan and Japanese words contain the middle dots.
    matches!(c, '.' | '/' | '·' | '・') || JOINERS.contains(&c)
}

/// The tilde, and the blocks that emoji are in.
pub(crate) fn is_symbol(c: char) -> bool {
    matches!(c, '~' | '\u{2300}'..='\u{23ff}' | '\u{2600}'..='\u{27bf}' | '\u{2b00}'..='\u{2bff}' | '\u{fe0f}')
        || ('\u{1f000}'..='\u{1faff}').contains(&c)
}

/// A valid name as the path of its short URL.
#[must_use]
pub fn in_url(name: &str) -> Cow<'_, str> {
    utf8_percent_encode(name, CONTROLS).into()
}

/// A valid name, or a link's id, as one segment in a path of the API or the pages.
#[must_use]
pub fn in_segment(name: &str) -> Cow<'_, str> {
    utf8_percent_encode(name, SEGMENT).into()
}

/// The reverse of [`in_url`]. It does not validate the result.
#[must_use]
pub fn from_url(path: &str) -> String {
    composed(&percent_decode_str(path).decode_utf8_lossy()).into_owned()
}

fn composed(text: &str) -> Cow<'_, str> {
    if text.is_ascii() { Cow::Borrowed(text) } else { Cow::Owned(text.nfc().collect()) }
}

/// Whether the first segment is a reserved name, also in full-width or styled letters, or with invisible characters.
fn looks_reserved(text: &str) -> bool {
    let first = text.chars().take(BYTES_MAX).take_while(|c| *c != '/');
    is_reserved(&first.filter(|c| !is_invisible(*c)).nfkc().collect::<String>())
}

/// Whether an invisible character follows an ASCII one, where it only makes a second name that looks the same.
fn hides_a_character(name: &str) -> bool {
    let name = name.replace(KEYCAP, "");
    name.chars().zip(name.chars().skip(1)).any(|(before, c)| before.is_ascii() && is_invisible(c))
}

/// Unicode's default ignorable code points, as far as [`is_allowed`] has them.
fn is_invisible(c: char) -> bool {
    JOINERS.contains(&c)
        || matches!(c, '\u{34f}' | '\u{17b4}' | '\u{17b5}' | '\u{180b}'..='\u{180f}')
        || matches!(c, '\u{fe00}'..='\u{fe0f}' | '\u{e0100}'..='\u{e01ef}')
}

pub(crate) fn is_in_own_directory(text: &str) -> bool {
    text.split_once('/').is_some_and(|(first, _)| OWN_DIRECTORIES.contains(&first))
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
    fn alias_needs_three_to_sixty_four_visible_characters() {
        let longest = "x".repeat(64);
        for good in [
            "abc",
            "Launch-2026",
            "a_b",
            "---",
            "a.b",
            "a/b",
            "straße",
            "東京・大阪",
            "हिन्दी",
            "❤️",
            "1\u{fe0f}\u{20e3}",
            "👩\u{200d}💻",
            &longest,
        ] {
            assert_eq!(Name::alias(good).unwrap().as_str(), good);
        }
        let too_long = "x".repeat(65);
        for invalid in [
            "",
            "ab",
            &too_long,
            "a b",
            "a//b",
            "/ab",
            "ab/",
            "a/../b",
            "a@b",
            "ab%63",
            ".ab",
            "ab.",
            "a\u{202e}b",
            "ab\u{200d}",
            "abc\n",
            "ab\u{3164}",
            "sale\u{fe0f}",
            "sa\u{200d}le",
            "a+b",
            "\0\0\0",
        ] {
            assert_eq!(Name::alias(invalid), Err(AliasError::Invalid), "{invalid:?}");
        }
    }

    #[test]
    fn reserved_aliases_are_rejected_case_insensitively() {
        for reserved in [
            "api",
            "API",
            "Admin",
            "metrics",
            "favicon.ico",
            "robots.txt",
            "login/x",
            "ｌogin",
            "log\u{34f}in",
            "-/ready",
        ] {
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
