//! Backward compatibility: the release's data still opens and its names still work. `tests/compat/README.md`
//! lists the recorded files.

mod data;
mod names;

use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::harness::{Site, UpProcess};

fn record(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/compat/36d4178").join(name)
}

fn read_json(path: &Path) -> Value {
    serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap()
}

/// The release's data directory and configuration, unpacked.
struct Sample {
    site: Site,
    dir: TempDir,
}

impl Sample {
    fn unpack() -> Sample {
        let dir = tempfile::tempdir().unwrap();
        let mut tar = Command::new("tar");
        tar.args(["--extract", "--no-same-owner", "--file"]).arg(record("sqlite.tar.gz"));
        assert!(tar.current_dir(&dir).status().unwrap().success());
        Sample { site: Site::new(dir.path()), dir }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Starts every system on the sample, on free ports, with `settings` on top of the release's configuration.
    fn start(&self, settings: &[String]) -> UpProcess {
        // The cache names the default ports, where a developer's own Seawall may be listening.
        drop(std::fs::remove_dir_all(self.path("data/discovery")));
        let config = self.path("defaults.toml");
        let mut args = vec!["--config", config.to_str().unwrap()];
        args.extend(settings.iter().flat_map(|setting| ["--set", setting]));
        self.site.up_all(&args)
    }
}

/// Where `actual` differs from `expected`. An object may have more fields; everything else must be equal.
fn differences(path: &str, expected: &Value, actual: &Value) -> Vec<String> {
    match (expected, actual) {
        (Value::Object(expected), Value::Object(actual)) => expected
            .iter()
            .flat_map(|(key, expected)| match actual.get(key) {
                Some(actual) => differences(&format!("{path}.{key}"), expected, actual),
                None => vec![format!("{path}.{key} is missing")],
            })
            .collect(),
        (Value::Array(expected), Value::Array(actual)) if expected.len() == actual.len() => {
            let pairs = expected.iter().zip(actual).enumerate();
            pairs
                .flat_map(|(i, (expected, actual))| differences(&format!("{path}[{i}]"), expected, actual))
                .collect()
        }
        _ if expected == actual => Vec::new(),
        _ => vec![format!("{path} is {actual}, was {expected}")],
    }
}

#[test]
fn differences_ignores_only_added_fields() {
    let expected = json!({"a": [{"b": 1, "c": null}]});
    for (actual, found) in [
        (json!({"a": [{"b": 1, "c": null, "new": 2}], "new": 3}), None),
        (json!({"a": [{"b": "1", "c": null}]}), Some(r#".a[0].b is "1", was 1"#)),
        (json!({"a": [{"b": 1}]}), Some(".a[0].c is missing")),
        (json!({"a": []}), Some(r#".a is [], was [{"b":1,"c":null}]"#)),
    ] {
        assert_eq!(differences("", &expected, &actual), Vec::from_iter(found));
    }
}
