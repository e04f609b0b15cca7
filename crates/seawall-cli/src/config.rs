//! Loads and validates the configuration file. Each system has a section, every key is optional, and all
//! problems are reported together.
//!
//! `seawall.toml` in the repository root shows each key at its default with a comment, and a test compares it
//! with [`Config::default`]. `config explain` prints those comments, so they are the reference.

mod advice;
mod environment;
pub(crate) mod examples;
mod layout;
mod node;
pub(crate) mod paths;
pub(crate) mod policies;
mod preflight;
pub(crate) mod renamed;
mod source;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use seawall_policy::file;
use serde::{Deserialize, Deserializer, Serialize};
use toml::{Table, Value};
use tracing_subscriber::EnvFilter;

use self::environment::Environment;
use self::node::{ExposureSection, Tls};
use self::paths::RelativeTo;
use self::source::Source;
use crate::exit::Failure;
use crate::up::System;

/// The shipped `seawall.toml`, which documents every key.
// A symbolic link to the file in the repository's root: `cargo package` includes only files inside the crate.
pub(crate) const SHIPPED: &str = include_str!("config/shipped.toml");
/// Loaded if it exists and neither `--config` nor `SEAWALL_CONFIG` names a file.
const DEFAULT_FILE: &str = "seawall.toml";

#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Config {
    pub(crate) up: Up,
    pub(crate) log: Log,
    pub(crate) tracing: seawall_net::trace::Config,
    pub(crate) tls: Tls,
    pub(crate) exposure: ExposureSection,
    pub(crate) store: Store,
    pub(crate) backup: seawall_backup::Config,
    pub(crate) discovery: seawall_cluster::discovery::Section,
    pub(crate) registry: seawall_registry::Config,
    pub(crate) agent: seawall_registry::agent::Config,
    pub(crate) balancer: seawall_balancer::Config,
    pub(crate) links: seawall_links::Config,
    pub(crate) chat: seawall_chat::Config,
    pub(crate) graph: seawall_graph::Config,
    pub(crate) feed: seawall_feed::Config,
    pub(crate) operator: seawall_operator::Config,
    /// The raw `[policy.KIND.NAME]` sections.
    #[serde(skip_serializing_if = "Table::is_empty")]
    pub(crate) policy: Table,
    /// The raw `[degradation.NAME]` sections.
    #[serde(skip_serializing_if = "Table::is_empty")]
    pub(crate) degradation: Table,
    /// The same under the older spelling `[ladder.NAME]`.
    #[serde(skip_serializing_if = "Table::is_empty")]
    pub(crate) ladder: Table,
    /// The parsed contents of those sections, plus all presets.
    #[serde(skip)]
    pub(crate) policies: file::Set,
    /// Warnings about the policies.
    #[serde(skip)]
    pub(crate) warnings: Vec<String>,
    #[serde(skip)]
    pub(crate) origin: Origin,
}

/// Where a configuration came from. It is no setting, so it does not make two configurations differ.
#[derive(Debug, Clone, Default)]
pub(crate) struct Origin {
    file: Option<PathBuf>,
    /// Whether the file, the environment or an override sets `discovery.registry`.
    pub(crate) sets_registry: bool,
    /// The same for any key in `[operator]`. A configuration without one may be older than the operator, and must not
    /// fail because of it.
    pub(crate) sets_operator: bool,
}

