//! Lets a test declare the programs, libraries and privileges that it needs.

use std::env;
use std::fs::OpenOptions;
use std::io::{self, Write};
use std::process::Command;
use std::sync::{Mutex, PoisonError};

pub use seawall_needs::Need;
pub use seawall_needs::catalog::*;

use crate::servers::program::Program;

/// Declares what the test needs, by the names in [`seawall_needs::catalog`]: `needs!(POSTGRES, HOSTS);`.
///
/// It must be the first statement of the test function, where `cargo xtask test` reads it. If the machine lacks
/// one of them, the test is reported as skipped and returns. With `CI=true` it fails instead.
#[macro_export]
macro_rules! needs {
    ($($need:ident),+ $(,)?) => {
        if !$crate::needs::declare(&[$($crate::needs::$need),+]) {
            return;
        }
    };
}

/// What the tests of this process have declared.
static DECLARED: Mutex<Vec<&Need>> = Mutex::new(Vec::new());

/// Whether the calling test can run.
#[doc(hidden)]
#[track_caller]
pub fn declare(needs: &[&'static Need]) -> bool {
    DECLARED.lock().unwrap_or_else(PoisonError::into_inner).extend(seawall_needs::with_requirements(needs));
    let unmet: Vec<&str> = seawall_needs::unmet(needs).iter().map(|need| need.name).collect();
    if unmet.is_empty() {
        return true;
    }

    let unmet = unmet.join(" ");
    record_skip(&unmet).expect("record the skip");
    let is_ci = env::var("CI").is_ok_and(|value| value == "true");
    assert!(!is_ci, "this machine lacks {unmet}, and with CI=true a skip is a failure");
    false
}

/// Tells `cargo xtask test`, or the terminal under another runner. A test's thread has the test's name.
fn record_skip(unmet: &str) -> io::Result<()> {
    let thread = std::thread::current();
    let test = thread.name().unwrap_or("unnamed");
    // One write each, so that the lines of concurrent tests do not mix. The runner would capture `eprintln!`.
    match env::var_os(seawall_needs::SKIPS_VARIABLE) {
        Some(path) => {
            OpenOptions::new().append(true).open(path)?.write_all(format!("{test} {unmet}\n").as_bytes())
        }
        None => io::stderr()
            .write_all(format!("SKIPPED {test}: needs {unmet}; see `cargo xtask test`\n").as_bytes()),
    }
}

/// Fails a test that uses what it has not declared. Otherwise it would pass here and fail on a fresh machine.
///
/// This applies where the process runs a single test (`--exact`), as under nextest, and not in benchmarks.
pub(crate) fn assert_declared(need: &Need) {
    let is_declared = DECLARED.lock().unwrap_or_else(PoisonError::into_inner).contains(&need);
    let is_single_test = env::args_os().any(|arg| arg == "--exact");
    assert!(is_declared || !is_single_test, "this test must begin with needs!({})", need.name);
}

/// A command that runs a program of a declared need.
///
/// # Panics
/// If the need is not declared.
#[must_use]
pub fn command(program: &'static str) -> Command {
    Command::new(Program { name: program }.find().expect("the test declares its needs"))
}

/// Python, with the declared `library` importable.
#[must_use]
pub fn python(library: &Need) -> Command {
    assert_declared(library);
    let mut python = command("python3");
    python.env("PYTHONPATH", library.dir()).env("PYTHONDONTWRITEBYTECODE", "1");
    python
}

/// Node.js, with the declared `library` available to `require`.
#[must_use]
pub fn node(library: &Need) -> Command {
    assert_declared(library);
    let mut node = command("node");
    node.env("NODE_PATH", library.dir().join("node_modules"));
    node
}
