//! The stored form of a token, and the file that lists tokens.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::digest::{SHA256, digest};
use seawall_policy::{Clock, Wall};
use serde::{Deserialize, Serialize};

use super::{Level, Resource, Right, Rules, Scope, rules};
use crate::clock::SystemClock;
use crate::fault::Fault;

/// Starts every generated token, so that secret scanners can recognise one.
const PREFIX: &str = "sw_";
/// Consul's accessor id of the anonymous token.
const ANONYMOUS_NAME: &str = "00000000-0000-0000-0000-000000000002";
/// No secret has this hash, so the anonymous token authenticates nowhere.
pub(super) const ANONYMOUS_HASH: &str = "0000000000000000000000000000000000000000000000000000000000000000";

/// A token without its secret. Stored as one line of JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Token {
    /// Identifies the token in lists, logs and errors.
    pub name: String,
    /// The SHA-256 of the secret, in lower-case hexadecimal.
    pub sha256: String,
    /// What the token may do.
    pub scopes: Vec<Scope>,
    /// A revoked token is kept, so that its holder is told why it is refused.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub revoked: bool,
    /// When the token stops working, in milliseconds since 1970. Release 0.2.0 cannot read such a record, so it never
    /// accepts the token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_ms: Option<i64>,
    /// What its ACL policies allow in the registry. Release 0.2.0 cannot read such a record either, so it never grants
    /// what a rule denies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rules: Option<Rules>,
}

impl Token {
    /// The stored form of `secret`.
    #[must_use]
    pub fn new(name: &str, secret: &str, scopes: Vec<Scope>) -> Token {
        Token {
            name: name.to_owned(),
            sha256: String::from_utf8_lossy(&hash(secret.as_bytes())).into_owned(),
            scopes,
            revoked: false,
            expires_ms: None,
            rules: None,
        }
    }

    /// The token of the registry's requests that have none, before it is given any rule.
    #[must_use]
    pub fn anonymous() -> Token {
        Token {
            sha256: ANONYMOUS_HASH.to_owned(),
            rules: Some(Rules::default()),
            ..Token::new(ANONYMOUS_NAME, "", Vec::new())
        }
    }

    /// Whether this is the [anonymous](Token::anonymous) token.
    #[must_use]
    pub fn is_anonymous(&self) -> bool {
        self.sha256 == ANONYMOUS_HASH
    }

    /// Creates a random secret and returns it with its stored form.
    ///
    /// # Errors
    /// The operating system provides no random bytes.
    pub fn generate(name: &str, scopes: Vec<Scope>) -> Result<(String, Token), Fault> {
        let secret = format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(crate::random::bytes::<32>()?));
        let token = Token::new(name, &secret, scopes);
        Ok((secret, token))
    }

    /// Whether the rules or one of the scopes grant `level` on all of `resource`.
    #[must_use]
    pub fn allows(&self, system: &str, level: Level, resource: Resource<'_>) -> bool {
        self.scopes.iter().any(|scope| scope.allows(system, level, resource))
            || self.rules_in(system).is_some_and(|rules| rules.allows(level, resource))
    }

    /// Whether the token has `level` on any part of `system`.
    #[must_use]
    pub fn allows_some(&self, system: &str, level: Level) -> bool {
        self.scopes.iter().any(|scope| scope.allows_some(system, level))
            || self.rules_in(system).is_some_and(|rules| rules.allows_some(level))
    }

    /// Whether the token is certain to allow everything that `other` does.
    #[must_use]
    pub fn includes(&self, other: &Token) -> bool {
        let has_scope = |scope: &Scope| self.scopes.iter().any(|own| own.includes(scope));
        let has_rules = |theirs: &Rules| match &self.rules {
            Some(own) => own.includes(theirs),
            None => self.allows(rules::SYSTEM, Level::Admin, Resource::Whole),
        };
        (self.scopes == other.scopes || other.scopes.iter().all(has_scope))
            && other.rules.as_ref().is_none_or(has_rules)
    }

    fn rules_in(&self, system: &str) -> Option<&Rules> {
        self.rules.as_ref().filter(|_| system == rules::SYSTEM)
    }

    /// See [`Rules::with_default`].
    pub(crate) fn with_default(mut self: Arc<Self>, default: Option<Right>) -> Arc<Token> {
        if let Some(right) = default {
            let token = Arc::make_mut(&mut self);
            token.rules = token.rules.as_ref().map(|rules| rules.with_default(right));
        }
        self
    }

    /// When the token expired, if it has by this machine's clock.
    #[must_use]
    pub fn expired_at(&self) -> Option<Wall> {
        self.expires_ms.map(Wall).filter(|at| *at <= SystemClock::new().wall())
    }

    /// The token as a line of a token file, with its line end.
    #[must_use]
    pub fn to_line(&self) -> String {
        // Strings and booleans always serialise.
        serde_json::to_string(self).unwrap_or_default() + "\n"
    }
}

