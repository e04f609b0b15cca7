//! Reads a link's title, tags and settings from the columns that link shorteners export.
//!
//! What only describes a link is cleaned until it fits. What restricts a link is never dropped: the link keeps the
//! restriction, is disabled, or is rejected.

use seawall_input::values::Values;
use seawall_input::{normalize, quote};
use seawall_policy::Wall;
use serde_json::Value;

use super::changes::{Change, NEEDS_PASSWORD, WAS_RESTRICTED};
use super::list::is_url;
use crate::api::import::{CLICKS_MAX, ImportLink};
use crate::edit::{LinkUpdate, TAG_LEN_MAX, TAGS_MAX, TITLE_LEN_MAX};
use crate::link::{Review, Verdict};

/// Spreadsheets translate their booleans.
const TRUE: &[&str] = &[
    "true",
    "yes",
    "1",
    "t",
    "y",
    "on",
    "wahr",
    "vrai",
    "verdadero",
    "vero",
    "waar",
    "ja",
    "oui",
    "sí",
    "si",
    "sim",
];
const FALSE: &[&str] = &[
    "false", "no", "0", "f", "n", "off", "never", "none", "falsch", "faux", "falso", "onwaar", "nein", "non",
];
/// States in which a link does not redirect.
const STOPPED: &[&str] = &[
    "deleted",
    "disabled",
    "inactive",
    "blocked",
    "banned",
    "expired",
    "paused",
    "suspended",
    "draft",
    "held",
    "scheduled",
];

/// States in which a link redirects everyone. Any unknown state may be a restriction.
const OPEN: &[&str] = &[
    "active",
    "enabled",
    "live",
    "ok",
    "online",
    "open",
    "public",
    "publish",
    "published",
    "unlisted",
    "200",
    "301",
    "302",
    "307",
    "308",
];

/// What a column says about a link.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Property {
    Title,
    /// Kutt's title. Ignored in a file that has titles.
    Description,
    Tags,
    RedirectStatus,
    ForwardQuery,
    Rules,
    /// Shlink exports only whether a link has rules.
    HasRules,
    Password,
    Review,
    NotBefore,
    ExpiresAt,
    MaxVisits,
    VisitsLeft,
    /// Past clicks. They also count against a visit limit.
    Clicks,
    Disabled,
    Enabled,
    State,
    /// A restriction that Seawall does not have, such as a list of allowed addresses.
    Unsupported,
    /// Who may visit the link.
    Visibility,
    /// A JSON object with restrictions, as Shlink's `meta`.
    Nested,
}

impl Property {
    /// Restrictions match substrings, because every shortener uses different names and a miss would make a link public.
    pub(super) fn of_column(key: &str) -> Option<Property> {
        let has = |parts: &[&str]| parts.iter().any(|part| key.contains(part));
        // `url_password` is about the link itself.
        let subject =
            ["url", "shorturl", "redirect"].iter().find_map(|prefix| key.strip_prefix(prefix)).unwrap_or(key);

        Some(match key {
            "title" | "linktitle" => Property::Title,
            "description" => Property::Description,
            "tags" | "tag" | "labels" => Property::Tags,
            "redirectstatus" | "redirecttype" => Property::RedirectStatus,
            "forwardquery" => Property::ForwardQuery,
            "rules" => Property::Rules,
            "hasredirectrules" => Property::HasRules,
            "review" => Property::Review,
            "visitsleft" => Property::VisitsLeft,
            "visits" | "visitcount" | "visitscount" | "visitssummary" | "clicks" | "totalclicks" | "hits"
            | "engagements" => Property::Clicks,
            "meta" => Property::Nested,
            "active" | "isactive" | "enabled" | "isenabled" | "published" | "ispublished" => {
                Property::Enabled
            }
            "status" | "state" | "linkstatus" | "urlstatus" => Property::State,
            "visibility" | "access" | "privacy" | "public" | "ispublic" => Property::Visibility,
            "private" | "isprivate" => Property::Unsupported,
            "pass" | "pwd" | "pin" | "pincode" => Property::Password,
            "startsat" | "startdate" | "activefrom" | "publishat" => Property::NotBefore,
            "endsat" | "enddate" | "activeuntil" | "validto" => Property::ExpiresAt,
            "blocked" | "isblocked" | "inactive" => Property::Disabled,
            _ if has(&["passw", "passcode", "passphrase", "accesscode", "secret", "protected"]) => {
                Property::Password
            }
            // The destination of an expired link, not an expiry date.
            _ if subject.contains("url") || subject.contains("redirect") => return None,
            _ if has(&["notbefore", "validsince", "validfrom"]) => Property::NotBefore,
            _ if key == "ttl" || has(&["expir", "validuntil"]) => Property::ExpiresAt,
            _ if has(&["maxvisits", "maxclicks", "clickslimit", "clicklimit", "visitlimit"]) => {
                Property::MaxVisits
            }
            _ if has(&["maxuses", "maxhits", "maxviews"]) => Property::MaxVisits,
            _ if has(&["banned", "disabled", "deleted", "paused", "suspended"]) => Property::Disabled,
            _ if has(&[
                "allowed",
                "allowlist",
                "whitelist",
                "blocked",
                "blocklist",
                "blacklist",
                "denylist",
            ]) || has(&["restrict", "onetime", "singleuse"])
                || has(&["require"]) && has(&["auth", "login"]) =>
            {
                Property::Unsupported
            }
            _ => return None,
        })
    }