impl PartialEq for Origin {
    fn eq(&self, _: &Origin) -> bool {
        true
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Up {
    /// The host name or IP address at which other machines reach this one.
    pub(crate) advertise: String,
    /// Where the relative paths in the configuration file start.
    pub(crate) paths_relative_to: RelativeTo,
    /// Worker threads in each system's runtime. A RESP port gets the same number again.
    pub(crate) workers: usize,
    /// Time allowed for in-flight work to finish after SIGTERM.
    #[serde(with = "seawall_policy::duration")]
    pub(crate) drain: Duration,
    /// Time allowed for a successor to become ready after SIGUSR2.
    #[serde(with = "seawall_policy::duration")]
    pub(crate) upgrade_timeout: Duration,
    /// Time allowed for open connections to finish once a successor serves. Nothing waits for the old process,
    /// so this can be long enough for downloads and WebSockets.
    #[serde(with = "seawall_policy::duration")]
    pub(crate) upgrade_drain: Duration,
}

impl Default for Up {
    fn default() -> Up {
        Up {
            advertise: String::new(),
            paths_relative_to: RelativeTo::WorkingDirectory,
            workers: 1,
            drain: Duration::from_secs(10),
            upgrade_timeout: Duration::from_secs(30),
            upgrade_drain: Duration::from_secs(3600),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Log {
    /// `text` or `json`, on standard error.
    pub(crate) format: LogFormat,
    /// `error`, `warn`, `info`, `debug`, `trace`, or a filter such as `info,seawall_links=debug`.
    pub(crate) level: String,
}

impl Default for Log {
    fn default() -> Log {
        Log { format: LogFormat::Text, level: "info".into() }
    }
}

/// Log output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum LogFormat {
    /// Human-readable.
    Text,
    /// For log collectors.
    Json,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Store {
    /// One or more PostgreSQL URLs. If empty, data is stored in files in the data directory.
    #[serde(deserialize_with = "one_or_more")]
    pub(crate) url: Vec<String>,
    /// File containing the password, shared by all of the databases.
    pub(crate) password_file: PathBuf,
    /// The most connections that this process opens to each database.
    pub(crate) connections_max: usize,
}

impl Default for Store {
    fn default() -> Store {
        let connections_max = seawall_store::limits::CONNECTIONS_DEFAULT;
        Store { url: Vec::new(), password_file: PathBuf::new(), connections_max }
    }
}

impl Store {
    fn check_connections_max(&self) -> Option<String> {
        let min = seawall_store::limits::CONNECTIONS_MIN;
        let problem = format!("store.connections_max: use {min} or more; 10 or more to run all systems");
        (self.connections_max < min).then_some(problem)
    }

    /// Parses the configured URLs.
    fn databases(&self, password: Option<&str>) -> Result<Vec<seawall_store::Server>, String> {
        let parse = |url: &String| {
            seawall_store::Server::parse(url, password).map_err(|error| format!("store.url: {error}"))
        };
        self.url.iter().map(parse).collect()
    }
}

/// Deserializes a list of strings or a single string. An empty string gives an empty list.
fn one_or_more<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "expected a string or a list of strings")]
    enum OneOrMore {
        One(String),
        More(Vec<String>),
    }
    Ok(match OneOrMore::deserialize(deserializer)? {
        OneOrMore::One(text) if text.is_empty() => Vec::new(),
        OneOrMore::One(text) => vec![text],
        OneOrMore::More(texts) => texts,
    })
}

impl Config {
    /// Builds the configuration from the defaults, then the file, then the environment, then each `--set`.
    ///
    /// # Errors
    /// All problems in the file and the overrides, each with its key.
    pub(crate) fn load(file: Option<&Path>, set: &[String]) -> Result<Config, Failure> {
        Config::load_for(file, set, &System::ALL)
    }

    /// Like [`Config::load`], but accepts invalid values in the sections of systems other than `systems`.
    pub(crate) fn load_for(
        file: Option<&Path>,
        set: &[String],
        systems: &[System],
    ) -> Result<Config, Failure> {
        Config::load_checked(file, &Environment::of_process(), set, |config| config.check(systems))
    }

    /// Like [`Config::load_for`], but also reports the addresses and files that would keep `systems` from starting.
    pub(crate) fn load_to_start(
        file: Option<&Path>,
        set: &[String],
        systems: &[System],
    ) -> Result<Config, Failure> {
        Config::load_checked(file, &Environment::of_process(), set, |config| config.check_start(systems))
    }

    /// Like [`Config::load_to_start`], for a file that another machine will run: this one's environment is ignored.
    pub(crate) fn load_for_other_host(file: &Path) -> Result<Config, Failure> {
        Config::load_checked(Some(file), &Environment::default(), &[], |config| {
            config.check_start(&System::ALL)
        })
    }

    /// The configuration file and the files that it names, for a backup. The keys to the backups are left out.
    pub(crate) fn files(&self) -> Vec<PathBuf> {
        let mut table = Table::try_from(self).unwrap_or_default();
        table.remove("backup");
        let files: BTreeSet<PathBuf> = self.origin.file.iter().cloned().chain(paths::files(table)).collect();
        files.into_iter().collect()
    }

    fn check_start(&self, systems: &[System]) -> Vec<String> {
        [self.check(systems), preflight::check(self, systems)].concat()
    }

    fn load_checked(
        file: Option<&Path>,
        environment: &Environment,
        set: &[String],
        check: impl Fn(&Config) -> Vec<String>,
    ) -> Result<Config, Failure> {
        let source = read(file.or(environment.config_file()))?;
        let mut problems = match Config::build(source.as_ref(), environment, set) {
            Ok(config) => {
                let problems = check(&config);
                if problems.is_empty() {
                    return Ok(config);
                }
                problems
            }
            Err(Failure::Config(problems)) => problems,
            Err(other) => return Err(other),
        };
        let mut overridden: Vec<String> =
            set.iter().filter_map(|s| Some(renamed::current_key(s.split_once('=')?.0.trim()))).collect();
        environment.locate(&mut problems, &overridden);
        if let Some(source) = source {
            overridden.extend(environment.keys());
            source.locate(&mut problems, &overridden);
        }
        Err(Failure::Config(problems.iter().map(|problem| seawall_net::auth::redact(problem)).collect()))
    }

    /// Deserializes the file and the overrides, without validating the values.
    fn build(source: Option<&Source>, environment: &Environment, set: &[String]) -> Result<Config, Failure> {
        let mut problems = Vec::new();
        let (mut table, loaded) = match source {
            Some(Source { name, text, .. }) => {
                let table = parse(text, name)?;
                let loaded = file::parse_within(text, name);
                let result = loaded.map_err(|errors| problems.extend(policies::format_problems(&errors)));
                (table, result.unwrap_or_default())
            }
            None => (Table::new(), file::Loaded::default()),
        };
        let [policy, degradation, ladder] =
            policies::SECTIONS.map(|section| take_section(&mut table, section));
        problems.extend(renamed::upgrade(&mut table));
        problems.extend(policies::duplicate_levels(&table));
        // Also resolve before the overrides, so that `--set` can change one key of a policy that the file
        // refers to by name.
        problems.extend(policies::resolve(&mut table, &loaded.set, &policy));
        if let Some(source) = source {
            problems.extend(paths::resolve(&mut table, &source.path).err());
        }
        problems.extend(environment.apply(&mut table));
        // So that `--set` can change one key of a policy that the environment names.
        problems.extend(policies::resolve(&mut table, &loaded.set, &policy));
        for setting in set {
            if let Err(error) = apply_override(&mut table, setting) {
                problems.push(error);
            }
        }
        problems.extend(policies::resolve(&mut table, &loaded.set, &policy));
        let config = from_table(table.clone());
        if config.is_err() {
            problems.extend(key_errors(&table));
        }
        if !problems.is_empty() {
            return Err(Failure::Config(problems));
        }
        let mut config = config.map_err(|error| Failure::Config(vec![error]))?;
        config.warnings = policies::format_problems(&loaded.warnings);
        (config.policy, config.ladder, config.policies) = (policy, ladder, loaded.set);
        config.degradation = degradation;
        let sets_registry = table.get("discovery").is_some_and(|section| section.get("registry").is_some());
        let file = source.map(|source| source.path.clone());
        config.origin = Origin { file, sets_registry, sets_operator: table.contains_key("operator") };
        Ok(config)
    }

    /// Returns the invalid values of the shared sections and those of `systems`, each with its key and a fix.
    fn check(&self, systems: &[System]) -> Vec<String> {
        let mut problems = Vec::new();
        if self.up.workers == 0 || self.up.workers > 256 {
            problems.push("up.workers: must be between 1 and 256".into());
        }
        if self.up.upgrade_timeout.is_zero() {
            problems.push("up.upgrade_timeout: use a positive duration, such as \"30s\"".into());
        }
        if let Err(e) = EnvFilter::try_new(&self.log.level) {
            problems.push(format!("log.level: {e}; use error, warn, info, debug or trace"));
        }
        problems.extend(self.store.databases(None).err());
        problems.extend(self.tracing.check());
        problems.extend(self.tls.check());
        problems.extend(self.exposure.check());
        problems.extend(self.store.check_connections_max());
        problems.extend(self.backup.check());
        problems.extend(self.discovery.check());
        problems.extend(systems.iter().flat_map(|system| match system {
            System::Registry => self.registry.check(),
            System::Agent => self.check_agent(systems.contains(&System::Registry)),
            System::Balancer => self.balancer.check(),
            System::Links => self.links.check(),
            System::Chat => self.chat.check(),
            System::Graph => self.graph.check(),
            System::Feed => self.feed.check(),
            System::Operator => self.operator.check(),
        }));
        problems
    }

    fn check_agent(&self, is_beside_registry: bool) -> Vec<String> {
        let (mut problems, port) = (self.agent.check(), self.agent.listen.port());
        if !is_beside_registry {
            // Its limits apply to the agent too.
            problems.extend(self.registry.check());
        } else if port != 0 && port == self.registry.listen.port() {
            problems.push(format!(
                "agent.listen: the registry has port {port} too; run only the registry here, because a server is \
                 also the agent of its machine, or use another port"
            ));
        }
        problems
    }
}

/// Returns the configured databases, reading the password file. Empty if data is stored in the data
/// directory.
///
/// # Errors
/// A URL is invalid, or the password file is unreadable.
pub(crate) fn databases(store: &Store) -> Result<Vec<seawall_store::Server>, String> {
    let password = tokens(&store.password_file).map_err(|error| format!("store.password_file: {error}"))?;
    let servers = store.databases(password.first().map(String::as_str))?;
    Ok(servers.into_iter().map(|server| server.with_password_file(&store.password_file)).collect())
}

/// Reads one token per line. An empty path gives no tokens.
pub(crate) fn tokens(file: &Path) -> Result<Vec<String>, String> {
    if file.as_os_str().is_empty() {
        return Ok(Vec::new());
    }
    let text =
        crate::input::read_to_string(file).map_err(|e| format!("cannot read {}: {e}", file.display()))?;
    let tokens: Vec<String> =
        text.lines().map(str::trim).filter(|l| !l.is_empty()).map(str::to_owned).collect();
    if tokens.is_empty() { Err(format!("{} contains no token", file.display())) } else { Ok(tokens) }
}

fn read(file: Option<&Path>) -> Result<Option<Source>, Failure> {
    let path = match file {
        Some(path) => path,
        None if Path::new(DEFAULT_FILE).exists() => Path::new(DEFAULT_FILE),
        None => return Ok(None),
    };
    match crate::input::read_to_string(path) {
        Ok(text) => Ok(Some(Source { path: path.to_owned(), name: path.display().to_string(), text })),
        Err(e) => Err(Failure::Config(vec![format!("cannot read {}: {e}", path.display())])),
    }
}

/// The name of the configuration file, if it defines routes for the balancer.
pub(crate) fn file_with_routes(file: Option<&Path>) -> Option<String> {
    let Source { name, text, .. } = read(file.or(Environment::of_process().config_file())).ok()??;
    parse(&text, &name).ok()?.get("balancer")?.get("route").map(|_| name)
}

/// Parses TOML. A syntax error is reported as a single problem with its line number.
fn parse(text: &str, name: &str) -> Result<Table, Failure> {
    text.parse().map_err(|e: toml::de::Error| {
        let before = e.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
        let line = before.matches('\n').count() + 1;
        Failure::Config(vec![format!("{name}:{line}: {}", one_line(e.message()))])
    })
}

/// Removes and returns a section. A value that is not a table has already been reported.
fn take_section(table: &mut Table, section: &str) -> Table {
    match table.remove(section) {
        Some(Value::Table(section)) => section,
        _ => Table::new(),
    }
}

/// Applies one `key=value` override. The value is parsed as TOML, falling back to a plain string.
fn apply_override(table: &mut Table, setting: &str) -> Result<(), String> {
    let Some((key, text)) = setting.split_once('=') else {
        return Err(format!("--set {setting}: expected key=value, for example --set links.shards=4"));
    };
    let value = parse_value(text).unwrap_or_else(|| Value::String(text.to_owned()));
    let key = renamed::current_key(key.trim());
    let path: Vec<&str> = key.split('.').collect();
    if policies::SECTIONS.contains(&path[0]) && path.len() > 1 {
        return Err(format!(
            "--set {setting}: policies cannot be defined with --set; define them in the configuration file"
        ));
    }
    insert(table, &path, value).map_err(|error| format!("--set {setting}: {error}"))
}

fn parse_value(text: &str) -> Option<Value> {
    format!("v = {text}").parse::<Table>().ok()?.remove("v")
}

/// Sets the key at `path`, creating its sections.
pub(crate) fn insert(table: &mut Table, path: &[&str], value: Value) -> Result<(), String> {
    let Some((last, sections)) = path.split_last().filter(|(last, _)| !last.is_empty()) else {
        return Err("the key is missing".into());
    };
    let mut current = table;
    for part in sections {
        current = match current.entry(*part).or_insert_with(|| Value::Table(Table::new())) {
            Value::Table(section) => section,
            _ => return Err(format!("{part} is a value, not a section")),
        };
    }
    current.insert((*last).to_owned(), value);
    Ok(())
}

/// Reports unknown keys and type errors. Each key is checked separately against the defaults, so that one
/// error does not hide the next.
fn key_errors(table: &Table) -> Vec<String> {
    let mut errors: Vec<String> = leaves(table)
        .into_iter()
        .flat_map(|(path, value)| {
            let name = path.join(".").replace("degradation.rung", "degradation.level");
            match value {
                // Check each element of an array of tables separately.
                Value::Array(sections) if sections.iter().any(Value::is_table) => sections
                    .into_iter()
                    .enumerate()
                    .flat_map(|(i, section)| element_errors(&format!("{name}[{i}]"), &path, section))
                    .collect(),
                value => Vec::from_iter(isolated_error(&path, &value).map(|error| (name, path, error))),
            }
        })
        .map(|(name, path, error)| {
            // serde does not list the fields of a section that has a flattened part.
            if error == format!("unknown field `{}`", path.get(1).unwrap_or(&name)) {
                let default = Table::try_from(Config::default()).unwrap_or_default();
                let keys = default.get(&path[0]).and_then(Value::as_table).into_iter().flat_map(Table::keys);
                let keys: Vec<String> = keys.map(|key| format!("`{key}`")).collect();
                return format!("{name}: {error}, expected one of {}", keys.join(", "));
            }
            advice::problem(&name, &path, &error)
        })
        .collect();
    // Each key of a section in the wrong brackets gives the same error.
    errors.dedup();
    errors
}

/// The error of a configuration that sets only `path`.
fn isolated_error(path: &[String], value: &Value) -> Option<String> {
    deserialize_error(path, value.clone()).map(|error| advice::for_value(path, value, error))
}

/// The same in serde's words.
fn deserialize_error(path: &[String], value: Value) -> Option<String> {
    let isolated =
        path.iter().rev().fold(value, |inner, key| Value::Table(Table::from_iter([(key.clone(), inner)])));
    from_table(isolated.as_table()?.clone()).err()
}

/// The errors of one element of the array at `path`, as (name, path, error), by key where one is at fault.
fn element_errors(name: &str, path: &[String], element: Value) -> Vec<(String, Vec<String>, String)> {
    let error_of = |element| isolated_error(path, &Value::Array(vec![element]));
    let Some(whole) = error_of(element.clone()) else { return Vec::new() };
    let mut errors = Vec::new();
    for (key, value) in element.as_table().into_iter().flatten() {
        let alone = Value::Table(Table::from_iter([(key.clone(), value.clone())]));
        // A key alone lacks the element's required ones.
        if let Some(error) = error_of(alone).filter(|error| !error.starts_with("missing field")) {
            let is_unknown = error.starts_with(&format!("unknown field `{key}`"));
            errors.push((
                if is_unknown { name.to_owned() } else { format!("{name}.{key}") },
                path.to_vec(),
                error,
            ));
        }
    }
    if errors.is_empty() { vec![(name.to_owned(), path.to_vec(), whole)] } else { errors }
}

/// Merges `table` over the defaults and deserializes the result.
///
/// Merging first ensures that setting one key of a section never changes another.
fn from_table(table: Table) -> Result<Config, String> {
    let mut merged = Table::try_from(Config::default()).map_err(|e| one_line(&e.to_string()))?;
    merge(&mut merged, table);
    Value::Table(merged).try_into().map_err(|e: toml::de::Error| one_line(e.message()))
}

fn merge(base: &mut Table, overrides: Table) {
    for (key, value) in overrides {
        match (base.get_mut(&key), value) {
            (Some(Value::Table(base)), Value::Table(overrides)) if !is_tagged_enum(base) => {
                merge(base, overrides)
            }
            (_, value) => {
                base.insert(key, value);
            }
        }
    }
}

/// Whether the table is a tagged enum, recognised by a default that contains only `kind`. Each variant has
/// its own keys, so the table is replaced instead of merged.
fn is_tagged_enum(default: &Table) -> bool {
    default.len() == 1 && default.contains_key("kind")
}

/// Flattens the table into key paths and values. A tagged enum counts as one value.
fn leaves(table: &Table) -> Vec<(Vec<String>, Value)> {
    // `from_table` reports defaults that cannot be serialized.
    let mut default = Table::try_from(Config::default()).unwrap_or_default();
    // A pool's policies have the same shape as the balancer's.
    let pools = table.get("balancer").and_then(|balancer| balancer.get("pool")?.as_table());
    if let (Some(pools), Some(Value::Table(balancer))) = (pools, default.get_mut("balancer")) {
        let pools = pools.keys().map(|name| (name.clone(), Value::Table(balancer.clone()))).collect();
        balancer.insert("pool".to_owned(), Value::Table(pools));
    }
    let mut leaves = Vec::new();
    collect(table, Some(&default), &mut Vec::new(), &mut leaves);
    leaves
}

fn collect(
    table: &Table,
    default: Option<&Table>,
    path: &mut Vec<String>,
    leaves: &mut Vec<(Vec<String>, Value)>,
) {
    for (key, value) in table {
        path.push(key.clone());
        let default = default.and_then(|d| d.get(key)).and_then(Value::as_table);
        match value {
            Value::Table(inner) if !inner.is_empty() && !default.is_some_and(is_tagged_enum) => {
                collect(inner, default, path, leaves);
            }
            leaf => leaves.push((path.clone(), leaf.clone())),
        }
        path.pop();
    }
}

fn one_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Returns the comment for `key` in the shipped file: the one on the same line, or else the one above.
pub(crate) fn comment(key: &str) -> Option<String> {
    let (section, name) = key.rsplit_once('.').unwrap_or((key, ""));
    let mut current = "";
    let mut preceding = Vec::new();
    for line in SHIPPED.lines() {
        let line = line.trim();
        if let Some(text) = line.strip_prefix('#') {
            preceding.push(text.trim());
            continue;
        }
        if let Some(header) = line.strip_prefix('[') {
            current = header.trim_start_matches('[').split(']').next().unwrap_or_default();
            if current == key {
                return Some(preceding.join(" "));
            }
        }
        let is_key = line.split('=').next().map(str::trim) == Some(name) && !name.is_empty();
        if current == section && is_key {
            let inline = line.split_once(" # ").map(|(_, c)| c.trim());
            return Some(inline.map_or_else(|| preceding.join(" "), str::to_owned));
        }
        preceding.clear();
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shipped_file_lists_every_key_at_its_default() {
        let mut shipped: Table = SHIPPED.parse().unwrap();
        // Expand policy names into their keys.
        assert!(policies::resolve(&mut shipped, &file::Set::default(), &Table::new()).is_empty());
        let default: Table = toml::to_string(&Config::default()).unwrap().parse().unwrap();
        assert_eq!(shipped, default);
    }

    #[test]
    fn every_shipped_key_has_a_comment() {
        for (path, value) in leaves(&SHIPPED.parse().unwrap()) {
            if !value.is_array() || !value.as_array().unwrap().iter().any(Value::is_table) {
                let key = path.join(".");
                assert!(comment(&key).is_some_and(|c| !c.is_empty()), "{key} has no comment");
            }
        }
    }

    #[test]
    fn all_problems_are_reported_together() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("bad.toml");
        std::fs::write(&file, "[links]\ncolour = 1\nin_flight_max = \"many\"\n[nonsense]\nx = 1\n").unwrap();
        let set = ["links.listen=nowhere".to_owned(), "oops".to_owned()];
        let Err(Failure::Config(problems)) = Config::load(Some(&file), &set) else { panic!("accepted") };
        assert_eq!(problems.len(), 5, "{problems:#?}");
        for part in ["links.colour", "links.in_flight_max", "nonsense", "links.listen", "oops"] {
            assert!(problems.iter().any(|w| w.contains(part)), "{part} is missing from {problems:#?}");
        }
    }

    #[test]
    fn route_probe_and_log_level_errors_are_each_reported() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("bad.toml");
        let route = "[[balancer.route]]\nhost = '*'\n";
        std::fs::write(&file, format!("{route}hots = 1\n{route}service = 'a'\n{route}servce = 'a'\n"))
            .unwrap();
        let Err(Failure::Config(problems)) = Config::load(Some(&file), &[]) else { panic!("accepted") };
        let keys: Vec<&str> = problems.iter().map(|w| w.split_once(": ").unwrap().0).collect();
        assert_eq!(keys, ["balancer.route[0]", "balancer.route[2]"], "{problems:#?}");
        let probe = ["balancer.probe={kind=\"tcp\",fal=3,interval=1}".to_owned()];
        let Err(Failure::Config(problems)) = Config::load(Some(Path::new("/dev/null")), &probe) else {
            panic!("accepted")
        };
        let keys: Vec<&str> = problems.iter().map(|w| w.split_once(": ").unwrap().0).collect();
        assert_eq!(keys, ["balancer.probe.fal", "balancer.probe.interval"], "{problems:#?}");
        let level = ["log.level=info,seawall=loud".to_owned()];
        let Err(Failure::Config(problems)) = Config::load(Some(Path::new("/dev/null")), &level) else {
            panic!("accepted")
        };
        assert!(problems[0].starts_with("log.level: "), "{problems:#?}");
    }

    #[test]
    fn setting_one_key_leaves_others_unchanged() {
        let set = ["balancer.retry.attempts=1".to_owned(), "balancer.breaker.window=20s".to_owned()];
        let mut expected = Config::default();
        expected.balancer.retry.attempts = 1;
        expected.balancer.breaker.window = Duration::from_secs(20);
        assert_eq!(Config::load(Some(Path::new("/dev/null")), &set).unwrap(), expected);
        let jitter = ["balancer.retry.jitter={kind=\"symmetric\",ratio=0.2}".to_owned()];
        assert!(Config::load(Some(Path::new("/dev/null")), &jitter).is_ok());
    }

    proptest::proptest! {
        #[test]
        fn arbitrary_overrides_never_panic(set in proptest::collection::vec("[a-z.]{0,12}=?[ -~]{0,20}", 0..4), known in "links\\.listen|balancer\\.route|discovery\\.static|up", value in "[ -~]{0,30}") {
            let mut set = set;
            set.push(format!("{known}={value}"));
            drop(Config::load(Some(Path::new("/dev/null")), &set));
        }
    }

    #[test]
    fn set_flag_overrides_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("seawall.toml");
        std::fs::write(&file, "[up]\nworkers = 2\n").unwrap();
        let set = ["up.workers=3".to_owned(), "links.listen=127.0.0.1:1".to_owned()];
        let config = Config::load(Some(&file), &set).unwrap();
        assert_eq!((config.up.workers, config.links.listener.listen.port()), (3, 1));
    }
}
