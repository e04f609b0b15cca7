//! Keys from environment variables: `SEAWALL_LINKS__LISTEN` sets `links.listen`.
//!
//! Only a name with a double underscore is a key. That leaves out the CLI's own variables, such as
//! `SEAWALL_CHAT_TOKEN`, and those that Kubernetes sets for a service named seawall, such as `SEAWALL_SERVICE_HOST`.
//!
//! The environment is where deployments keep secrets, so a problem names the variable and never shows its value.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use seawall_input::edit::insert;
use toml::{Table, Value};

use super::source::is_within;
use super::table::{deserialize_error, leaves, one_line, parse_value};
use super::{Config, policies, renamed};

const PREFIX: &str = "SEAWALL_";
const CONFIG: &str = "SEAWALL_CONFIG";
const SEPARATOR: &str = "__";
/// A shorter value is masked only where a message quotes it, or "0" would garble the advice.
const MASKED_LEN_MIN: usize = 8;

#[derive(Default)]
pub(super) struct Environment {
    config_file: Option<PathBuf>,
    /// Sorted by key, so that a table comes before the keys in it.
    variables: Vec<Variable>,
    problems: Vec<String>,
}

struct Variable {
    name: String,
    key: String,
    text: String,
}

impl Environment {
    pub(super) fn of_process() -> Environment {
        Environment::new(std::env::vars_os())
    }

    fn new(all: impl IntoIterator<Item = (OsString, OsString)>) -> Environment {
        let mut environment = Environment::default();
        for (name, value) in all {
            let Some(name) = name.to_str() else { continue };
            let Some(rest) = name.strip_prefix(PREFIX).map(str::to_ascii_lowercase) else { continue };
            if name == CONFIG {
                environment.config_file = (!value.is_empty()).then(|| value.into());
            } else if !rest.contains(SEPARATOR) {
                let advice =
                    |key| format!("{name}: put two underscores after a section: {}", variable_name(key));
                environment.problems.extend(key_with_single_underscores(&rest).as_deref().map(advice));
            } else if let Ok(text) = value.into_string() {
                let key = renamed::current_key(&rest.replace(SEPARATOR, "."));
                environment.variables.push(Variable { name: name.to_owned(), key, text });
            } else {
                environment.problems.push(format!("{name}: the value is not UTF-8"));
            }
        }
        environment.variables.sort_by(|a, b| (&a.key, &a.name).cmp(&(&b.key, &b.name)));
        environment
    }

    pub(super) fn config_file(&self) -> Option<&Path> {
        self.config_file.as_deref()
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = String> {
        self.variables.iter().map(|variable| variable.key.clone())
    }

    /// Sets each variable's key in `table`. Returns the problems.
    pub(super) fn apply(&self, table: &mut Table) -> Vec<String> {
        let failed = self.variables.iter().filter_map(|variable| {
            variable.apply(table).err().map(|error| format!("{}: {error}", variable.name))
        });
        self.problems.iter().cloned().chain(failed).collect()
    }

    /// Names the variable in each problem with its key, and masks its value. The `overridden` keys are left alone.
    pub(super) fn locate(&self, problems: &mut [String], overridden: &[String]) {
        for problem in problems {
            let Some((key, message)) = problem.split_once(": ") else { continue };
            let spelt = key.replace('-', "_");
            let is_source = |variable: &&Variable| is_within(&spelt, &variable.key.replace('-', "_"));
            if let Some(variable) = self.variables.iter().rfind(is_source)
                && !overridden.iter().any(|outer| is_within(key, outer))
            {
                let message = mask(message.to_owned(), &variable.value());
                *problem = format!("{key}: {message} (from {})", variable.name);
            }
        }
    }
}

impl Variable {
    fn apply(&self, table: &mut Table) -> Result<(), String> {
        let mut section = Some(&*table);
        let mut path = Vec::new();
        for part in self.key.split('.') {
            // A shell cannot set a name with a hyphen or reach a pool named `API`, so the file's spelling is used.
            let is_same = |name: &&String| name.replace('-', "_").eq_ignore_ascii_case(part);
            let spelt = section.filter(|s| !s.contains_key(part)).and_then(|s| s.keys().find(is_same));
            let name = spelt.map_or(part, String::as_str).to_owned();
            section = section.and_then(|section| section.get(&name)?.as_table());
            path.push(name);
        }
        let path: Vec<&str> = path.iter().map(String::as_str).collect();
        if path.contains(&"") {
            return Err(format!("expected {PREFIX}SECTION__KEY, such as {}", variable_name("links.listen")));
        }
        if policies::SECTIONS.contains(&path[0]) {
            return Err(
                "define policies in the configuration file, or as a table at the key that uses one".into()
            );
        }
        insert(table, &path, self.value())
    }

