//! Refuses an environment file that is production's or was copied from it. Messages name variables, never values.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use crate::config::Config;
use crate::exit::Failure;
use crate::input::{read_text, read_to_string};

/// The files that frameworks load by themselves in production.
const DOTENV_FILES: [&str; 4] = [".env", ".env.local", ".env.production", ".env.production.local"];

/// The last words of the names of secrets.
const SECRET_WORDS: [&str; 6] = ["KEY", "PASS", "PASSWORD", "PGPASSWORD", "SECRET", "TOKEN"];

type Variables = BTreeMap<String, String>;

pub(super) fn configured_files(config: &Config) -> Vec<PathBuf> {
    config.operator.scaling.group.values().filter_map(|group| group.env_file.clone()).collect()
}

/// Compares `env_file`, a canonical path, with the environment of every application. Returns warnings.
pub(super) fn check(config: &Config, env_file: &Path) -> Result<Vec<String>, Failure> {
    let own = parse(&read_text(env_file)?);
    let refuse = |problem: String| {
        Failure::Usage(format!(
            "{} {problem}; write a file with test databases and test keys",
            env_file.display()
        ))
    };

    let mut files = configured_files(config);
    let mut values: Vec<String> = Vec::new();
    for group in config.operator.scaling.group.values() {
        files.extend(DOTENV_FILES.map(|name| super::directory(group.dir.as_deref()).join(name)));
        values.extend(group.env.values().cloned());
        values.extend(group.pass_env.iter().filter_map(|name| std::env::var(name).ok()));
    }

    let mut warnings = Vec::new();
    for file in files.iter().filter(|file| !file.is_dir()) {
        if file.canonicalize().is_ok_and(|file| file == env_file) {
            return Err(refuse("is production's environment file".to_owned()));
        }
        match read_to_string(file).map(|text| parse(&text)) {
            Ok(production) if includes(&own, &production) => {
                return Err(refuse(format!("is a copy of production's {}", file.display())));
            }
            Ok(production) => values.extend(production.into_values()),
            Err(error) if error.kind() == ErrorKind::NotFound && !configured_files(config).contains(file) => {
            }
            Err(error) => {
                warnings.push(format!("cannot compare with production's {}: {error}", file.display()))
            }
        }
    }

    let mut shared = Vec::new();
    for (name, value) in own.iter().filter(|(_, value)| !value.is_empty() && values.contains(value)) {
        if gives_access(name, value) {
            return Err(refuse(format!("has production's address or credentials in {name}")));
        }
        shared.push(name.as_str());
    }
    if !shared.is_empty() {
        warnings.push(format!("these have the same values as in production: {}", shared.join(", ")));
    }
    Ok(warnings)
}

/// Whether it is a secret, or the URL of a database or a queue, which may need none. A plain web address may be public.
fn gives_access(name: &str, value: &str) -> bool {
    let last_word = name.rsplit('_').next().unwrap_or_default();
    let is_private_url = value.contains("://") && (value.contains('@') || !value.starts_with("http"));
    is_private_url || SECRET_WORDS.iter().any(|word| word.eq_ignore_ascii_case(last_word))
}

fn includes(own: &Variables, production: &Variables) -> bool {
    !production.is_empty() && production.iter().all(|(name, value)| own.get(name) == Some(value))
}

/// Only for comparing, so it accepts the syntax of any framework's file.
fn parse(text: &str) -> Variables {
    let mut variables = Variables::new();
    for line in text.split(['\r', '\n']).map(str::trim).filter(|line| !line.starts_with('#')) {
        let Some((name, value)) = line.trim_start_matches("export ").split_once('=') else { continue };
        let comment = value.match_indices('#').find(|(at, _)| value[..*at].ends_with(char::is_whitespace));
        let value = comment.map_or(value, |(at, _)| &value[..at]);
        variables.insert(name.trim().to_owned(), value.trim().trim_matches(['"', '\'']).to_owned());
    }
    variables
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_ends_and_comments_do_not_hide_a_value() {
        assert_eq!(parse("A=1\nB=2\rKEY=a#b\u{a0}# live")["KEY"], "a#b");
    }

    #[test]
    fn secret_is_recognised_in_any_case() {
        assert!(gives_access("db_password", "a") && gives_access("Api_Key", "a"));
        assert!(!gives_access("monkey", "a"));
    }
}
