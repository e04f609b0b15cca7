//! Declared needs. Each test runs itself again, in an environment of its choice.

use std::env;
use std::process::{Command, Output};

use seawall_testkit::needs::{self, REDIS_JS};

const CHILD: &str = "SEAWALL_NEEDS_CHILD";

fn child() -> Command {
    let mut command = Command::new(env::current_exe().unwrap());
    command.args(["--exact", std::thread::current().name().unwrap()]).env_clear().env(CHILD, "1");
    command
}

fn assert_fails_with(output: &Output, message: &str) {
    assert!(
        !output.status.success() && String::from_utf8_lossy(&output.stdout).contains(message),
        "{output:?}"
    );
}

#[test]
fn unmet_need_is_a_reported_skip_and_in_ci_a_failure() {
    if env::var_os(CHILD).is_some() {
        return assert!(!needs::declare(&[REDIS_JS]));
    }
    let empty_cache = tempfile::tempdir().unwrap();
    let mut child = child();
    child.env("SEAWALL_CACHE", empty_cache.path());

    let output = child.output().unwrap();
    assert!(output.status.success() && output.stderr.starts_with(b"SKIPPED needs::unmet_need"), "{output:?}");

    let skips = tempfile::NamedTempFile::new().unwrap();
    assert!(child.env("SEAWALL_SKIPS", skips.path()).output().unwrap().status.success());
    let line = std::fs::read_to_string(&skips).unwrap();
    assert!(line.starts_with("needs::unmet_need") && line.ends_with(" REDIS_JS\n"), "{line}");

    assert_fails_with(&child.env("CI", "true").output().unwrap(), "a skip is a failure");
}

#[test]
fn using_an_undeclared_program_fails_even_where_it_is_installed() {
    if env::var_os(CHILD).is_some() {
        return drop(needs::command("psql"));
    }
    assert_fails_with(&child().output().unwrap(), "must begin with needs!(POSTGRES)");
}