    /// What the column is imported as, if anything.
    pub(super) fn meaning(self) -> Option<&'static str> {
        Some(match self {
            Property::Title | Property::Description => "title",
            Property::Tags => "tags",
            Property::RedirectStatus => "redirect status",
            Property::ForwardQuery => "query forwarding",
            Property::Rules => "rules",
            Property::Review => "review",
            Property::NotBefore => "start date",
            Property::ExpiresAt => "expiry date",
            Property::MaxVisits => "visit limit",
            Property::VisitsLeft => "visits left",
            Property::Disabled | Property::Enabled | Property::State => "enabled or disabled",
            Property::Nested => "start date, expiry date and visit limit",
            Property::Clicks => "click count",
            Property::HasRules | Property::Password | Property::Unsupported | Property::Visibility => {
                return None;
            }
        })
    }

    /// Whether its cells are dates or numbers, whose conventions are inferred from the whole file.
    pub(super) fn is_typed(self) -> bool {
        matches!(self, Property::NotBefore | Property::ExpiresAt | Property::MaxVisits)
    }

    /// Whether the user may choose to ignore it. A password or a review is not among these.
    pub(super) fn is_optional_restriction(self) -> bool {
        self.is_typed()
            || matches!(
                self,
                Property::Disabled | Property::Enabled | Property::Unsupported | Property::Visibility
            )
    }
}

/// Collects the properties of one record. Of several dates or limits, the strictest is kept.
pub(super) struct Properties<'a> {
    values: &'a Values,
    line: u64,
    ignores_restrictions: bool,
    update: LinkUpdate,
    not_before: Option<Wall>,
    expires_at: Option<Wall>,
    max_visits: Option<u32>,
    visits_left: Option<u32>,
    /// As written.
    clicks: Option<String>,
    has_password: bool,
    has_unsupported: bool,
    review: Option<Review>,
    /// One of [`STOPPED`].
    state: Option<&'static str>,
    changes: Vec<Change>,
}