    /// Reads the text as TOML, unless the key takes it as a string or as a comma-separated list.
    fn value(&self) -> Value {
        let path: Vec<String> = self.key.split('.').map(str::to_owned).collect();
        let error_of = |value: &Value| deserialize_error(&path, value.clone());
        let expects = |value: &Value, kind: &str| error_of(value).is_some_and(|error| error.ends_with(kind));
        let text = Value::from(self.text.as_str());
        match parse_value(&self.text) {
            Some(value @ (Value::Array(_) | Value::Table(_) | Value::String(_))) => value,
            _ if expects(&text, "expected a sequence") => {
                self.text.split(',').map(str::trim).filter(|item| !item.is_empty()).collect::<Vec<_>>().into()
            }
            Some(value) if error_of(&text).is_some() && !expects(&value, "expected a string") => value,
            _ => text,
        }
    }
}

fn variable_name(key: &str) -> String {
    format!("{PREFIX}{}", key.replace('.', SEPARATOR).to_ascii_uppercase())
}

/// The key that `links_listen` was meant to be.
fn key_with_single_underscores(name: &str) -> Option<String> {
    let keys = leaves(&Table::try_from(Config::default()).ok()?);
    keys.into_iter().find(|(path, _)| path.join("_") == name).map(|(path, _)| path.join("."))
}

fn mask(message: String, value: &Value) -> String {
    let text = match value {
        Value::Array(items) => return items.iter().fold(message, mask),
        Value::Table(table) => return table.values().fold(message, mask),
        Value::String(text) if text.is_empty() => return message,
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    // Messages are put on one line.
    let forms = [format!("{text:?}"), format!("`{text}`")].map(|form| one_line(&form));
    let message = forms.iter().fold(message, |message, form| message.replace(form, "***"));
    if text.len() >= MASKED_LEN_MIN { message.replace(&text, "***") } else { message }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exit::Failure;
    use crate::up::System;

    fn load(file: &str, variables: &[(&str, &str)], set: &[&str]) -> Result<Config, Vec<String>> {
        let path = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&path, file).unwrap();
        let variables = variables.iter().map(|(name, value)| (name.into(), value.into()));
        let environment = Environment::new(variables.chain([(CONFIG.into(), path.path().into())]));
        let set: Vec<String> = set.iter().map(ToString::to_string).collect();
        Config::load_checked(None, &environment, &set, |config| config.check(&System::ALL)).map_err(
            |failure| {
                let Failure::Config(problems) = failure else { panic!("{failure}") };
                problems
            },
        )
    }

    #[test]
    fn every_key_can_be_set() {
        let keys = leaves(&Table::try_from(Config::default()).unwrap());
        assert!(keys.len() > 200);
        for (path, value) in keys {
            let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            let environment = Environment::new([(variable_name(&path.join(".")).into(), text.into())]);
            let mut table = Table::new();
            assert_eq!(environment.apply(&mut table), [""; 0]);
            assert_eq!(leaves(&table), [(path, value)]);
        }
    }

    #[test]
    fn values_take_the_type_of_their_key() {
        let pool = "[balancer.pool.my-API]\nservice = 'a'\n";
        for (name, text, line) in [
            ("SEAWALL_LINKS__SHARDS", "4", "links.shards=4"),
            ("SEAWALL_REGISTRY__NODE_NAME", "0123", "registry.node_name='0123'"),
            ("SEAWALL_REGISTRY__NODE_NAME", "1.50", "registry.node_name='1.50'"),
            ("SEAWALL_REGISTRY__DATACENTER", "true", "registry.datacenter='true'"),
            ("SEAWALL_BALANCER__ZONE", "2026-01-01", "balancer.zone='2026-01-01'"),
            ("SEAWALL_BALANCER__POOL__MY_API__SERVICE", "7", "balancer.pool.my-API.service='7'"),
            ("SEAWALL_EXPOSURE__ANONYMOUS_READS", "false", "exposure.anonymous_reads=false"),
            ("SEAWALL_LINKS__LISTEN", "[::1]:1", "links.listen='[::1]:1'"),
            ("SEAWALL_LINKS__DOMAINS", "a.test, b.test", "links.domains=['a.test','b.test']"),
            ("SEAWALL_LINKS__DOMAINS", "['a.test']", "links.domains=['a.test']"),
            ("SEAWALL_BALANCER__RETRY", "server-error", "balancer.retry=server-error"),
            ("SEAWALL_REGISTRY__BACKUP__FOLDER", "2024", "registry.backup.dir='2024'"),
        ] {
            assert_eq!(
                load(pool, &[(name, text)], &[]).unwrap(),
                load(pool, &[], &[line]).unwrap(),
                "{name}"
            );
        }
    }

    #[test]
    fn environment_overrides_the_file_and_set_overrides_both() {
        let workers = |variables, set| load("up.workers = 2", variables, set).unwrap().up.workers;
        assert_eq!(workers(&[], &[]), 2);
        assert_eq!(workers(&[("SEAWALL_UP__WORKERS", "3")], &[]), 3);
        assert_eq!(workers(&[("SEAWALL_UP__WORKERS", "3")], &["up.workers=4"]), 4);
    }

    #[test]
    fn other_variables_are_not_keys() {
        let variables = [
            ("SEAWALL_CHAT_TOKEN", "x"),
            ("SEAWALL_UPGRADE", "1"),
            ("SEAWALL_SERVICE_HOST", "10.0.0.1"),
            ("SEAWALL_PORT_8443_TCP_ADDR", "10.0.0.1"),
            ("SEAWALL_REGISTRY_PORT", "tcp://10.0.0.1:8500"),
            ("LINKS__SHARDS", "4"),
        ];
        assert_eq!(load("", &variables, &[]), load("", &[], &[]));
    }

    #[test]
    fn problems_name_the_variable_and_hide_its_value() {
        for (name, text) in [
            ("SEAWALL_STORE__PASWORD", "s3cret"),
            ("SEAWALL_LINK__LISTEN", "s3cret"),
            ("SEAWALL_LINKS_LISTEN", "s3cret"),
            ("SEAWALL_LINKS__", "s3cret"),
            ("SEAWALL_LINKS__SHARDS", "s3cret  \"x"),
            ("SEAWALL_LINKS__SHARDS__MAX", "s3cret"),
            ("SEAWALL_LOG__FORMAT", "s3cret"),
            ("SEAWALL_UP__DRAIN", "s3cret"),
            ("SEAWALL_UP__WORKERS", "257"),
            ("SEAWALL_BALANCER__RETRY", "s3cret"),
            ("SEAWALL_BALANCER__ROUTE", "[{ strip_prefix = 's3cret' }]"),
            ("SEAWALL_STORE__URL", "mysql://u:s3cret@db/x"),
            ("SEAWALL_POLICY__RETRY__A__ATTEMPTS", "s3cret"),
        ] {
            let problems = load("up.workers = 2\nlinks.shards = 2", &[(name, text)], &[]).unwrap_err();
            assert_eq!(problems.len(), 1, "{problems:?}");
            let problem = &problems[0];
            assert!(
                problem.contains(name) && !problem.contains("s3cret") && !problem.contains(" = 2"),
                "{problem}"
            );
        }
    }
}
