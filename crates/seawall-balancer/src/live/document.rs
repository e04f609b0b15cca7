//! Configurations as text: the document in registry KV, and the rendering that versions store.
//!
//! A writer of the key decides where traffic goes, but gets no access to the machine: a document cannot make
//! the balancer write a file, read one that is not PEM, or connect to a Unix socket, unless the file says so too.

use std::collections::BTreeSet;

use seawall_policy::file::Set;
use similar::TextDiff;
use toml::{Table, Value};

use crate::config::Config;

/// The document that replaces no key.
pub(super) const EMPTY: &str = "[balancer]\n";
/// The registry's limit on a value.
const BYTES_MAX: usize = 512 * 1024;
const PROBLEMS_MAX: usize = 20;
const DIFF_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);

/// The keys of `[balancer]` that a reload leaves as they are.
pub const NEEDS_RESTART: [&str; 6] = ["workers", "admin", "in_flight_max", "shed", "config_key", "anycast"];
/// The access log would append to any file, and ticket keys from a file of known content protect nothing. A kernel
/// L4 service could divert any port of the machine, and another Kubernetes URL or rate peer would receive a token.
const FILE_ONLY: [&str; 5] = ["access_log", "ticket_key_file", "kernel_l4", "kubernetes", "rate_peers"];
const PEM_KEYS: [&str; 4] = ["cert_file", "key_file", "ca_file", "client_ca_file"];
/// The keys of `[balancer]`, a pool or a route that may name a policy, with its kind.
const POLICY_KEYS: [(&str, &str); 10] = [
    ("breaker", "breaker"),
    ("retry", "retry"),
    ("retry_connect", "retry"),
    ("retry_timeout", "retry"),
    ("retry_budget", "budget"),
    ("shed", "shed"),
    ("hedge", "hedge"),
    ("adaptive", "adaptive"),
    ("bulkhead", "bulkhead"),
    ("rate", "rate"),
];

/// `config` as a TOML document with every key but `rate_peers`. Those change with the cluster's hosts, after which a
/// document that repeats them would be rejected.
///
/// # Errors
/// A value has no TOML form, such as a path that is not UTF-8.
pub fn render(config: &Config) -> Result<String, String> {
    let mut keys = to_table(config)?;
    keys.remove("rate_peers");
    let root = Table::from_iter([("balancer".to_owned(), Value::Table(keys))]);
    toml::to_string(&root).map_err(|error| error.to_string())
}

/// The unified diff of two named texts; empty if they are equal.
#[must_use]
pub fn diff((old_name, old): (&str, &str), (new_name, new): (&str, &str)) -> String {
    let diff = TextDiff::configure().timeout(DIFF_TIMEOUT).diff_lines(old, new);
    diff.unified_diff().header(old_name, new_name).to_string()
}

/// `file` with the keys of `document` in place of its own, validated.
pub(super) fn overlay(file: &Config, document: &str) -> Result<Config, Vec<String>> {
    if document.len() > BYTES_MAX {
        return Err(vec![format!("the document has {} bytes; use at most {BYTES_MAX}", document.len())]);
    }
    merge(file, section(document)?)
}

/// Like [`overlay`], for a document that was applied before. The file's own keys may have changed since, which must
/// not cost the balancer its last good routes.
pub(super) fn overlay_again(file: &Config, document: &str) -> Result<Config, Vec<String>> {
    let mut keys = section(document)?;
    keys.retain(|key, _| fixed_reason(key).is_none());
    merge(file, keys)
}

/// Why a document may only repeat the file's value of `key`.
fn fixed_reason(key: &str) -> Option<&'static str> {
    if NEEDS_RESTART.contains(&key) {
        return Some("cannot change live; set it in the file and restart");
    }
    FILE_ONLY.contains(&key).then_some("cannot be set through the registry; set it in the file")
}

fn merge(file: &Config, mut keys: Table) -> Result<Config, Vec<String>> {
    let mut merged = to_table(file).map_err(|error| vec![error])?;
    let mut problems = Vec::new();
    let allowed = local_resources(&merged);
    problems.extend(expand_presets(&mut keys, "balancer"));
    let routes = keys.get_mut("route").and_then(Value::as_array_mut).into_iter().flatten();
    for (i, route) in routes.filter_map(Value::as_table_mut).enumerate() {
        problems.extend(expand_presets(route, &format!("balancer.route[{i}]")));
    }
    let pools = keys.get_mut("pool").and_then(Value::as_table_mut).into_iter().flatten();
    for (name, pool) in pools.filter_map(|(name, pool)| Some((name, pool.as_table_mut()?))) {
        problems.extend(expand_presets(pool, &format!("balancer.pool.{name}")));
    }
    // Each key alone, so that one error does not hide the next.
    for (key, value) in &keys {
        let problem = match from_table(Table::from_iter([(key.clone(), value.clone())])) {
            Err(error) => Some(error),
            Ok(alone) => {
                let is_changed = || !to_table(&alone).is_ok_and(|alone| alone.get(key) == merged.get(key));
                fixed_reason(key).filter(|_| is_changed()).map(str::to_owned)
            }
        };
        problems.extend(problem.map(|problem| format!("balancer.{key}: {problem}")));
    }
    refuse(problems)?;
    merged.extend(keys);
    let mut config = from_table(merged).map_err(|error| vec![error])?;
    file.pinned.add_to(&mut config);
    // On the parsed configuration, because a document has more than one way to spell a table.
    let used = local_resources(&to_table(&config).map_err(|error| vec![error])?);
    let foreign = |(key, resource): &(String, String)| {
        format!("balancer.{key}: a document may use {resource:?} only if the file's {key} does too")
    };
    refuse(used.difference(&allowed).map(foreign).collect())?;
    refuse(config.check()).map(|()| config)
}

