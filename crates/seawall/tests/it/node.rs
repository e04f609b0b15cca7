//! Runs JavaScript clients from npm, isolated from the machine's own packages.

use std::path::Path;

use seawall_testkit::needs;

/// Runs `tests/clients/SCRIPT` with `library` available to `require`, and returns what it printed.
pub(crate) fn run(script: &str, library: &needs::Need, args: &[&str]) -> String {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/clients").join(script);
    let output = needs::node(library).arg(script).args(args).output().unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{library:?}: {stdout}\n{}", String::from_utf8_lossy(&output.stderr));
    stdout.trim().to_owned()
}
