//! `settings.toml`: the keys that all hosts share.

use std::path::{Path, PathBuf};

use seawall_deploy::directory::{self, Manifest};
use seawall_net::auth::redact;
use toml::{Table, Value};

use super::role::Files;
use super::source;
use crate::config::{self, Config};
use crate::exit::Failure;

pub(in crate::cmd::cluster) const FILE: &str = "settings.toml";
pub(in crate::cmd::cluster) const TEMPLATE: &str = include_str!("settings.toml");

/// They differ between hosts, or other `seawall cluster` commands read and change them in each host's file.
const HOST_KEYS: [&str; 20] = [
    "up.advertise",
    "up.installation",
    "up.paths_relative_to",
    "tls.cert_file",
    "tls.ca_file",
    "exposure.token_file",
    "store.url",
    "store.password_file",
    "discovery.registry",
    "discovery.token_file",
    "registry.listen",
    "registry.advertise",
    "registry.node_name",
    "registry.cluster.listen",
    "registry.cluster.name",
    "registry.cluster.address",
    "registry.cluster.join",
    "registry.cluster.key_file",
    "backup.host",
    "backup.postgres.data_dir",
];
const NEVER_SENT: [&str; 2] = ["ca.key", directory::ADMIN_TOKEN];

pub(super) struct Settings {
    dir: PathBuf,
    pub(super) table: Table,
}

impl Settings {
    pub(super) fn read(dir: &Path) -> Result<Settings, Failure> {
        let file = dir.join(FILE);
        let text = if file.exists() { directory::read(&file)? } else { String::new() };
        let table = config::parse(&text, &file.display().to_string())?;
        let misplaced = HOST_KEYS.iter().filter(|key| get(&table, key).is_some());
        let problems: Vec<String> = misplaced
            .map(|key| format!("{}: {key}: set it in each HOST/seawall.toml", file.display()))
            .collect();
        if problems.is_empty() {
            Ok(Settings { dir: dir.to_owned(), table })
        } else {
            Err(Failure::Config(problems))
        }
    }

    /// The part that applies to `seawall backup` on a database host.
    pub(super) fn for_backups(&self) -> Settings {
        let mut table = self.table.clone();
        table.retain(|key, _| key == "backup");
        Settings { dir: self.dir.clone(), table }
    }

    /// Merges the settings into `table`, and adds the files that they name unless the host has its own.
    pub(super) fn apply(&self, table: &mut Table, files: &mut Files) -> Result<(), Failure> {
        for path in config::paths::files(self.table.clone()).iter().filter(|path| path.is_relative()) {
            let name = path.to_string_lossy().into_owned();
            if !source::is_plain(&name) || NEVER_SENT.contains(&name.as_str()) {
                return Err(Failure::Config(vec![format!(
                    "{FILE}: {name:?} cannot be sent to the hosts; name another file beside {FILE}, or an absolute path on the hosts"
                )]));
            }
            if let std::collections::btree_map::Entry::Vacant(entry) = files.entry(name) {
                entry.insert(source::read_file(&self.dir.join(path))?);
            }
        }
        merge(table, self.table.clone());
        Ok(())
    }
}

/// Adds the settings, if `config` was loaded from a host's file in a cluster's directory, with the overrides `set`. A
/// mistake in them is only a warning, so that an unfinished edit does not keep `seawall status` from working.
pub(crate) fn with_settings(config: Config, set: &[String]) -> Config {
    let Some(file) = config.origin.file.as_deref() else { return config };
    match load_merged(file, set) {
        Ok(merged) => merged.unwrap_or(config),
        Err(failure) => {
            eprintln!("warning: {FILE} is ignored: {}", redact(&failure.to_string()));
            config
        }
    }
}

fn load_merged(file: &Path, set: &[String]) -> Result<Option<Config>, Failure> {
    let Ok(canonical) = file.canonicalize() else { return Ok(None) };
    let Some(host_dir) = canonical.parent() else { return Ok(None) };
    let Some(dir) = host_dir.parent() else { return Ok(None) };
    if !Manifest::read(dir).is_ok_and(|manifest| manifest.hosts.iter().any(|host| host_dir.ends_with(host))) {
        return Ok(None);
    }

    let mut settings = Settings::read(dir)?.table;
    config::paths::map_files(&mut settings, |path| {
        let base = if host_dir.join(path).exists() { host_dir } else { dir };
        base.join(path).display().to_string()
    });
    Config::load_edited(Some(file), set, |table| merge(table, settings)).map(Some)
}

/// A list replaces the generated one, except that routes are added: the cluster's own names must stay reachable.
fn merge(base: &mut Table, settings: Table) {
    for (key, value) in settings {
        match (base.get_mut(&key), value) {
            (Some(Value::Table(base)), Value::Table(section)) => merge(base, section),
            (Some(Value::Array(routes)), Value::Array(more)) if key == "route" => routes.extend(more),
            (_, value) => drop(base.insert(key, value)),
        }
    }
}

/// The value of a dotted key.
pub(super) fn get<'a>(table: &'a Table, key: &str) -> Option<&'a Value> {
    let (section, rest) = key.split_once('.')?;
    rest.split('.').try_fold(table.get(section)?, |value, name| value.get(name))
}
