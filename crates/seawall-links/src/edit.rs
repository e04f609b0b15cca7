//! The properties of a link that a client can set, and their validation.

use std::ops::RangeInclusive;

use serde::{Deserialize, Deserializer, Serialize};
use utoipa::ToSchema;

use crate::link::{Rule, StoredLink};
use crate::service::{LinkError, Service};

/// In characters.
pub const TITLE_LEN_MAX: usize = 512;
pub const TAG_LEN_MAX: usize = 64;
pub const PASSWORD_LEN_MAX: usize = 128;
pub const TAGS_MAX: usize = 20;
/// Every redirect of a link parses its rules.
pub const RULES_MAX: usize = 20;
/// Entries in each list of a rule: enough for every country.
const RULE_VALUES_MAX: usize = 256;
/// The size that RFC 5646 asks implementations to accept.
const LANGUAGE_LEN_MAX: usize = 35;
/// Accepted times in milliseconds: the years 1970 to 9999.
pub const TIMES_MS: RangeInclusive<i64> = 0..=253_402_300_799_999;

/// Changes to a link. A field that is left out keeps its value, and `null` resets it.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct LinkUpdate {
    /// The target: absolute, http or https.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub url: Option<String>,
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub title: Option<Option<String>>,
    /// Replaces all tags.
    #[serde(deserialize_with = "null_is_default", skip_serializing_if = "Option::is_none")]
    pub tags: Option<Vec<String>>,
    #[serde(deserialize_with = "null_is_default", skip_serializing_if = "Option::is_none")]
    pub disabled: Option<bool>,
    /// RFC 3339.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub not_before: Option<Option<String>>,
    /// RFC 3339.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<Option<String>>,
    /// Counts the visits since the link was given a limit.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub max_visits: Option<Option<u32>>,
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub password: Option<Option<String>>,
    /// 301, 302, 307 or 308.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub redirect_status: Option<Option<u16>>,
    /// Whether a visit's query parameters are added to the target.
    #[serde(deserialize_with = "null_is_default", skip_serializing_if = "Option::is_none")]
    pub forward_query: Option<bool>,
    /// Replaces all rules. The first that matches is used.
    #[serde(deserialize_with = "null_is_default", skip_serializing_if = "Option::is_none")]
    pub rules: Option<Vec<Rule>>,
    /// Makes the update fail with 409 unless the link still has this version.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<u32>,
}

impl std::fmt::Debug for LinkUpdate {
    /// Leaves out the password.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LinkUpdate").field("url", &self.url).finish_non_exhaustive()
    }
}

fn present<'de, D: Deserializer<'de>, T: Deserialize<'de>>(input: D) -> Result<Option<T>, D::Error> {
    T::deserialize(input).map(Some)
}

fn null_is_default<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    input: D,
) -> Result<Option<T>, D::Error> {
    Option::deserialize(input).map(|value| Some(value.unwrap_or_default()))
}

/// An update whose password has been hashed, so that applying it again is cheap and gives the same link.
pub(crate) struct Edit<'a> {
    update: &'a LinkUpdate,
    password_hash: Option<Option<String>>,
}

impl Edit<'_> {
    pub(crate) async fn prepare<'a>(
        update: &'a LinkUpdate,
        service: &Service,
    ) -> Result<Edit<'a>, LinkError> {
        let password_hash = match &update.password {
            Some(Some(password)) if !(1..=PASSWORD_LEN_MAX).contains(&password.chars().count()) => {
                return Err(invalid("password", format!("use 1 to {PASSWORD_LEN_MAX} characters")));
            }
            Some(Some(password)) => Some(Some(service.passwords.hash(password.clone()).await?)),
            Some(None) => Some(None),
            None => None,
        };
        Ok(Edit { update, password_hash })
    }

    /// After an error, `link` is partly changed and must be discarded.
    pub(crate) fn apply(&self, link: &mut StoredLink, service: &Service) -> Result<(), LinkError> {
        let (update, settings) = (self.update, &mut link.settings);
        if let Some(url) = &update.url {
            link.url = service.rules.check(url).map_err(LinkError::Url)?;
        }
        if let Some(title) = &update.title {
            let title = text("title", title.as_deref().unwrap_or_default(), TITLE_LEN_MAX)?;
            link.title = Some(title.to_owned()).filter(|title| !title.is_empty());
        }
        if let Some(given) = &update.tags {
            link.tags = tags(given)?;
        }
        if let Some(at) = &update.not_before {
            settings.not_before_ms = at.as_deref().map(|at| time("not_before", at)).transpose()?;
        }
        if let Some(at) = &update.expires_at {
            settings.expires_at_ms = at.as_deref().map(|at| time("expires_at", at)).transpose()?;
        }
        if settings.not_before_ms.zip(settings.expires_at_ms).is_some_and(|(start, end)| start >= end) {
            return Err(invalid("expires_at", "use a time after not_before"));
        }
        settings.max_visits = match update.max_visits {
            Some(Some(0)) => return Err(invalid("max_visits", "use 1 or more, or null for no limit")),
            given => given.unwrap_or(settings.max_visits),
        };
        settings.redirect_status = match update.redirect_status {
            None => settings.redirect_status,
            Some(None | Some(302)) => None,
            Some(Some(status @ (301 | 307 | 308))) => Some(status),
            Some(Some(other)) => {
                return Err(invalid("redirect_status", format!("use 301, 302, 307 or 308, not {other}")));
            }
        };
        if let Some(hash) = &self.password_hash {
            settings.password_hash.clone_from(hash);
        }
        settings.disabled = update.disabled.unwrap_or(settings.disabled);
        settings.forward_query = update.forward_query.unwrap_or(settings.forward_query);
        if let Some(rules) = update.rules.as_ref().filter(|rules| **rules != settings.rules) {
            if rules.len() > RULES_MAX {
                return Err(invalid("rules", format!("use at most {RULES_MAX}, not {}", rules.len())));
            }
            let checked = (1..).zip(rules).map(|(number, given)| {
                rule(given, service).map_err(|reason| invalid("rules", format!("rule {number}: {reason}")))
            });
            settings.rules = checked.collect::<Result<_, _>>()?;
        }
        Ok(())
    }
}

