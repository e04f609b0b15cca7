//! Runs Python clients from PyPI, isolated from the machine's own packages.

use std::path::Path;

use seawall_testkit::needs;

use crate::harness::trimmed_stdout;

/// Runs `tests/clients/SCRIPT` with `library` importable and returns its stdout. The script must succeed.
pub(crate) fn run(script: &str, library: &needs::Need, args: &[&str]) -> String {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/clients").join(script);
    trimmed_stdout(&needs::python(library).arg(script).args(args).output().unwrap())
}
