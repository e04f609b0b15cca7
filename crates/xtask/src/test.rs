//! `cargo xtask test`: installs what the selected tests need, runs all that can run, and reports the others.

pub(crate) mod declarations;
mod scratch;
mod skips;

use std::num::NonZero;
use std::process::Command;

use seawall_needs::SKIPS_VARIABLE;
use seawall_needs::catalog::NEXTEST;

use crate::run::{self, Failure};
use crate::stages::Report;
use crate::tidy::tree::Tree;
use crate::{files, setup};
use declarations::Declaration;
use scratch::Scratch;

/// The exact test command in the README. `tidy` and `ci` keep the two in sync.
pub(crate) const README_LINE: &str = "cargo xtask test";

/// The check of `cargo xtask verify` that runs the long tests.
const SCENARIOS: &str = "scenarios";

/// Most tests wait for a timer or another process, so several share a core.
const TESTS_PER_CORE: usize = 3;
/// Bounds the memory, ports and namespaces in use on a large machine.
const TESTS_AT_ONCE_MAX: usize = 24;

/// Which tests to run.
#[derive(Debug, Default, PartialEq, Eq)]
struct Selection<'a> {
    package: Option<&'a str>,
    /// Part of a test's name.
    filter: Option<&'a str>,
    /// The long tests in place of the others.
    is_scenarios: bool,
}

pub(crate) fn run(args: &[String]) -> Result<(), Failure> {
    let selection = Selection::parse(args)?;
    let tree = Tree::read()?;
    if let Some(package) = selection.package.filter(|package| !tree.has(&format!("crates/{package}"))) {
        return Err(Failure::usage(format!("no crate named `{package}`; see the directory crates/")));
    }
    let declarations = declarations::all(&tree);

    let mut report = Report::default();
    prepare(&selection, &declarations, &mut report)?;

    let scratch = Scratch::create()?;
    let skips = scratch.path().join("skips");
    files::write(&skips, "")?;
    let mut runner = runner(&selection, &declarations);
    runner.env("TMPDIR", scratch.path()).env(SKIPS_VARIABLE, &skips);
    let mut outcome = report.time("tests", || run::checked(&mut runner));
    if selection == Selection::default() {
        let mut doctests = run::cargo(["test", "--quiet", "--workspace", "--doc"]);
        outcome = outcome.and(report.time("doctests", || run::checked(&mut doctests)));
    }

    println!("\n{}\n", report.table());
    let skipped = String::from_utf8_lossy(&files::read(&skips)?).into_owned();
    let list = run::target_dir().join("skipped-tests");
    files::write(&list, &skipped)?;
    let command = format!("{README_LINE} {}", args.join(" "));
    println!("{}", skips::summary(&skipped, &list, command.trim_end(), seawall_needs::is_root())?);
    outcome
}

/// Compiles the tests and installs their needs.
fn prepare(selection: &Selection, declarations: &[Declaration], report: &mut Report) -> Result<(), Failure> {
    let compile = || run::checked(run::cargo(["test", "--no-run", "--tests"]).args(selection.packages()));
    let mut selected: Vec<&Declaration> =
        declarations.iter().filter(|test| selection.includes(test)).collect();

    let Some(filter) = selection.filter else {
        return std::thread::scope(|scope| {
            let installing = scope.spawn(|| install(&selected));
            let compiled = report.time("compile", compile);
            if !installing.is_finished() {
                println!("waiting for the installation to finish");
            }
            compiled?;
            report
                .time("install", || installing.join().map_err(|_| Failure::new("the installation panicked")))
        });
    };

    // Only the compiled tests know their full names.
    report.time("compile", compile)?;
    let mut list = run::cargo(["test", "--quiet", "--tests"]);
    let list = run::capture(list.args(selection.packages()).args(["--", "--list", filter]))?;
    let names: Vec<&str> = list.lines().filter_map(|line| line.strip_suffix(": test")).collect();
    let is_named = |test: &Declaration, name: &str| name.rsplit("::").next() == Some(test.function);
    let check_of =
        |name: &str| declarations.iter().filter(|test| is_named(test, name)).find_map(|test| test.check);
    if !names.iter().any(|name| check_of(name) == selection.check()) {
        return Err(Failure::usage(match names.first().map(|name| check_of(name)) {
            None => format!("no test has `{filter}` in its name"),
            Some(None) => format!("`{filter}` names no scenario; leave out --scenarios"),
            Some(Some(SCENARIOS)) => format!("`{filter}` names only long tests; add --scenarios"),
            Some(Some(check)) => format!("`{filter}` names only tests of `cargo xtask verify {check}`"),
        }));
    }
    selected.retain(|test| names.iter().any(|name| is_named(test, name)));
    report.time("install", || {
        install(&selected);
        Ok(())
    })
}