/// Hides a generated token in `word`, such as one that was given in place of its file.
pub(crate) fn mask_token(word: &str) -> String {
    /// 32 bytes in base 64.
    const SECRET_LEN: usize = 43;
    let Some((before, rest)) = word.split_once(PREFIX) else { return word.to_owned() };
    let after = rest.trim_start_matches(|c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_'));
    if rest.len() - after.len() == SECRET_LEN {
        format!("{before}{PREFIX}***{after}")
    } else {
        word.to_owned()
    }
}

/// SHA-256 in hexadecimal. Every request with a token gets here, so this neither formats nor allocates.
pub(super) fn hash(secret: &[u8]) -> [u8; 64] {
    let digit = |nibble: u8| if nibble < 10 { b'0' + nibble } else { b'a' - 10 + nibble };
    let mut bytes = [0_u8; 32];
    bytes.copy_from_slice(digest(&SHA256, secret).as_ref());

    let mut text = [0; 64];
    for (at, byte) in bytes.into_iter().enumerate() {
        text[2 * at] = digit(byte >> 4);
        text[2 * at + 1] = digit(byte & 15);
    }
    text
}

/// The contents of a token file. A line is a [`Token`] in JSON, or a secret in clear, which has every scope.
#[derive(Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TokenFile {
    /// Every token. One in clear is named after its line, as `line-3`.
    pub tokens: Vec<Token>,
    /// The secrets that are stored in clear.
    pub clear: Vec<String>,
}

impl TokenFile {
    /// A file with these secrets in clear.
    pub(crate) fn in_clear(secrets: &[String]) -> TokenFile {
        let mut file = TokenFile::default();
        (1..).zip(secrets).for_each(|(number, secret)| file.push_clear(number, secret));
        file
    }

    fn push_clear(&mut self, line: usize, secret: &str) {
        self.tokens.push(Token::new(&format!("line-{line}"), secret, vec![Scope::EVERYTHING]));
        self.clear.push(secret.to_owned());
    }

    /// Parses a token file.
    ///
    /// # Errors
    /// A line holds a damaged record. It must not pass as a secret in clear, which would turn a hash into a token.
    pub fn parse(text: &str) -> Result<TokenFile, String> {
        let mut file = TokenFile::default();
        for (number, line) in (1..).zip(text.lines().map(str::trim)).filter(|(_, line)| !line.is_empty()) {
            if line.starts_with("{\"") || line.contains("\"sha256\"") {
                let token = serde_json::from_str(line).map_err(|error| format!("line {number}: {error}"))?;
                file.tokens.push(token);
            } else {
                file.push_clear(number, line);
            }
        }
        Ok(file)
    }
}

impl std::fmt::Debug for TokenFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TokenFile").field("tokens", &self.tokens).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_holds_records_and_secrets_in_clear() {
        let (secret, token) = Token::generate("ci", vec!["links:write".parse().unwrap()]).unwrap();
        let text = format!("{}\n s3cret \n", token.to_line());
        assert!(!text.contains(&secret));
        let file = TokenFile::parse(&text).unwrap();
        assert_eq!(file.tokens, [token, Token::new("line-3", "s3cret", vec![Scope::EVERYTHING])]);
        assert_eq!(file.clear, ["s3cret"]);
    }

    #[test]
    fn damaged_record_does_not_become_a_secret() {
        let line = Token::new("ci", "s3cret", Vec::new()).to_line();
        for damaged in [&line[..20], &line[1..], &format!("# {line}")] {
            assert!(TokenFile::parse(damaged).unwrap_err().starts_with("line 1: "), "{damaged}");
        }
    }
}
