//! Runs JavaScript clients from npm, isolated from the machine's own packages.

use std::path::{Path, PathBuf};
use std::process::Command;

/// Installs one package and its dependencies under the build directory, so that it is fetched only once.
fn install(package: &str) -> PathBuf {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("npm-{package}"));
    if !dir.join("complete").exists() {
        std::fs::create_dir_all(&dir).unwrap();
        let install = ["install", "--no-audit", "--no-fund", "--ignore-scripts", package, "--prefix"];
        let output = Command::new("npm").args(install).arg(&dir).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        std::fs::write(dir.join("complete"), "").unwrap();
    }
    dir
}

/// Runs `tests/clients/SCRIPT` with `package` (`NAME@VERSION`) available to `require`, and returns what it printed.
pub(crate) fn run(script: &str, package: &str, args: &[&str]) -> String {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/clients").join(script);
    let modules = install(package).join("node_modules");
    let output = Command::new("node").arg(script).args(args).env("NODE_PATH", modules).output().unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{package}: {stdout}\n{}", String::from_utf8_lossy(&output.stderr));
    stdout.trim().to_owned()
}
