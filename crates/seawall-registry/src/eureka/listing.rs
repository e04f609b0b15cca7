//! The catalog as Eureka's clients read it, with its recent changes.
//!
//! Each instance is encoded once per change, and a listing joins those texts.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt::Write;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use seawall_policy::Mono;
use serde_json::Value;

use super::instance::Instance;
use super::{Format, xml};
use crate::gossip::claim::Key;
use crate::machine::catalog::InstanceView;

/// How long a change stays in the delta, as in Eureka. Clients fetch it every 30 s.
const DELTA_RETENTION: Duration = Duration::from_secs(180);
/// Beyond this the oldest changes are dropped. A client that misses one finds that the hash differs, and fetches all.
const DELTA_MAX: usize = 100_000;

/// An application in upper case, and an instance id.
type Name = (String, String);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Attribute {
    Id,
    Vip,
    SecureVip,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Added,
    Modified,
    Deleted,
}

pub(crate) struct Entry {
    pub(super) key: Key,
    /// The name in Consul's API, which tokens refer to.
    pub(super) service: String,
    /// The catalog node, if a token with rules must also be allowed to read that.
    pub(super) node: Option<String>,
    name: Name,
    status: String,
    attributes: Vec<(Attribute, String)>,
    json: String,
    xml: OnceLock<String>,
}

pub(super) type Item = (Arc<Entry>, Action);

#[derive(Default)]
pub(crate) struct Listing {
    apps: BTreeMap<String, BTreeMap<String, Arc<Entry>>>,
    by_key: HashMap<Key, Arc<Entry>>,
    by_attribute: BTreeMap<(Attribute, String), BTreeSet<Name>>,
    statuses: BTreeMap<String, usize>,
    /// Grows with every change.
    pub(super) version: u64,
    /// The last change of each instance, by version.
    recent: BTreeMap<u64, (Mono, Item)>,
    recent_versions: HashMap<Name, u64>,
}

impl Entry {
    /// `record` is the one that the instance registered through Eureka's API. `None` if its lease has expired.
    pub(crate) fn new(key: &Key, view: &InstanceView, record: Option<Instance>) -> Option<Entry> {
        let mut instance = record.unwrap_or_else(|| Instance::of_service(&key.unique_id(), view));
        if !instance.apply_health(view) {
            return None;
        }
        let id = instance.get("instanceId").to_owned();
        let mut attributes = vec![(Attribute::Id, id.clone())];
        for (attribute, field) in [(Attribute::Vip, "vipAddress"), (Attribute::SecureVip, "secureVipAddress")]
        {
            let vips = instance.get(field).split(',').map(str::trim).filter(|vip| !vip.is_empty());
            attributes.extend(vips.map(|vip| (attribute, vip.to_ascii_lowercase())));
        }
        Some(Entry {
            key: key.clone(),
            service: view.service.name.clone(),
            node: None,
            name: (instance.get("app").to_owned(), id),
            status: instance.get("status").to_owned(),
            attributes,
            json: instance.0.to_string(),
            xml: OnceLock::new(),
        })
    }

    pub(super) fn write(&self, out: &mut String, action: Action, format: Format) {
        let action = match action {
            Action::Added => "ADDED",
            Action::Modified => "MODIFIED",
            Action::Deleted => "DELETED",
        };
        _ = match format {
            Format::Json => {
                write!(out, "{},\"actionType\":\"{action}\"}}", &self.json[..self.json.len() - 1])
            }
            Format::Xml => {
                let fields = self.xml.get_or_init(|| self.xml_fields());
                write!(out, "<instance>{fields}<actionType>{action}</actionType></instance>")
            }
        };
    }

    fn xml_fields(&self) -> String {
        let (record, mut out) =
            (serde_json::from_str::<Value>(&self.json).unwrap_or_default(), String::new());
        for (name, value) in record.as_object().into_iter().flatten() {
            xml::write(&mut out, if name == "overriddenStatus" { "overriddenstatus" } else { name }, value);
        }
        out
    }
}

impl Listing {
    /// Versions start at `version`. Some clients skip a delta whose version they have seen, at whichever node.
    pub(crate) fn starting_at(version: u64) -> Listing {
        Listing { version, ..Listing::default() }
    }

    pub(crate) fn set(&mut self, key: &Key, new: Option<Entry>, now: Mono) {
        let old = self.by_key.get(key).cloned();
        if old.as_ref().map(|old| (&old.json, &old.service))
            == new.as_ref().map(|new| (&new.json, &new.service))
        {
            return;
        }
        if let Some(old) = old {
            self.remove(&old, now);
        }
        let Some(new) = new.map(Arc::new) else { return };
        let (app, id) = &new.name;
        // The same application and id, registered through both APIs.
        if let Some(other) = self.instance(app, id) {
            self.remove(&other, now);
        }
        self.apps.entry(app.clone()).or_default().insert(id.clone(), new.clone());
        self.by_key.insert(key.clone(), new.clone());
        for attribute in &new.attributes {
            self.by_attribute.entry(attribute.clone()).or_default().insert(new.name.clone());
        }
        *self.statuses.entry(new.status.clone()).or_default() += 1;
        let was_just_removed = self.recent_versions.get(&new.name) == Some(&self.version);
        self.record(new, if was_just_removed { Action::Modified } else { Action::Added }, now);
    }

