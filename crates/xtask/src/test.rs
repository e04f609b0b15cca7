//! `cargo xtask test`: installs what the tests need and runs them. The slow checks are in [`crate::verify`].
//!
//! A test that cannot run on this machine appends `SKIPPED <test name>: <reason>` to the file named by
//! `SEAWALL_SKIPS` and returns. A skip that is not listed in `tests/allowed-skips.toml` is a failure;
//! otherwise a machine with missing tools would pass more easily than one that has them.

use std::path::Path;
use std::process::Command;

use serde::Deserialize;

use crate::files;
use crate::run::{self, Failure};
use crate::servers::{Install, Stage};

/// The exact test command in the README. `tidy` and `ci` keep the two in sync.
pub(crate) const README_LINE: &str = "cargo xtask test";

const ALLOWED: &str = "tests/allowed-skips.toml";
const SKIPS: &str = "skips";

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Allowed {
    skip: Vec<Skip>,
}

/// A test that did not run, and why.
#[derive(Debug, Deserialize, PartialEq, Eq)]
#[serde(deny_unknown_fields)]
struct Skip {
    test: String,
    reason: String,
}

/// Which tests to run.
#[derive(Debug, Default, PartialEq, Eq)]
struct Selection<'a> {
    package: Option<&'a str>,
    /// Part of a test's name.
    filter: Option<&'a str>,
}

impl<'a> Selection<'a> {
    fn parse(args: &'a [String]) -> Result<Selection<'a>, Failure> {
        let (package, rest) = match args {
            [flag, package, rest @ ..] if flag == "-p" || flag == "--package" => {
                (Some(package.as_str()), rest)
            }
            _ => (None, args),
        };
        match rest {
            [] => Ok(Selection { package, filter: None }),
            [filter] if !filter.starts_with('-') => Ok(Selection { package, filter: Some(filter) }),
            _ => Err(Failure::usage("usage: cargo xtask test [-p CRATE] [PART_OF_A_TEST_NAME]")),
        }
    }

    fn packages(&self) -> Vec<&'a str> {
        self.package.map_or_else(|| vec!["--workspace"], |package| vec!["--package", package])
    }
}

pub(crate) fn run(args: &[String]) -> Result<(), Failure> {
    let selection = Selection::parse(args)?;
    let servers = Install::start();
    run::checked(run::cargo(["test", "--no-run", "--tests"]).args(selection.packages()))?;
    servers.finish(Stage::Test)?;

    let skips = run::target_dir().join(SKIPS);
    files::write(&skips, "")?;
    let mut runner = runner();
    runner.envs(crate::servers::seaweedfs()?.map(|binary| ("SEAWALL_WEED", binary)));
    runner.envs(crate::servers::consul_cli()?.map(|binary| ("SEAWALL_CONSUL_CLI", binary)));
    run::checked(runner.args(selection.packages()).args(selection.filter).env("SEAWALL_SKIPS", &skips))?;
    if selection == Selection::default() {
        run::checked(&mut run::cargo(["test", "--quiet", "--workspace", "--doc"]))?;
    }
    check_skips(&read_or_empty(&skips)?, &read_or_empty(Path::new(ALLOWED))?)
}

/// nextest where it is installed: it runs each test in its own process, and all crates' tests at once.
fn runner() -> Command {
    let probe = run::cargo(["nextest", "--version"]).output();
    if probe.is_ok_and(|output| output.status.success()) {
        run::cargo(["nextest", "run"])
    } else {
        run::cargo(["test", "--tests"])
    }
}

fn check_skips(skipped: &str, allowed: &str) -> Result<(), Failure> {
    let allowed: Allowed = toml::from_str(allowed).map_err(|e| Failure::new(format!("{ALLOWED}: {e}")))?;
    let mut unlisted = Vec::new();
    for line in skipped.lines() {
        let skip = parse(line).ok_or_else(|| {
            Failure::new(format!("{SKIPS}: `{line}` is not `SKIPPED <test name>: <reason>`"))
        })?;
        match allowed.skip.iter().find(|allowed| allowed.test == skip.test) {
            Some(_) => println!("{line}"),
            None => unlisted.push(line),
        }
    }
    if unlisted.is_empty() {
        return Ok(());
    }
    Err(Failure::new(format!("skipped, and not listed in {ALLOWED}:\n  {}", unlisted.join("\n  "))))
}

fn parse(line: &str) -> Option<Skip> {
    // The first `: ` ends the name, because the `::` in a test path is never followed by a space.
    let (test, reason) = line.strip_prefix("SKIPPED ")?.split_once(": ")?;
    Some(Skip { test: test.to_owned(), reason: reason.to_owned() })
}

fn read_or_empty(path: &Path) -> Result<String, Failure> {
    match std::fs::read_to_string(path) {
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(String::new()),
        Err(e) => Err(Failure::new(format!("cannot read {}: {e}", path.display()))),
        Ok(text) => Ok(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LISTED: &str = "[[skip]]\ntest = \"it::tls::old_client\"\nreason = \"no such client here\"\n";

    #[test]
    fn unlisted_skip_fails_and_is_named() {
        let failure = check_skips("SKIPPED it::net::cut: needs root\n", LISTED).unwrap_err();
        assert!(failure.message.contains("it::net::cut: needs root"), "{}", failure.message);
    }

    #[test]
    fn parses_optional_crate_and_filter() {
        let words = |line: &str| line.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
        for (line, package, filter) in [
            ("", None, None),
            ("crash", None, Some("crash")),
            ("-p seawall-chat", Some("seawall-chat"), None),
            ("--package seawall-chat rest", Some("seawall-chat"), Some("rest")),
        ] {
            assert_eq!(Selection::parse(&words(line)), Ok(Selection { package, filter }), "{line}");
        }
        for line in ["-p", "--all", "one two"] {
            assert_eq!(Selection::parse(&words(line)).unwrap_err().code, 2, "{line}");
        }
    }

    #[test]
    fn listed_skip_passes() {
        assert_eq!(check_skips("SKIPPED it::tls::old_client: not found\n", LISTED), Ok(()));
    }

    #[test]
    fn empty_skips_and_empty_list_pass() {
        assert_eq!(check_skips("", ""), Ok(()));
    }

    #[test]
    fn malformed_skip_line_is_an_error() {
        assert!(check_skips("it was too hard\n", LISTED).is_err());
    }

    #[test]
    fn listed_skip_requires_reason() {
        assert!(check_skips("", "[[skip]]\ntest = \"x\"\n").is_err());
    }

    #[test]
    fn test_name_may_contain_colons() {
        let skip = parse("SKIPPED a::b::c: lacks d: e").unwrap();
        assert_eq!(skip, Skip { test: "a::b::c".to_owned(), reason: "lacks d: e".to_owned() });
    }
}
