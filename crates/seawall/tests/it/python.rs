//! Runs Python clients from PyPI, isolated from the machine's own packages.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::harness::trimmed_stdout;

/// Installs one package and its dependencies under the build directory, so that it is fetched only once.
pub(crate) fn install(package: &str) -> PathBuf {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join(package);
    // Tests in other processes may need the same package, and a second installation would replace files in use.
    std::fs::create_dir_all(&dir).unwrap();
    let lock = std::fs::File::create(dir.join("lock")).unwrap();
    lock.lock().unwrap();
    if !dir.join("complete").exists() {
        let args = ["install", "--quiet", "--disable-pip-version-check", "--upgrade", package, "--target"];
        let output = Command::new("python3").args(["-m", "pip"]).args(args).arg(&dir).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        std::fs::write(dir.join("complete"), "").unwrap();
    }
    dir
}

/// Runs `tests/clients/SCRIPT` with `package` importable and returns its stdout. The script must succeed.
pub(crate) fn run(script: &str, package: &str, args: &[&str]) -> String {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/clients").join(script);
    let output = Command::new("python3")
        .arg(script)
        .args(args)
        .env("PYTHONPATH", install(package))
        .env("PYTHONDONTWRITEBYTECODE", "1")
        .output()
        .unwrap();
    trimmed_stdout(&output)
}
