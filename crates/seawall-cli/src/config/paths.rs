//! `up.paths_relative_to = "file"`: makes the file's relative paths start at its own directory, so that a directory
//! with a configuration and its certificates works wherever it is copied.

use std::path::{Path, PathBuf};

use seawall_input::edit::map_url_files;
use seawall_net::systems::{self, Descriptor};
use serde::{Deserialize, Serialize};
use toml::{Table, Value};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum RelativeTo {
    WorkingDirectory,
    File,
}

/// Makes the paths in `table`, the contents of `file`, absolute if it asks for that.
pub(super) fn resolve(table: &mut Table, file: &Path) -> Result<(), String> {
    let setting = table.get("up").and_then(|up| up.get("paths_relative_to")).cloned();
    if setting.and_then(|value| value.try_into().ok()) != Some(RelativeTo::File) {
        return Ok(());
    }
    // Symbolic links stay unresolved: Kubernetes updates a mounted secret by replacing one.
    let file = std::path::absolute(file).map_err(|error| format!("up.paths_relative_to: {error}"))?;
    let dir = file.parent().and_then(Path::to_str);
    let dir = dir.ok_or("up.paths_relative_to: move the file to a directory whose name is UTF-8")?;
    for (key, value) in table {
        visit(value, &[key], &mut |text, key| {
            if let Some(resolved) = resolved(text, key, Path::new(dir)) {
                *text = resolved;
            }
        });
    }
    Ok(())
}

/// The files that a configuration reads.
pub(crate) fn files(mut table: Table) -> Vec<PathBuf> {
    let mut files = Vec::new();
    map_files(&mut table, |path| {
        files.push(PathBuf::from(path));
        String::new()
    });
    files
}

/// Replaces the path of each file that a configuration reads.
pub(crate) fn map_files(table: &mut Table, mut map: impl FnMut(&str) -> String) {
    for (key, value) in table {
        visit(value, &[key], &mut |text, key| {
            if holds_database_url(key) {
                *text = map_url_files(text, |_, path| Ok::<_, ()>(map(path))).unwrap_or_default();
            } else if !text.is_empty() && names_input_file(key) {
                *text = map(text.as_str());
            }
        });
    }
}

pub(super) fn names_input_file(key: &[&str]) -> bool {
    match key {
        // Header and parameter names are the user's, and may look like the keys below.
        ["balancer", "route", ..] => false,
        _ if super::app::is_environment(key) => false,
        _ if is_listed(key, |system| system.file_keys) => true,
        [.., "error_page" | "blocklist_files"] => true,
        _ => key.last().is_some_and(|name| name.ends_with("_file")),
    }
}

fn holds_database_url(key: &[&str]) -> bool {
    matches!(key, ["store", "url"]) || is_listed(key, |system| system.url_keys)
}

/// Whether `key` is in that list of its system's descriptor.
fn is_listed(key: &[&str], list: fn(&Descriptor) -> &'static [&'static str]) -> bool {
    let [section, rest @ ..] = key else { return false };
    let listed = systems::of_section(section).map(list).unwrap_or_default();
    listed.iter().any(|name| name.split('.').eq(rest.iter().copied()))
}

/// Calls `on_text` with every string and its key.
fn visit(value: &mut Value, key: &[&str], on_text: &mut dyn FnMut(&mut String, &[&str])) {
    match value {
        Value::Table(table) => {
            table.iter_mut().for_each(|(name, value)| visit(value, &[key, &[name]].concat(), on_text));
        }
        Value::Array(items) => items.iter_mut().for_each(|item| visit(item, key, on_text)),
        Value::String(text) => on_text(text, key),
        _ => {}
    }
}

/// The new value of `key`, if it holds a path.
fn resolved(text: &str, key: &[&str], dir: &Path) -> Option<String> {
    let join = |path: &str| dir.join(path).display().to_string();
    match key {
        _ if text.is_empty() => None,
        _ if holds_database_url(key) => map_url_files(text, |_, path| Ok::<_, ()>(join(path))).ok(),
        ["balancer", .., "backends"] | ["balancer", .., "backends", "address"] => {
            text.strip_prefix("unix:").map(|path| format!("unix:{}", join(path)))
        }
        ["balancer", "access_log", "path"] => (text != "-").then(|| join(text)),
        ["app", _, "dir"] | ["operator", "scaling", "group", _, "dir"] => Some(join(text)),
        _ if is_listed(key, |system| system.directory_keys) => Some(join(text)),
        ["backup", "url"] | [_, "files", "url"] => (!text.contains("://")).then(|| join(text)),
        _ => names_input_file(key).then(|| join(text)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_relative_paths_change_and_only_on_request() {
        for (line, expected) in [
            ("tls.cert_file = 'a.pem'", "tls.cert_file = '/etc/a b/a.pem'"),
            ("graph.schema = '../s.toml'", "graph.schema = '/etc/a b/../s.toml'"),
            (
                "balancer.certificate = [{ key_file = 'k' }]",
                "balancer.certificate = [{ key_file = '/etc/a b/k' }]",
            ),
            ("balancer.pool.p.error_page = 'e'", "balancer.pool.p.error_page = '/etc/a b/e'"),
            (
                "balancer.route = [{ backends = ['unix:s', 'a:1'], query.a_file = 'x', path = 'y' }]",
                "balancer.route = [{ backends = ['unix:/etc/a b/s', 'a:1'], query.a_file = 'x', path = 'y' }]",
            ),
            (
                "store.url = ['postgres://h/d?sslmode=require&sslkey=k%26&sslrootcert=system']",
                "store.url = ['postgres://h/d?sslmode=require&sslkey=/etc/a%20b/k%26&sslrootcert=system']",
            ),
            ("tls.cert_file = '/a.pem'", "tls.cert_file = '/a.pem'"),
            ("tls.cert_file = ''", "tls.cert_file = ''"),
            ("balancer.access_log.path = '-'", "balancer.access_log.path = '-'"),
        ] {
            for (setting, expected) in [("file", expected), ("working-directory", line)] {
                let parse =
                    |line| format!("up.paths_relative_to = '{setting}'\n{line}").parse::<Table>().unwrap();
                let mut table = parse(line);
                resolve(&mut table, Path::new("/etc/a b/seawall.toml")).unwrap();
                assert_eq!(table, parse(expected));
            }
        }
    }
}