pub(crate) fn invalid(field: &'static str, reason: impl Into<String>) -> LinkError {
    LinkError::Invalid { field, reason: reason.into() }
}

/// One trimmed line.
pub(crate) fn text<'a>(field: &'static str, given: &'a str, len_max: usize) -> Result<&'a str, LinkError> {
    let (given, len) = (given.trim(), given.trim().chars().count());
    if len > len_max {
        return Err(invalid(field, format!("use at most {len_max} characters, not {len}")));
    }
    if given.contains(char::is_control) {
        return Err(invalid(field, "remove line breaks, tabs and other control characters"));
    }
    Ok(given)
}

/// Of tags that differ only in case, the first is kept.
fn tags(given: &[String]) -> Result<Vec<String>, LinkError> {
    let mut tags: Vec<String> = Vec::new();
    for tag in given {
        let tag = text("tags", tag, TAG_LEN_MAX)?;
        // Forms and exported files separate tags by commas.
        if tag.is_empty() || tag.contains(',') {
            return Err(invalid("tags", "a tag cannot be empty or contain a comma"));
        }
        if !tags.iter().any(|known| known.to_lowercase() == tag.to_lowercase()) {
            tags.push(tag.to_owned());
        }
        if tags.len() > TAGS_MAX {
            return Err(invalid("tags", format!("use at most {TAGS_MAX}")));
        }
    }
    Ok(tags)
}

pub(crate) fn time(field: &'static str, given: &str) -> Result<i64, LinkError> {
    let ms = given.parse().map(jiff::Timestamp::as_millisecond).ok().filter(|ms| TIMES_MS.contains(ms));
    ms.ok_or_else(|| invalid(field, "use a date and time with its offset, such as 2027-03-01T09:00:00Z"))
}

fn rule(given: &Rule, service: &Service) -> Result<Rule, String> {
    let lengths = [given.devices.len(), given.languages.len(), given.countries.len()];
    if lengths == [0; 3] {
        return Err("give devices, languages or countries".to_owned());
    }
    if lengths.iter().any(|len| *len > RULE_VALUES_MAX) {
        return Err(format!("a list has more than {RULE_VALUES_MAX} entries"));
    }
    let is_language = |tag: &&String| {
        let is_subtag =
            |part: &str| (1..=8).contains(&part.len()) && part.bytes().all(|b| b.is_ascii_alphanumeric());
        let has_primary = tag.split('-').next().is_some_and(|part| (2..=3).contains(&part.len()));
        tag.len() <= LANGUAGE_LEN_MAX && has_primary && tag.split('-').all(is_subtag)
    };
    if let Some(tag) = given.languages.iter().find(|tag| !is_language(tag)) {
        return Err(format!("{tag:?} is not a language tag such as de or pt-BR"));
    }
    let countries: Vec<String> = given.countries.iter().map(|code| code.to_ascii_uppercase()).collect();
    let is_country =
        |code: &&String| code.len() == 2 && code.bytes().all(|b| b.is_ascii_uppercase()) && *code != "UK";
    if let Some(code) = countries.iter().find(|code| !is_country(code)) {
        return Err(format!("{code:?} is not a country code such as DE or GB"));
    }
    if !countries.is_empty() && !service.geo.is_configured() {
        return Err("this server cannot tell a visitor's country; configure [links.geo]".to_owned());
    }
    let url = service.rules.check(&given.url).map_err(|error| error.to_string())?;
    Ok(Rule { devices: given.devices.clone(), languages: given.languages.clone(), countries, url })
}
