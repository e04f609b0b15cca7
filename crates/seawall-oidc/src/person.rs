//! A person whom the provider has authenticated, and the rules that their claims match.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::hmac;
use seawall_net::access::Token;
use seawall_net::page::Credential;
use seawall_policy::Wall;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::config::{Config, Settings};

/// Longer names are cut, so that a person fits in a cookie.
const NAME_CHARS_MAX: usize = 80;
const CREDENTIAL_PREFIX: &str = "oidc:";

/// An entry of `allow`, or a key of `grants`.
pub(crate) enum Rule<'a> {
    Everyone,
    Group(&'a str),
    Domain(&'a str),
    Email(&'a str),
    Subject(&'a str),
}

impl Rule<'_> {
    pub(crate) fn parse(text: &str) -> Option<Rule<'_>> {
        match text.split_once(':') {
            None if text == "*" => Some(Rule::Everyone),
            Some((_, value)) if value.is_empty() || value.trim() != value || value.contains('*') => None,
            Some(("group", name)) => Some(Rule::Group(name)),
            Some(("domain", name)) if !name.contains('@') => Some(Rule::Domain(name)),
            Some(("email", address)) if address.contains('@') => Some(Rule::Email(address)),
            Some(("subject", id)) => Some(Rule::Subject(id)),
            _ => None,
        }
    }

    fn matches(&self, claims: &Value, config: &Config) -> bool {
        let email = verified_email(claims).unwrap_or_default();
        match *self {
            Rule::Everyone => true,
            Rule::Group(name) => {
                groups(claims, config).unwrap_or_default().iter().any(|group| *group == name)
            }
            Rule::Domain(name) => {
                email.rsplit_once('@').is_some_and(|(_, domain)| domain.eq_ignore_ascii_case(name))
            }
            Rule::Email(address) => email.eq_ignore_ascii_case(address),
            Rule::Subject(id) => claims["sub"] == id,
        }
    }
}

/// The outcome of a sign-in.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Person {
    /// The SHA-256 of the issuer and the subject, in hexadecimal. Accounts store it, so it must never change.
    pub id: String,
    /// Names the person in pages and logs: a verified email address, or else the subject.
    pub label: String,
    /// Only a suggestion: people can often choose it.
    pub username: String,
    pub display_name: String,
    /// In milliseconds since 1970.
    pub signed_in_at: i64,
    /// The rules that matched. What they allow is looked up for each request.
    rules: BTreeSet<String>,
}

impl Person {
    pub(crate) fn new(claims: &Value, config: &Config, now: Wall) -> Person {
        let subject = claims["sub"].as_str().unwrap_or_default();
        let username = claims["preferred_username"].as_str().or(claims["email"].as_str()).unwrap_or_default();
        let matches = |rule: &&String| Rule::parse(rule).is_some_and(|rule| rule.matches(claims, config));

        Person {
            id: Credential::of(&format!("{}#{subject}", config.issuer)).as_str().to_owned(),
            label: clip(verified_email(claims).unwrap_or(subject)),
            username: clip(username.split('@').next().unwrap_or_default()),
            display_name: clip(claims["name"].as_str().unwrap_or_default()),
            signed_in_at: now.0,
            rules: config.rules().filter(matches).cloned().collect(),
        }
    }

    pub(crate) fn is_allowed(&self, config: &Config) -> bool {
        config.allow.iter().any(|rule| self.rules.contains(rule))
    }

    /// The person's rights. No secret authenticates as this token.
    pub(crate) fn token(&self, config: &Config) -> Token {
        let scopes = self.rules.iter().filter_map(|rule| config.grants.get(rule)).flatten();
        Token::new(&self.label, "", scopes.cloned().collect())
    }

    /// Signs with the client's secret, so that a copy of the store, which has the cookies' key, cannot forge a session.
    /// `None` if the result is too long for a cookie.
    pub(crate) fn sign(&self, settings: &Settings) -> Option<Credential> {
        let json = serde_json::to_string(self).ok()?;
        let tag = URL_SAFE_NO_PAD.encode(hmac::sign(&signing_key(settings), json.as_bytes()));
        Credential::unhashed(&format!("{CREDENTIAL_PREFIX}{tag}:{json}"))
    }

