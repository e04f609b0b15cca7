//! Compares configurations: a process's with its reloaded file, and, through digests, one host's with another's.

use std::collections::{BTreeMap, BTreeSet};

use seawall_balancer::live::NEEDS_RESTART;
use seawall_input::edit::map_url_files;
use seawall_net::auth::redact;
use seawall_net::systems;
use seawall_policy::placement::hash;
use toml::{Table, Value};

use super::{Config, paths};

/// What a reload applies outside the balancer and the operator, or what matters only at a first start.
const RELOADED: &[&str] = &["app", "store.lag", "registry.federation", "registry.cluster.join"];
/// These are compared where they are used.
const NAMED_POLICIES: &[&str] = &["policy", "degradation", "ladder"];

/// Keys and sections that describe one host or its role, besides those in the systems' descriptors.
const PER_HOST: &[&str] = &[
    "up",
    "log",
    "tracing",
    "agent",
    "exposure.insecure",
    "backup.host",
    "backup.postgres",
    "discovery.registry",
];

/// The values of a configuration, by dotted key. A pool is one value.
pub(crate) struct Settings(BTreeMap<String, Value>);

impl Settings {
    pub(crate) fn of(config: &Config) -> Settings {
        let mut settings = Settings(BTreeMap::new());
        for (section, value) in Table::try_from(config).unwrap_or_default() {
            settings.insert(section, value);
        }
        settings
    }

    fn insert(&mut self, key: String, value: Value) {
        match value {
            Value::Table(table) if !key.starts_with("balancer.pool.") => {
                table.into_iter().for_each(|(name, value)| self.insert(format!("{key}.{name}"), value));
            }
            value => drop(self.0.insert(key, value)),
        }
    }

    /// The keys that differ in `reloaded`, and apply only at the next start.
    pub(crate) fn pending_restart(&self, reloaded: &Settings) -> Vec<String> {
        let keys: BTreeSet<&String> = self.0.keys().chain(reloaded.0.keys()).collect();
        let is_pending = |key: &&String| !is_reloaded(key) && self.0.get(*key) != reloaded.0.get(*key);
        keys.into_iter().filter(is_pending).cloned().collect()
    }

    /// A digest of each value in effect that all hosts should share, unless it is the default. Passwords and header values
    /// are left out, and 16 bits are too few to confirm a guess at another secret, such as a webhook's URL.
    pub(crate) fn digests(&self, reloaded: &Settings) -> BTreeMap<String, u16> {
        let default = Settings::of(&Config::default());
        let kept = self.0.iter().filter(|(key, _)| !is_reloaded(key));
        let applied = reloaded.0.iter().filter(|(key, _)| is_reloaded(key));

        let mut digests = BTreeMap::new();
        for (key, value) in kept.chain(applied).filter(|(key, _)| !is_per_host(key)) {
            let path = Vec::from_iter(key.split('.'));
            let text = comparable(value, &path);
            if default.0.get(key).is_none_or(|default| comparable(default, &path) != text) {
                digests.insert(key.clone(), hash::of(text.as_bytes()) as u16);
            }
        }
        digests
    }
}

fn is_per_host(key: &str) -> bool {
    let (section, rest) = key.split_once('.').unwrap_or((key, ""));
    is_in(key, PER_HOST)
        || systems::of_section(section).is_some_and(|system| is_in(rest, system.per_host_keys))
        || (rest == "follower_only" && systems::find(section).is_some())
}

fn is_reloaded(key: &str) -> bool {
    reload_suffices(key) || is_in(key, NAMED_POLICIES)
}

/// Whether a change of this dotted key, which may have indexes such as `[0]`, needs no restart.
pub(crate) fn reload_suffices(key: &str) -> bool {
    match key.split_once('.') {
        Some(("balancer", key)) => !is_in(key, &NEEDS_RESTART),
        #[cfg(feature = "operator")]
        Some(("operator", key)) => !is_in(key, &seawall_operator::Config::NEEDS_RESTART),
        _ => is_in(key, RELOADED),
    }
}

fn is_in(key: &str, sections: &[&str]) -> bool {
    sections
        .iter()
        .filter_map(|section| key.strip_prefix(section))
        .any(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
}

/// `value` without secrets, and without the paths and addresses of its own host.
fn comparable(value: &Value, key: &[&str]) -> String {
    let name = key.last().copied().unwrap_or_default();
    match value {
        _ if name.ends_with("listen") => String::new(),
        Value::Table(table) => {
            let entries =
                table.iter().map(|(name, value)| (name, comparable(value, &[key, &[name]].concat())));
            format!("{:?}", BTreeMap::from_iter(entries))
        }
        Value::Array(items) => {
            let mut items = Vec::from_iter(items.iter().map(|item| comparable(item, key)));
            // A host may list itself first.
            if name == "backends" {
                items.sort();
            }
            format!("{items:?}")
        }
        _ if super::app::is_environment(key) => "set".to_owned(),
        Value::String(text) if text.is_empty() => String::new(),
        Value::String(_)
            if paths::names_input_file(key) || key.iter().any(|part| part.contains("headers")) =>
        {
            "set".to_owned()
        }
        Value::String(text) => {
            redact(&map_url_files(text, |_, _| Ok::<_, ()>(String::new())).unwrap_or_default())
        }
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn settings(set: &str) -> Settings {
        let set = Vec::from_iter(set.split_whitespace().map(str::to_owned));
        Settings::of(&Config::load_for(Some(Path::new("/dev/null")), &set, &[]).unwrap())
    }

    #[test]
    fn digests_depend_on_no_secret_and_nothing_of_one_host() {
        for (template, differs) in [
            ("feed.len=10#", true),
            ("store.url=postgres://u@host#/d", true),
            ("balancer.pool.p.backends=['a:#']", true),
            ("store.url=postgres://u:secret#@h/d?sslrootcert=/etc/#.pem", false),
            ("balancer.route=[{host='*',service='s',headers={x-key='#'}}]", false),
            ("links.listen=127.0.0.#:80 registry.node_name=n# discovery.token_file=/etc/#", false),
        ] {
            let [first, second] = ["1", "2"].map(|digit| settings(&template.replace('#', digit)));
            assert_eq!(first.digests(&first) != second.digests(&second), differs, "{template}");
        }
    }

    #[test]
    fn reload_changes_the_digests_only_of_what_it_applies() {
        let started = settings("");
        let reloaded = settings("balancer.in_flight_max=9 feed.len=100 store.lag.max=5s");
        assert_eq!(started.pending_restart(&reloaded), ["balancer.in_flight_max", "feed.len"]);
        assert_eq!(Vec::from_iter(started.digests(&reloaded).into_keys()), ["store.lag.max"]);
    }
}