impl<'a> Properties<'a> {
    pub(super) fn new(values: &'a Values, line: u64, ignores_restrictions: bool) -> Properties<'a> {
        Properties {
            values,
            line,
            ignores_restrictions,
            update: LinkUpdate::default(),
            not_before: None,
            expires_at: None,
            max_visits: None,
            visits_left: None,
            clicks: None,
            has_password: false,
            has_unsupported: false,
            review: None,
            state: None,
            changes: Vec::new(),
        }
    }

    /// Reads a cell that is not empty. Fails if it holds a restriction that cannot be understood.
    pub(super) fn add(&mut self, property: Property, cell: &str) -> Result<(), String> {
        // MariaDB dumps a `BIT(1)` as one byte.
        let cell = match cell {
            "\0" => "0",
            "\u{1}" => "1",
            text => text,
        };
        let find =
            |words: &[&'static str]| words.iter().copied().find(|word| cell.eq_ignore_ascii_case(word));
        let (is_true, is_false) = (find(TRUE).is_some(), find(FALSE).is_some());
        let is_open = is_true || find(OPEN).is_some();

        match property {
            _ if self.ignores_restrictions && property.is_optional_restriction() => {}
            Property::Title | Property::Description => self.add_title(cell),
            Property::Tags => self.add_tags(cell),
            Property::VisitsLeft => self.visits_left = Some(self.count(cell, "a number of visits")?),
            Property::Clicks => _ = self.clicks.get_or_insert_with(|| cell.to_owned()),
            Property::State if find(STOPPED).is_some() => self.state = self.state.or(find(STOPPED)),
            Property::Enabled if is_false => self.update.disabled = Some(true),
            Property::State | Property::Enabled | Property::Visibility => {
                self.has_unsupported |= !is_open && !self.ignores_restrictions;
            }
            _ if is_false => {}
            Property::Unsupported => self.has_unsupported |= !["[]", "{}"].contains(&cell),
            // Where an expired link leads.
            Property::ExpiresAt if is_url(cell) => {}
            Property::Disabled => self.update.disabled = Some(true),
            Property::Password => self.has_password = true,
            // A column such as `expired`.
            Property::ExpiresAt if is_true => self.state = Some("expired"),
            Property::ExpiresAt => {
                let at = self.time(cell, "an expiry date")?;
                self.expires_at = Some(self.expires_at.map_or(at, |known| known.min(at)));
            }
            Property::NotBefore => {
                self.not_before = self.not_before.max(Some(self.time(cell, "a start date")?))
            }
            Property::MaxVisits => {
                let max = Some(self.count(cell, "a visit limit")?).filter(|max| *max > 0);
                self.max_visits = self.max_visits.into_iter().chain(max).min();
            }
            Property::ForwardQuery if is_true => self.update.forward_query = Some(true),
            Property::ForwardQuery => self.changes.push(Change::Setting),
            Property::RedirectStatus => match self.values.whole_number(self.line, cell) {
                Ok(Some(302)) => {}
                Ok(Some(status @ (301 | 307 | 308))) => {
                    self.update.redirect_status = Some(Some(status as u16))
                }
                _ => self.changes.push(Change::Setting),
            },
            Property::Rules => match serde_json::from_str::<Vec<_>>(cell) {
                Ok(rules) => self.update.rules = Some(rules).filter(|rules| !rules.is_empty()),
                Err(_) => self.changes.push(Change::Setting),
            },
            Property::HasRules => self.changes.push(Change::Rules),
            Property::Review => {
                let bare = || {
                    Verdict::parse(&cell.to_lowercase())
                        .map(|verdict| Review { verdict, reason: String::new() })
                };
                self.review = serde_json::from_str(cell).ok().or_else(bare);
            }
            Property::Nested => self.add_nested(cell)?,
        }
        Ok(())
    }

    fn add_nested(&mut self, cell: &str) -> Result<(), String> {
        let Ok(Value::Object(object)) = serde_json::from_str(cell) else { return Ok(()) };
        for (key, value) in object.iter().filter(|(_, value)| !value.is_null() && *value != "") {
            if let Some(property) = Property::of_column(&normalize(key)) {
                self.add(property, &value.as_str().map_or_else(|| value.to_string(), str::to_owned))?;
            }
        }
        Ok(())
    }

    fn add_title(&mut self, cell: &str) {
        if self.update.title.is_none() {
            let title = one_line(cell, TITLE_LEN_MAX);
            self.changes.extend((title != cell).then_some(Change::Title));
            self.update.title = Some(Some(title));
        }
    }

    fn add_tags(&mut self, cell: &str) {
        let tags = self.update.tags.get_or_insert_default();
        for given in split_tags(cell) {
            let tag = one_line(&given.replace(',', " "), TAG_LEN_MAX);
            if tag.is_empty() || tags.iter().any(|known| known.to_lowercase() == tag.to_lowercase()) {
                continue;
            }
            self.changes.extend((tag != given || tags.len() == TAGS_MAX).then_some(Change::Tags));
            if tags.len() == TAGS_MAX {
                break;
            }
            tags.push(tag);
        }
        self.update.tags.take_if(|tags| tags.is_empty());
    }

    fn time(&self, cell: &str, meaning: &str) -> Result<Wall, String> {
        let at = self.values.instant(self.line, cell).map_err(|error| error.message)?;
        let unreadable = || format!("{} is not {meaning}; write it like 2027-03-01T09:30:00Z", quote(cell));
        at.map(|at| Wall(at.as_millisecond())).ok_or_else(unreadable)
    }

    fn count(&self, cell: &str, meaning: &str) -> Result<u32, String> {
        let count = self.values.whole_number(self.line, cell).map_err(|error| error.message)?;
        let unreadable = || format!("{} is not {meaning}; write a whole number", quote(cell));
        count.map(|count| u32::try_from(count).unwrap_or(u32::MAX)).ok_or_else(unreadable)
    }

    /// How many of `max` visits are used up.
    fn visits(&self, max: u32) -> Result<u32, String> {
        if let Some(left) = self.visits_left {
            return Ok(max.saturating_sub(left));
        }
        let Some(cell) = &self.clicks else { return Ok(0) };
        // Shlink's `visitsSummary`.
        let total = serde_json::from_str::<Value>(cell)
            .ok()
            .and_then(|summary| summary.get("total").map(Value::to_string));
        Ok(self.count(total.as_ref().unwrap_or(cell), "a number of visits")?.min(max))
    }

    /// Without bots, if the cell is Shlink's `visitsSummary`.
    fn click_count(&self, cell: &str) -> Option<u64> {
        if let Ok(Value::Object(summary)) = serde_json::from_str(cell) {
            return summary.get("nonBots").or(summary.get("total"))?.as_u64();
        }

        // A count has no fraction, so `1,234` and `1.234` are not ambiguous.
        let groups: Vec<&str> = cell.split([',', '.']).collect();
        let grouped =
            groups.concat().parse::<u64>().ok().filter(|_| groups[1..].iter().all(|group| group.len() == 3));
        grouped.or_else(|| self.values.whole_number(self.line, cell).ok().flatten())
    }

    /// Sets the properties of `link`, and returns how they differ from the file's.
    pub(super) fn apply(mut self, link: &mut ImportLink) -> Result<Vec<Change>, String> {
        if let Some(cell) = &self.clicks {
            let clicks = self.click_count(cell).filter(|clicks| *clicks <= CLICKS_MAX);
            self.changes.extend(clicks.is_none().then_some(Change::Clicks));
            link.clicks = clicks.filter(|clicks| *clicks > 0);
        }

        link.visits = self.max_visits.map(|max| self.visits(max)).transpose()?.filter(|visits| *visits > 0);
        self.changes.extend(
            self.review.take_if(|review| review.verdict == Verdict::Approved).map(|_| Change::Approval),
        );
        // A state needs no flag of its own if its cause is imported too.
        let is_stopped = match self.state {
            None => false,
            Some("held" | "blocked") => self.review.is_none(),
            Some(_) if self.ignores_restrictions => false,
            Some("expired") => {
                self.expires_at.is_none() && link.visits.is_none_or(|used| Some(used) < self.max_visits)
            }
            Some("scheduled") => self.not_before.is_none(),
            Some(_) => true,
        };
        let mut update = LinkUpdate {
            not_before: self.not_before.map(|at| Some(at.to_string())),
            expires_at: self.expires_at.map(|at| Some(at.to_string())),
            max_visits: self.max_visits.map(Some),
            disabled: self.update.disabled.or(is_stopped.then_some(true)),
            ..self.update
        };

        let lost = [
            self.has_password.then_some((Change::Password, NEEDS_PASSWORD)),
            self.has_unsupported.then_some((Change::Restriction, WAS_RESTRICTED)),
        ];
        // The marks are how these links are found, so they come before the last tags.
        let room = TAGS_MAX - lost.iter().flatten().count();
        if let Some(tags) = update.tags.as_mut().filter(|tags| tags.len() > room) {
            tags.truncate(room);
            self.changes.push(Change::Tags);
        }
        for (change, tag) in lost.into_iter().flatten() {
            update.disabled = Some(true);
            self.changes.push(change);
            update.tags.get_or_insert_default().push(tag.to_owned());
        }

        link.review = self.review;
        link.properties = (update != LinkUpdate::default()).then(|| Box::new(update));
        Ok(self.changes)
    }
}

/// Splits a JSON array of names or of objects with a name, or a list. As in Shlink's importer, a comma takes precedence
/// over other separators.
pub(super) fn split_tags(cell: &str) -> Vec<String> {
    if let Ok(tags) = serde_json::from_str::<Vec<Value>>(cell) {
        let name = |tag: &Value| match tag.get("name").unwrap_or(tag) {
            Value::String(name) => name.trim().to_owned(),
            other => other.as_number().map(ToString::to_string).unwrap_or_default(),
        };
        return tags.iter().map(name).collect();
    }
    let separator = [',', '|', ';'].into_iter().find(|separator| cell.contains(*separator)).unwrap_or('\n');
    cell.split(separator).map(|tag| tag.trim().to_owned()).collect()
}

/// Replaces line breaks and other control characters by a space, and keeps `len_max` characters.
fn one_line(text: &str, len_max: usize) -> String {
    let parts: Vec<&str> =
        text.split(char::is_control).map(str::trim).filter(|part| !part.is_empty()).collect();
    parts.join(" ").chars().take(len_max).collect::<String>().trim_end().to_owned()
}