/// Installs nothing for a test that lacks a privilege, since it is skipped anyway.
fn install(tests: &[&Declaration]) {
    let all = seawall_needs::catalog::ALL.iter().copied();
    let denied: Vec<_> = all.filter(|need| need.is_privilege() && !need.is_met()).collect();

    let permitted = tests.iter().filter(|test| !test.needs.iter().any(|need| denied.contains(need)));
    let needs: Vec<_> = [NEXTEST].into_iter().chain(permitted.flat_map(|test| test.needs.clone())).collect();
    setup::install(&needs);
}

/// nextest runs each test in its own process, and all crates' tests at once. Cargo's own runner is the fallback.
fn runner(selection: &Selection, declarations: &[Declaration]) -> Command {
    let mut runner = if NEXTEST.is_met() {
        run::cargo(["nextest", "run"])
    } else {
        println!("nextest is not installed: using `cargo test`, which is slower");
        run::cargo(["test", "--tests", "--no-fail-fast"])
    };
    runner.env("PATH", setup::search_path()).args(selection.packages()).arg("--").args(selection.filter);

    let cores = std::thread::available_parallelism().map_or(1, NonZero::get);
    let mut threads = (cores * TESTS_PER_CORE).min(TESTS_AT_ONCE_MAX);
    if selection.is_scenarios {
        // Each of these runs a cluster at its default timeouts.
        threads = cores.div_ceil(2);
        runner.arg("--ignored");
        for test in declarations.iter().filter(|test| test.check.is_some_and(|check| check != SCENARIOS)) {
            runner.args(["--skip", test.function]);
        }
    }
    // Cargo's runner cannot give the heavy tests a larger share, so it runs fewer of all.
    for (variable, threads) in
        [("NEXTEST_TEST_THREADS", threads), ("RUST_TEST_THREADS", (2 * threads).div_ceil(3))]
    {
        if std::env::var_os(variable).is_none() {
            runner.env(variable, threads.to_string());
        }
    }
    runner
}

impl<'a> Selection<'a> {
    fn parse(args: &'a [String]) -> Result<Selection<'a>, Failure> {
        let usage =
            || Failure::usage("usage: cargo xtask test [--scenarios] [-p CRATE] [PART_OF_A_TEST_NAME]");
        let mut selection = Selection::default();
        let mut args = args.iter().map(String::as_str);
        while let Some(arg) = args.next() {
            match arg {
                "--scenarios" => selection.is_scenarios = true,
                "-p" | "--package" if selection.package.is_none() => {
                    selection.package = Some(args.next().ok_or_else(usage)?);
                }
                _ if !arg.starts_with('-') && selection.filter.is_none() => selection.filter = Some(arg),
                _ => return Err(usage()),
            }
        }
        Ok(selection)
    }

    fn packages(&self) -> Vec<&'a str> {
        self.package.map_or_else(|| vec!["--workspace"], |package| vec!["--package", package])
    }

    /// The check that the selected tests name in their `ignore` attribute.
    fn check(&self) -> Option<&'static str> {
        self.is_scenarios.then_some(SCENARIOS)
    }

    /// Whether `test` is in the selected crate and tier.
    fn includes(&self, test: &Declaration) -> bool {
        self.package.is_none_or(|package| package == test.package) && test.check == self.check()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<String> {
        line.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn parses_optional_crate_and_filter() {
        for (line, package, filter, is_scenarios) in [
            ("", None, None, false),
            ("crash", None, Some("crash"), false),
            ("-p seawall-chat", Some("seawall-chat"), None, false),
            ("--package seawall-chat rest", Some("seawall-chat"), Some("rest"), false),
            ("region --scenarios -p seawall", Some("seawall"), Some("region"), true),
        ] {
            assert_eq!(
                Selection::parse(&words(line)),
                Ok(Selection { package, filter, is_scenarios }),
                "{line}"
            );
        }
        for line in ["-p", "--all", "one two", "-p a -p b"] {
            assert_eq!(Selection::parse(&words(line)).unwrap_err().code, 2, "{line}");
        }
    }

    #[test]
    fn selects_tests_by_crate_and_tier() {
        for (line, check, expected) in [
            ("", None, true),
            ("-p a", None, true),
            ("-p b", None, false),
            ("", Some(SCENARIOS), false),
            ("--scenarios", Some(SCENARIOS), true),
            ("--scenarios", Some("deploy"), false),
            ("--scenarios", None, false),
        ] {
            let test = Declaration { package: "a", function: "f", needs: Vec::new(), check };
            assert_eq!(
                Selection::parse(&words(line)).unwrap().includes(&test),
                expected,
                "{line}, {check:?}"
            );
        }
    }
}
