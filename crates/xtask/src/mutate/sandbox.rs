//! A copy of one crate in its own workspace, where files can be mutated and tested.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use toml::{Table, Value};

use super::PACKAGE;
use crate::run::{self, Failure, Termination};

const SANDBOX_ROOT: &str = "target/mutants";
/// The tests that must detect a mutant. Rules and presets are covered by the integration tests.
const TESTS: &[&str] = &["--offline", "--package", PACKAGE, "--test", "it"];

/// The result of a sandbox's test run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Passed,
    /// A test failed or timed out.
    Failed,
    Uncompilable,
}

/// One copy. It keeps its build cache between runs.
pub(super) struct Sandbox {
    dir: PathBuf,
}

impl Sandbox {
    /// Creates `count` copies of the crate and checks that their tests pass.
    pub(super) fn prepare(count: usize) -> Result<Vec<Sandbox>, Failure> {
        let root = std::path::absolute(SANDBOX_ROOT).map_err(io_error("find", SANDBOX_ROOT))?;
        let mut sandboxes = Vec::new();
        for number in 1..=count {
            let sandbox = Sandbox { dir: root.join(number.to_string()) };
            sandbox.copy_sources()?;
            sandbox.reuse_build_cache(sandboxes.first())?;
            match sandbox.test(&[""], super::MUTANT_TIMEOUT * 10)? {
                Outcome::Passed => sandboxes.push(sandbox),
                outcome => {
                    let log = fs::read_to_string(sandbox.log()).unwrap_or_default();
                    let message = format!("the unmodified tests do not pass ({outcome:?}):\n{log}");
                    return Err(Failure::new(message.to_lowercase()));
                }
            }
        }
        Ok(sandboxes)
    }

    /// Runs the tests with `text` as the content of `path`, then restores the file.
    pub(super) fn test_with(&self, path: &Path, text: &str, timeout: Duration) -> Result<Outcome, Failure> {
        let file = self.dir.join(path);
        let original = fs::read_to_string(&file).map_err(io_error("read", &file))?;
        fs::write(&file, text).map_err(io_error("write", &file))?;
        // Run the tests named after the module first. They usually detect the mutant, which saves running the
        // rest.
        let module = path.parent().and_then(Path::file_name).unwrap_or_default().to_string_lossy();
        let outcome = self.test(&[&module, ""], timeout);
        fs::write(&file, original).map_err(io_error("write", &file))?;
        outcome
    }

    /// Runs the tests matching each filter in turn, stopping at the first failure.
    fn test(&self, filters: &[&str], timeout: Duration) -> Result<Outcome, Failure> {
        let deadline = run::now() + timeout;
        if !self.cargo(&["--no-run"], deadline)? {
            return Ok(Outcome::Uncompilable);
        }
        for filter in filters {
            if !self.cargo(&["--quiet", filter], deadline)? {
                return Ok(Outcome::Failed);
            }
        }
        Ok(Outcome::Passed)
    }

    /// Whether `cargo test` with these arguments succeeds before the deadline. Output goes to the log file.
    fn cargo(&self, args: &[&str], deadline: std::time::Instant) -> Result<bool, Failure> {
        let log = File::create(self.log()).map_err(io_error("write", self.log()))?;
        let errors = log.try_clone().map_err(io_error("write", self.log()))?;
        let mut command = run::cargo(["test"]);
        command.args(TESTS).args(args).current_dir(&self.dir).stdout(log).stderr(errors);
        command.env("CARGO_TARGET_DIR", self.dir.join("target"));
        match run::with_deadline(&mut command, deadline)? {
            Termination::Exited(status) => Ok(status.success()),
            Termination::Killed => Ok(false),
        }
    }

    fn log(&self) -> PathBuf {
        self.dir.join("log")
    }

    fn copy_sources(&self) -> Result<(), Failure> {
        let manifest = fs::read_to_string("Cargo.toml").map_err(io_error("read", "Cargo.toml"))?;
        let crate_dir = self.dir.join("crates").join(PACKAGE);
        // Start from scratch, so that files deleted from the working tree do not linger.
        match fs::remove_dir_all(&crate_dir) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(io_error("remove", crate_dir)(error));
            }
            _ => (),
        }
        copy_dir(&Path::new("crates").join(PACKAGE), &crate_dir)?;
        let (to, lock) = (self.dir.join("Cargo.toml"), self.dir.join("Cargo.lock"));
        fs::write(&to, single_member_manifest(&manifest)?).map_err(io_error("write", &to))?;
        fs::copy("Cargo.lock", &lock).map_err(io_error("write", &lock))?;
        Ok(())
    }

    /// Copies the first sandbox's build cache, so that only the crate itself is compiled again.
    fn reuse_build_cache(&self, first: Option<&Sandbox>) -> Result<(), Failure> {
        let target = self.dir.join("target");
        let Some(first) = first.filter(|_| !target.exists()) else { return Ok(()) };
        run::checked(Command::new("cp").arg("-a").arg(first.dir.join("target")).arg(target))
    }
}

/// Rewrites the workspace manifest to have a single member.
fn single_member_manifest(manifest: &str) -> Result<String, Failure> {
    let manifest_error = |message: String| Failure::new(format!("Cargo.toml: {message}"));
    let mut table: Table = manifest.parse().map_err(|e: toml::de::Error| manifest_error(e.to_string()))?;
    let workspace = table.get_mut("workspace").and_then(Value::as_table_mut);
    let workspace = workspace.ok_or_else(|| manifest_error("no [workspace]".to_owned()))?;
    workspace.remove("default-members");
    workspace.insert("members".to_owned(), Value::Array(vec![format!("crates/{PACKAGE}").into()]));
    toml::to_string(&table).map_err(|e| manifest_error(e.to_string()))
}

fn copy_dir(from: &Path, to: &Path) -> Result<(), Failure> {
    fs::create_dir_all(to).map_err(io_error("create", to))?;
    for entry in from.read_dir().map_err(io_error("read", from))? {
        let entry = entry.map_err(io_error("read", from))?;
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if entry.file_type().map_err(io_error("read", &from))?.is_dir() {
            copy_dir(&from, &to)?;
        } else {
            fs::copy(&from, &to).map_err(io_error("copy", &from))?;
        }
    }
    Ok(())
}

fn io_error(operation: &str, path: impl AsRef<Path>) -> impl FnOnce(io::Error) -> Failure {
    let text = format!("cannot {operation} {}", path.as_ref().display());
    move |error| Failure::new(format!("{text}: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sandbox_manifest_has_one_member_and_same_profiles() {
        let manifest = "[workspace]\nresolver = \"3\"\nmembers = [\"crates/*\"]\ndefault-members = [\"crates/seawall\"]\n[profile.dev]\nopt-level = 1\n";
        let table: Table = single_member_manifest(manifest).unwrap().parse().unwrap();
        let workspace = table["workspace"].as_table().unwrap();
        assert_eq!(workspace["members"], Value::Array(vec!["crates/seawall-policy".into()]));
        assert!(!workspace.contains_key("default-members") && workspace.contains_key("resolver"));
        assert_eq!(table["profile"]["dev"]["opt-level"], Value::Integer(1));
        assert!(single_member_manifest("[package]\n").is_err());
    }
}
