//! Deprecated spellings of configuration keys. They are accepted wherever a key is.

use seawall_net::systems::SHARDED;
use toml::{Table, Value};

/// Each renamed key as (section, old name, current name).
const RENAMED: [(&str, &str, &str); 5] = [
    ("chat", "ladder", "degradation"),
    ("graph", "ladder", "degradation"),
    ("feed", "ladder", "degradation"),
    ("chat.rates", "strangers", "unauthenticated"),
    ("registry.backup", "folder", "dir"),
];

/// The current spelling of a dotted key.
pub(crate) fn current_key(key: &str) -> String {
    for (section, old, new) in RENAMED {
        let rest = key.strip_prefix(&format!("{section}.{old}"));
        if let Some(rest) = rest.filter(|rest| rest.is_empty() || rest.starts_with('.')) {
            return format!("{section}.{new}{rest}");
        }
    }
    key.to_owned()
}

/// Renames the deprecated keys of a parsed file. Returns a problem for each key that is set under both names.
pub(super) fn upgrade(file: &mut Table) -> Vec<String> {
    let mut problems = Vec::new();
    for (section, old, new) in RENAMED {
        let table =
            section.split('.').try_fold(&mut *file, |table, name| table.get_mut(name)?.as_table_mut());
        let Some(table) = table else { continue };
        let replaced: Option<Value> = table.remove(old).and_then(|value| table.insert(new.to_owned(), value));
        if replaced.is_some() {
            problems.push(format!(
                "{section}.{old}: this is the old name of {section}.{new}; set only one of them"
            ));
        }
    }
    problems
}

/// Renames `rung`, under which the policy library serializes a degradation policy's levels, to `level`.
pub(crate) fn rename_levels(config: &mut Table) {
    for system in SHARDED {
        if let Some(Value::Table(policy)) =
            config.get_mut(system.name).and_then(|section| section.get_mut("degradation"))
            && let Some(levels) = policy.remove("rung")
        {
            policy.insert("level".to_owned(), levels);
        }
    }
}

/// Repeats each renamed key under its old name, for programs that read `config show --json`.
pub(crate) fn add_old_names(config: &mut serde_json::Value) {
    for (section, old, new) in RENAMED {
        let table = section.split('.').fold(&mut *config, |value, name| &mut value[name]);
        table[old] = table[new].clone();
        if let Some(policy) = table[new].as_object_mut()
            && let Some(levels) = policy.remove("rung")
        {
            policy.insert("level".to_owned(), levels);
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::config::Config;
    use crate::exit::Failure;

    fn load(text: &str, set: &[&str]) -> Result<Config, Failure> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, text).unwrap();
        Config::load(Some(file.path()), &set.iter().map(ToString::to_string).collect::<Vec<_>>())
    }

    #[test]
    fn old_and_new_names_set_the_same_key() {
        for (old, new, value) in [
            ("chat.ladder", "chat.degradation", "'s0-chat-verbatim'"),
            ("feed.ladder", "feed.degradation", "'s1-feed-verbatim'"),
            ("graph.ladder", "graph.degradation", "'s1-feed'"),
            ("chat.rates.strangers.burst", "chat.rates.unauthenticated.burst", "7"),
            ("registry.backup.folder", "registry.backup.dir", "'backups'"),
        ] {
            let (old, new) = (format!("{old}={value}"), format!("{new}={value}"));
            let expected = load(&new, &[]).unwrap();
            assert_ne!(expected, load("", &[]).unwrap(), "{new}");
            assert_eq!(load(&old, &[]).unwrap(), expected, "{old}");
            assert_eq!(load("", &[&old]).unwrap(), expected, "--set {old}");
            let Err(Failure::Config(problems)) = load(&format!("{old}\n{new}"), &[]) else { panic!("{old}") };
            assert!(problems[0].contains("set only one of them"), "{problems:?}");
        }
    }

    #[test]
    fn override_with_an_old_name_replaces_the_file_value() {
        let config = load("registry.backup.dir = 'a'", &["registry.backup.folder=b"]).unwrap();
        assert_eq!(config.registry.backup.dir.to_str(), Some("b"));
    }
}
