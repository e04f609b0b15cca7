//! The fields that the forms for a new and an existing link share, as the user typed them.

use seawall_net::page::Form;
use serde::{Deserialize, Serialize};
use url::{ParseError, Url};

use super::zone::Zone;
use crate::edit::{LinkUpdate, RULES_MAX, invalid};
use crate::link::{Rule, StoredLink};
use crate::service::LinkError;
use crate::visitor::Device;

/// Empty rules after the existing ones. Each shows once the one before it is opened.
const BLANK_RULES: usize = 3;

pub(super) const DEVICES: [(Device, &str); 9] = [
    (Device::Mobile, "Phone"),
    (Device::Tablet, "Tablet"),
    (Device::Desktop, "Desktop"),
    (Device::Ios, "iOS"),
    (Device::Android, "Android"),
    (Device::Windows, "Windows"),
    (Device::Macos, "macOS"),
    (Device::Linux, "Linux"),
    (Device::Chromeos, "ChromeOS"),
];

pub(super) const STATUSES: [(&str, &str); 4] = [
    ("", "302: temporary (recommended)"),
    ("301", "301: permanent"),
    ("307", "307: temporary, keeps the method"),
    ("308", "308: permanent, keeps the method"),
];

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Fields {
    pub(super) url: String,
    pub(super) title: String,
    pub(super) tags: String,
    pub(super) disabled: bool,
    pub(super) not_before: String,
    pub(super) expires_at: String,
    /// Applies to both dates.
    pub(super) time_zone: String,
    pub(super) max_visits: String,
    /// A new password. The stored one is never shown.
    pub(super) password: String,
    pub(super) remove_password: bool,
    pub(super) redirect_status: String,
    pub(super) forward_query: bool,
    pub(super) rules: Vec<RuleFields>,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct RuleFields {
    /// In the order of [`DEVICES`].
    pub(super) devices: [bool; DEVICES.len()],
    pub(super) languages: String,
    pub(super) countries: String,
    pub(super) url: String,
}

impl Fields {
    pub(super) fn empty(zone: &Zone) -> Fields {
        Fields { time_zone: zone.name.clone(), ..Fields::default() }
    }

    pub(super) fn of(link: &StoredLink, zone: &Zone) -> Fields {
        let settings = &link.settings;
        let time = |ms: Option<i64>| ms.map(|ms| zone.to_field(ms)).unwrap_or_default();
        Fields {
            url: link.url.clone(),
            title: link.title.clone().unwrap_or_default(),
            tags: link.tags.join(", "),
            disabled: settings.disabled,
            not_before: time(settings.not_before_ms),
            expires_at: time(settings.expires_at_ms),
            max_visits: settings.max_visits.map(|max| max.to_string()).unwrap_or_default(),
            redirect_status: settings.redirect_status.map(|status| status.to_string()).unwrap_or_default(),
            forward_query: settings.forward_query,
            rules: settings.rules.iter().map(RuleFields::of).collect(),
            ..Fields::empty(zone)
        }
    }

    pub(super) fn read(form: &Form) -> Fields {
        let field = |name: &str| form.text(name).to_owned();
        let is_checked = |name: &str| form.get(name).is_some();
        let rule = |n: usize| RuleFields {
            devices: DEVICES.map(|(_, label)| is_checked(&format!("rule{n}_{label}"))),
            languages: field(&format!("rule{n}_languages")),
            countries: field(&format!("rule{n}_countries")),
            url: field(&format!("rule{n}_url")),
        };
        let kept = (1..=RULES_MAX).filter(|n| !is_checked(&format!("rule{n}_remove")));
        Fields {
            url: field("url"),
            title: field("title"),
            tags: field("tags"),
            disabled: is_checked("disabled"),
            not_before: field("not_before"),
            expires_at: field("expires_at"),
            time_zone: field("time_zone"),
            max_visits: field("max_visits"),
            password: form.get("password").unwrap_or_default().to_owned(),
            remove_password: is_checked("remove_password"),
            redirect_status: field("redirect_status"),
            forward_query: is_checked("forward_query"),
            rules: kept.map(rule).filter(|rule| !rule.is_blank()).collect(),
        }
    }

    pub(super) fn to_json(&self) -> String {
        // Strings and booleans always serialise.
        serde_json::to_string(self).unwrap_or_default()
    }

    /// The rules to show, with blank ones to fill in.
    pub(super) fn rule_rows(&self) -> Vec<RuleFields> {
        let blank = std::iter::repeat_n(RuleFields::default(), BLANK_RULES);
        self.rules.iter().cloned().chain(blank).take(RULES_MAX).collect()
    }

    /// An update of only the fields that differ from `shown`. A form cannot hold every stored value exactly: a time
    /// has seconds, or falls into the hour that is repeated in autumn.
    pub(super) fn changes(&self, shown: &Fields) -> Result<LinkUpdate, LinkError> {
        let time = |name, typed: &String, before: &String| match typed.as_str() {
            _ if !self.changes_time(typed, shown, before) => Ok(None),
            "" => Ok(Some(None)),
            _ => {
                let reason = "use UTC, an offset such as +02:00, or a name that the server knows, such as Europe/Berlin";
                let zone = Zone::named(&self.time_zone).ok_or_else(|| invalid("time_zone", reason))?;
                zone.parse_field(typed).map(|at| Some(Some(at))).map_err(|reason| invalid(name, reason))
            }
        };
        let max_visits = |text: &String| match text.as_str() {
            "" => Ok(None),
            text => text.parse().ok().filter(|max| *max > 0).map(Some).ok_or_else(|| {
                invalid("max_visits", format!("use a whole number from 1 to {}, or leave it empty", u32::MAX))
            }),
        };
        let status = |text: &String| {
            let status = (!text.is_empty()).then(|| text.parse()).transpose();
            status.map_err(|_| invalid("redirect_status", "choose one from the list"))
        };
        Ok(LinkUpdate {
            url: changed(&self.url, &shown.url).map(|url| with_scheme(url)),
            title: changed(&self.title, &shown.title).map(|title| Some(title.clone())),
            tags: changed(&self.tags, &shown.tags).map(|tags| split(tags, &[','])),
            disabled: changed(self.disabled, shown.disabled),
            not_before: time("not_before", &self.not_before, &shown.not_before)?,
            expires_at: time("expires_at", &self.expires_at, &shown.expires_at)?,
            max_visits: changed(&self.max_visits, &shown.max_visits).map(max_visits).transpose()?,
            password: match (self.password.as_str(), self.remove_password) {
                ("", remove) => remove.then_some(None),
                (password, false) => Some(Some(password.to_owned())),
                (_, true) => return Err(invalid("password", "either type a new one or remove it")),
            },
            redirect_status: changed(&self.redirect_status, &shown.redirect_status)
                .map(status)
                .transpose()?,
            forward_query: changed(self.forward_query, shown.forward_query),
            rules: changed(&self.rules, &shown.rules)
                .map(|rules| rules.iter().map(RuleFields::rule).collect()),
            version: None,
        })
    }

    /// `current`, with the changes that the user made to `shown`.
    pub(super) fn rebased(&self, shown: &Fields, current: &Fields) -> Fields {
        fn pick<T: PartialEq + Clone>(typed: &T, shown: &T, current: &T) -> T {
            changed(typed, shown).unwrap_or(current).clone()
        }
        let time = |typed: &String, before: &String, current: &String| {
            if self.changes_time(typed, shown, before) { typed } else { current }.clone()
        };
        Fields {
            url: pick(&self.url, &shown.url, &current.url),
            title: pick(&self.title, &shown.title, &current.title),
            tags: pick(&self.tags, &shown.tags, &current.tags),
            disabled: pick(&self.disabled, &shown.disabled, &current.disabled),
            not_before: time(&self.not_before, &shown.not_before, &current.not_before),
            expires_at: time(&self.expires_at, &shown.expires_at, &current.expires_at),
            time_zone: current.time_zone.clone(),
            max_visits: pick(&self.max_visits, &shown.max_visits, &current.max_visits),
            password: self.password.clone(),
            remove_password: self.remove_password,
            redirect_status: pick(&self.redirect_status, &shown.redirect_status, &current.redirect_status),
            forward_query: pick(&self.forward_query, &shown.forward_query, &current.forward_query),
            rules: pick(&self.rules, &shown.rules, &current.rules),
        }
    }

    fn changes_time(&self, typed: &str, shown: &Fields, before: &str) -> bool {
        typed != before || (!typed.is_empty() && self.time_zone != shown.time_zone)
    }
}

impl RuleFields {
    fn of(rule: &Rule) -> RuleFields {
        RuleFields {
            devices: DEVICES.map(|(device, _)| rule.devices.contains(&device)),
            languages: rule.languages.join(", "),
            countries: rule.countries.join(", "),
            url: rule.url.clone(),
        }
    }

    pub(super) fn is_blank(&self) -> bool {
        *self == RuleFields::default()
    }

    /// Each device's label, and whether it is checked.
    pub(super) fn device_boxes(&self) -> impl Iterator<Item = (&'static str, bool)> {
        DEVICES.iter().map(|(_, label)| *label).zip(self.devices)
    }

    fn rule(&self) -> Rule {
        Rule {
            devices: DEVICES
                .iter()
                .zip(self.devices)
                .filter(|(_, on)| *on)
                .map(|(known, _)| known.0)
                .collect(),
            languages: split(&self.languages, &[',', ' ']),
            countries: split(&self.countries, &[',', ' ']),
            url: with_scheme(&self.url),
        }
    }
}

fn changed<T: PartialEq>(typed: T, shown: T) -> Option<T> {
    (typed != shown).then_some(typed)
}

fn split(list: &str, separators: &[char]) -> Vec<String> {
    list.split(separators).map(str::trim).filter(|item| !item.is_empty()).map(str::to_owned).collect()
}

/// People leave out `https://`, as in a browser's address bar.
fn with_scheme(typed: &str) -> String {
    let starts_with_host = typed.split('/').next().is_some_and(|host| host.contains('.'));
    match Url::parse(typed) {
        Err(ParseError::RelativeUrlWithoutBase) if starts_with_host => format!("https://{typed}"),
        _ => typed.to_owned(),
    }
}