/// The inverse of [`render`], with `rate_peers` and the keys that need a restart as in `running`.
pub(super) fn restore(text: &str, running: &Config) -> Result<Config, Vec<String>> {
    let mut config = from_table(section(text)?).map_err(|error| vec![error])?;
    keep_restart_keys(&mut config, running);
    config.rate_peers.clone_from(&running.rate_peers);
    running.pinned.add_to(&mut config);
    refuse(config.check()).map(|()| config)
}

/// Resets the keys that cannot change live to their values in `running`. Returns those that differed.
pub(super) fn keep_restart_keys(config: &mut Config, running: &Config) -> Vec<String> {
    fn keep<T: PartialEq + Clone>(value: &mut T, running: &T) -> bool {
        std::mem::replace(value, running.clone()) != *running
    }
    let differs = [
        keep(&mut config.workers, &running.workers),
        keep(&mut config.admin, &running.admin),
        keep(&mut config.main.in_flight_max, &running.main.in_flight_max),
        keep(&mut config.main.shed, &running.main.shed),
        keep(&mut config.config_key, &running.config_key),
        keep(&mut config.anycast, &running.anycast),
    ];
    let keys = NEEDS_RESTART.iter().zip(differs);
    keys.filter(|(_, differs)| *differs).map(|(key, _)| format!("balancer.{key}")).collect()
}

fn refuse(mut problems: Vec<String>) -> Result<(), Vec<String>> {
    problems.truncate(PROBLEMS_MAX);
    if problems.is_empty() { Ok(()) } else { Err(problems) }
}

fn to_table(config: &Config) -> Result<Table, String> {
    Table::try_from(config).map_err(|error| format!("cannot express the configuration in TOML: {error}"))
}

fn from_table(table: Table) -> Result<Config, String> {
    table.try_into().map_err(|error: toml::de::Error| error.to_string().trim().replace('\n', " "))
}

/// The keys of `[balancer]`. The section is required, so that an empty value does not remove every route.
fn section(text: &str) -> Result<Table, Vec<String>> {
    let mut root: Table = text.parse().map_err(|error: toml::de::Error| {
        let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
        vec![format!("line {}: {}", before.matches('\n').count() + 1, error.message().replace('\n', " "))]
    })?;
    let section = root.remove("balancer");
    refuse(root.keys().map(|key| format!("{key}: a document holds only the [balancer] section")).collect())?;
    match section {
        Some(Value::Table(section)) => Ok(section),
        _ => Err(vec!["the document has no [balancer] section; an empty one selects the file's keys".into()]),
    }
}

/// Replaces each preset's name with its keys. Unknown names are removed and returned as problems.
fn expand_presets(table: &mut Table, prefix: &str) -> Vec<String> {
    let expand = |(key, kind): &(&str, &str)| {
        let name = table.get(*key)?.as_str()?.to_owned();
        table.remove(*key);
        let Some(preset) = Set::default().entry(kind, &name) else {
            return Some(format!(
                "{prefix}.{key}: {name:?} is not a {kind} preset; define the policy inline"
            ));
        };
        table.insert((*key).to_owned(), Value::Table(preset.table()));
        None
    };
    POLICY_KEYS.iter().filter_map(expand).collect()
}