    fn remove(&mut self, old: &Arc<Entry>, now: Mono) {
        let (app, id) = &old.name;
        if self.apps.get_mut(app).is_some_and(|all| all.remove(id).is_some() && all.is_empty()) {
            self.apps.remove(app);
        }
        self.by_key.remove(&old.key);
        for attribute in &old.attributes {
            if self.by_attribute.get_mut(attribute).is_some_and(|all| all.remove(&old.name) && all.is_empty())
            {
                self.by_attribute.remove(attribute);
            }
        }
        self.statuses.entry(old.status.clone()).and_modify(|count| *count -= 1);
        self.record(old.clone(), Action::Deleted, now);
    }

    fn record(&mut self, entry: Arc<Entry>, action: Action, now: Mono) {
        self.version += 1;
        if let Some(earlier) = self.recent_versions.insert(entry.name.clone(), self.version) {
            self.recent.remove(&earlier);
        }
        self.recent.insert(self.version, (now, (entry, action)));
        self.trim(now);
    }

    /// Drops old changes, and returns how many remain.
    pub(super) fn trim(&mut self, now: Mono) -> usize {
        while let Some((_, (at, _))) = self.recent.first_key_value()
            && (now.since(*at) > DELTA_RETENTION || self.recent.len() > DELTA_MAX)
            && let Some((_, (_, (entry, _)))) = self.recent.pop_first()
        {
            self.recent_versions.remove(&entry.name);
        }
        self.recent.len()
    }

    pub(super) fn instance(&self, app: &str, id: &str) -> Option<Arc<Entry>> {
        self.apps.get(&app.to_ascii_uppercase())?.get(id).cloned()
    }

    pub(super) fn app(&self, app: &str) -> Vec<Item> {
        added(self.apps.get(&app.to_ascii_uppercase()).into_iter().flat_map(BTreeMap::values).cloned())
    }

    pub(super) fn all(&self, is_wanted: &dyn Fn(&Entry) -> bool) -> Vec<Item> {
        added(self.apps.values().flat_map(BTreeMap::values).filter(|entry| is_wanted(entry)).cloned())
    }

    pub(super) fn with(&self, attribute: Attribute, value: String) -> Vec<Item> {
        let names = self.by_attribute.get(&(attribute, value)).into_iter().flatten();
        added(names.filter_map(|(app, id)| self.instance(app, id)))
    }

    pub(super) fn delta(&self) -> Vec<Item> {
        self.recent.values().map(|(_, item)| item.clone()).collect()
    }

    pub(super) fn hash(&self) -> String {
        hash(&self.statuses)
    }
}

fn added(entries: impl Iterator<Item = Arc<Entry>>) -> Vec<Item> {
    entries.map(|entry| (entry, Action::Added)).collect()
}

/// `apps__hashcode`: the number of instances in each status. A client compares it with its own after applying a delta.
fn hash(statuses: &BTreeMap<String, usize>) -> String {
    statuses
        .iter()
        .filter(|(_, count)| **count > 0)
        .map(|(status, count)| format!("{status}_{count}_"))
        .collect()
}

pub(super) fn hash_of(items: &[Item]) -> String {
    let mut statuses = BTreeMap::new();
    items.iter().for_each(|(entry, _)| *statuses.entry(entry.status.clone()).or_default() += 1);
    hash(&statuses)
}

/// Writes the instances of one application.
pub(super) fn write_application(out: &mut String, items: &[Item], format: Format) {
    let name = Value::from(items.first().map_or("", |(entry, _)| &entry.name.0));
    match format {
        Format::Json => _ = write!(out, "{{\"name\":{name},\"instance\":["),
        Format::Xml => {
            *out += "<application>";
            xml::write(out, "name", &name);
        }
    }
    for (position, (entry, action)) in items.iter().enumerate() {
        *out += separator(position, format);
        entry.write(out, *action, format);
    }
    *out += if format == Format::Json { "]}" } else { "</application>" };
}

pub(super) fn applications(mut items: Vec<Item>, version: u64, hash: &str, format: Format) -> String {
    let mut out = match format {
        Format::Json => {
            format!(
                r#"{{"applications":{{"versions__delta":"{version}","apps__hashcode":"{hash}","application":["#
            )
        }
        Format::Xml => {
            format!(
                "<applications><versions__delta>{version}</versions__delta><apps__hashcode>{hash}</apps__hashcode>"
            )
        }
    };
    items.sort_by(|(a, _), (b, _)| a.name.0.cmp(&b.name.0));
    for (position, app) in items.chunk_by(|(a, _), (b, _)| a.name.0 == b.name.0).enumerate() {
        out += separator(position, format);
        write_application(&mut out, app, format);
    }
    out + if format == Format::Json { "]}}" } else { "</applications>" }
}

fn separator(position: usize, format: Format) -> &'static str {
    if position > 0 && format == Format::Json { "," } else { "" }
}
