//! JavaScript clients as they are published on npm, apart from the machine's own packages.

use std::path::{Path, PathBuf};
use std::process::Command;

/// A directory with one package and its dependencies, kept in the build directory so that it is fetched once.
fn install(package: &str) -> PathBuf {
    let home = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("npm-{package}"));
    if !home.join("complete").exists() {
        std::fs::create_dir_all(&home).unwrap();
        let install = ["install", "--no-audit", "--no-fund", "--ignore-scripts", package, "--prefix"];
        let output = Command::new("npm").args(install).arg(&home).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        std::fs::write(home.join("complete"), "").unwrap();
    }
    home
}

/// Runs `tests/clients/SCRIPT` with `package` (`NAME@VERSION`) available to `require`, and returns what it printed.
pub(crate) fn run(script: &str, package: &str, args: &[&str]) -> String {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/clients").join(script);
    let modules = install(package).join("node_modules");
    let output = Command::new("node").arg(script).args(args).env("NODE_PATH", modules).output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{package}: {printed}\n{}", String::from_utf8_lossy(&output.stderr));
    printed.trim().to_owned()
}