    pub(crate) fn verify(credential: &Credential, settings: &Settings) -> Option<Person> {
        let (tag, json) = credential.as_str().strip_prefix(CREDENTIAL_PREFIX)?.split_once(':')?;
        hmac::verify(&signing_key(settings), json.as_bytes(), &URL_SAFE_NO_PAD.decode(tag).ok()?).ok()?;
        serde_json::from_str::<Person>(json).ok().filter(|person| person.is_allowed(&settings.config))
    }
}

/// Whether an ID token makes a request to the UserInfo endpoint unnecessary.
pub(crate) fn has_all_claims(claims: &Value, config: &Config) -> bool {
    let suffice_for = |rule: &String| match Rule::parse(rule) {
        Some(Rule::Group(_)) => groups(claims, config).is_some(),
        Some(Rule::Domain(_) | Rule::Email(_)) => verified_email(claims).is_some(),
        _ => true,
    };
    claims["name"].is_string() && config.rules().all(suffice_for)
}

fn signing_key(settings: &Settings) -> hmac::Key {
    let material = format!("seawall sessions {} {}", settings.config.issuer, settings.client_secret);
    hmac::Key::new(hmac::HMAC_SHA256, material.as_bytes())
}

/// Some providers send the flag as a string.
fn verified_email(claims: &Value) -> Option<&str> {
    let flag = &claims["email_verified"];
    claims["email"].as_str().filter(|_| flag.as_bool() == Some(true) || flag.as_str() == Some("true"))
}

fn groups<'a>(claims: &'a Value, config: &Config) -> Option<&'a [Value]> {
    let name = &config.groups_claim;
    let value = if name.starts_with('/') { claims.pointer(name) } else { claims.get(name) }?;
    Some(value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice))
}

fn clip(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).take(NAME_CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::fetch::Location;

    fn allowing(rule: &str) -> Config {
        Config { allow: vec![rule.to_owned()], groups_claim: "/realm/roles".to_owned(), ..Config::default() }
    }

    #[test]
    fn rules_match_whole_values_and_only_verified_addresses() {
        let verified = |email: &str| json!({"email": email, "email_verified": true});
        for (rule, claims, expected) in [
            ("*", json!({}), true),
            ("domain:example.org", verified("a@Example.ORG"), true),
            ("domain:example.org", verified("a@mail.example.org"), false),
            ("domain:example.org", verified("a@example.org@example.com"), false),
            ("domain:example.org", json!({"email": "a@example.org"}), false),
            ("email:a@example.org", json!({"email": "a@example.org", "email_verified": "true"}), true),
            ("email:a@example.org", json!({"email": "a@example.org", "email_verified": "false"}), false),
            ("group:ops", json!({"realm": {"roles": [1, "ops"]}}), true),
            ("group:ops", json!({"realm": {"roles": "ops"}}), true),
            ("group:ops", json!({"realm": {"roles": ["Ops", "devops"]}, "groups": ["ops"]}), false),
            ("subject:a:1", json!({"sub": "a:1"}), true),
            ("subject:a", json!({"sub": "b", "preferred_username": "a"}), false),
        ] {
            let config = allowing(rule);
            assert_eq!(
                Person::new(&claims, &config, Wall(0)).is_allowed(&config),
                expected,
                "{rule}: {claims}"
            );
        }
    }

    #[test]
    fn credential_ends_with_the_secret_or_the_rule_and_cannot_be_edited() {
        let settings = |secret: &str, rule: &str| Settings {
            config: allowing(rule),
            client_secret: secret.to_owned(),
            issuer: Location { url: String::new(), ca: String::new(), is_discovery: true },
        };
        let original = settings("one", "*");
        let credential =
            Person::new(&json!({"sub": "zoe"}), &original.config, Wall(0)).sign(&original).unwrap();
        let edited = Credential::unhashed(&credential.as_str().replace("zoe", "max")).unwrap();

        assert_eq!(Person::verify(&credential, &original).unwrap().label, "zoe");
        assert!(Person::verify(&edited, &original).is_none());
        assert!(Person::verify(&credential, &settings("two", "*")).is_none());
        assert!(Person::verify(&credential, &settings("one", "group:ops")).is_none());
    }
}