/// The Unix sockets, directories and files other than PEM that `table` names, each with its key.
fn local_resources(table: &Table) -> BTreeSet<(String, String)> {
    let mut found = BTreeSet::new();
    let mut pending: Vec<(&str, &Value)> = table.iter().map(|(key, value)| (key.as_str(), value)).collect();
    while let Some((key, value)) = pending.pop() {
        let is_path = ["_file", "_dir", "_page", "_hook"].iter().any(|end| key.ends_with(end));
        match value {
            Value::Table(inner) => pending.extend(inner.iter().map(|(key, value)| (key.as_str(), value))),
            Value::Array(items) => pending.extend(items.iter().map(|item| (key, item))),
            Value::String(text) if text.starts_with("unix:") => {
                found.insert(("backends".to_owned(), text.clone()));
            }
            Value::String(text) if is_path && !text.is_empty() && !PEM_KEYS.contains(&key) => {
                found.insert((key.to_owned(), text.clone()));
            }
            _ => {}
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "zone = 'a'\n[pool.app]\nbackends = ['unix:/run/app.sock']\nalgorithm = 'hash'\n\
                        [[route]]\npool = 'app'";

    fn file() -> Config {
        toml::from_str(FILE).unwrap()
    }

    #[test]
    fn document_replaces_only_its_keys_and_round_trips() {
        assert_eq!(overlay(&file(), EMPTY), Ok(file()));
        let document = "[balancer]\nretry = 'timeout-once'\n[[balancer.route]]\nhost = 'a.test'\n\
                        backends = [{ address = 'unix:/run/app.sock', weight = 3 }]";
        let config = overlay(&file(), document).unwrap();
        assert_eq!((config.zone.as_str(), config.route.len(), &*config.route[0].host), ("a", 1, "a.test"));
        assert_eq!(config.retry, config.retry_timeout);
        assert_eq!(overlay(&file(), &render(&config).unwrap()).as_ref(), Ok(&config));
        let restarted = Config { workers: 7, ..file() };
        assert_eq!(
            overlay_again(&restarted, &render(&config).unwrap()),
            Ok(Config { workers: 7, ..config.clone() })
        );
        assert_eq!(restore(&render(&config).unwrap(), &file()), Ok(config));
    }

    #[test]
    fn rendered_configuration_outlasts_a_change_of_rate_peers() {
        let [old, new] =
            ["a.test:1", "b.test:1"].map(|peer| Config { rate_peers: vec![peer.into()], ..file() });
        let text = render(&old).unwrap();
        assert_eq!(overlay(&new, &text).as_ref(), Ok(&new));
        assert_eq!(restore(&text, &new).as_ref(), Ok(&new));
    }

    #[test]
    fn pinned_entries_survive_a_document_and_a_rollback() {
        let mut file = file();
        file.pinned.pools = file.pool.clone();
        file.pinned.routes = file.route.clone();

        let document = "[balancer]\nzone = 'a'\nroute = []\npool = {}";
        assert_eq!(overlay(&file, document).as_ref(), Ok(&file));
        assert_eq!(overlay(&file, EMPTY).as_ref(), Ok(&file));
        assert_eq!(restore(document, &file).unwrap().route, file.route);
    }

    #[test]
    fn invalid_documents_are_refused_with_their_key() {
        for (document, expected) in [
            ("", "no [balancer] section"),
            ("[balancer]\nzone = ", "line 2"),
            ("[balancer]\n[links]", "links: a document holds only"),
            ("[balancer]\nzome = 'b'", "balancer.zome: unknown field"),
            ("[[balancer.route]]\nhots = 'a'", "balancer.route: unknown field `hots`"),
            ("[[balancer.route]]\npool = 'other'", "balancer.route[0].pool"),
            ("[balancer]\nworkers = 2", "balancer.workers: cannot change live"),
            ("[balancer]\nconfig_key = 'other'", "balancer.config_key: cannot change live"),
            ("[balancer.anycast]\nasn = 1", "balancer.anycast: cannot change live"),
            (
                "[[balancer.kernel_l4]]\nlisten = '10.0.0.1:22'\nmode = 'nat'\npool = 'app'",
                "kernel_l4: cannot be set",
            ),
            ("[balancer.kubernetes]\nurl = 'http://127.0.0.1:1'", "balancer.kubernetes: cannot be set"),
            ("[[balancer.route]]\nservice = 'kubernetes:shop:80'", "the port's name"),
            ("[balancer]\nrate_peers = ['a.test:1']", "balancer.rate_peers: cannot be set"),
            ("[balancer.access_log]\npath = 'log'", "balancer.access_log: cannot be set"),
            ("[balancer.acme]\ndns_hook = '/hook'", "balancer.dns_hook: a document may use"),
            ("[balancer.acme]\nshared_key_file = 'key'", "balancer.shared_key_file: a document may use"),
            ("[balancer]\nticket_key_file = 'key'", "balancer.ticket_key_file: cannot be set"),
            ("[[balancer.route]]\nbackends = ['unix:/run/other.sock']", "only if the file's backends"),
            (
                "[balancer.pool.app]\nservice = 'a'\nbreaker = 'mine'",
                "balancer.pool.app.breaker: \"mine\" is not",
            ),
            ("[balancer]\nretry = 'mine'", "not a retry preset"),
        ] {
            let problems = overlay(&file(), document).unwrap_err();
            assert!(problems.len() == 1 && problems[0].contains(expected), "{document}: {problems:?}");
        }
    }
}
