//! `cargo xtask mutate-presets`: mutation testing for the numbers in policy presets.
//!
//! Preset values are defined only in files named `presets.rs`. Each number is changed in turn, and a test
//! must fail; otherwise nothing asserts that value. A mutant that does not compile says nothing about the
//! tests, so another value is tried.
//!
//! Mutants are built in single-crate workspaces under `target/mutants`. The working tree is never modified.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use crate::run::{self, Failure};
use crate::tidy::tree::Tree;
use numbers::Number;
use sandbox::{Outcome, Sandbox};

mod numbers;
mod sandbox;

/// The crate whose presets are mutated and whose tests must detect it.
const PACKAGE: &str = "seawall-policy";
/// Parallel sandboxes. Compiling one mutant keeps one core busy.
const SANDBOXES_MAX: usize = 2;
/// A mutant that runs longer is assumed to loop forever, and counts as killed.
const MUTANT_TIMEOUT: Duration = Duration::from_secs(180);
/// The run takes minutes, so progress is printed after this many mutants.
const PROGRESS_EVERY: usize = 25;

/// A number to mutate and the file it is in.
struct Site<'a> {
    path: &'a str,
    text: &'a str,
    number: Number,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum MutantResult {
    /// A test failed.
    Killed,
    /// No test failed with this replacement.
    Survived(String),
    /// No replacement compiles.
    Uncompilable,
}

pub(crate) fn run(args: &[String]) -> Result<(), Failure> {
    let filter = match args {
        [] => "",
        [filter] if !filter.starts_with('-') => filter,
        _ => return Err(Failure::usage("mutate-presets takes at most one argument, part of a file's path")),
    };
    let tree = Tree::read()?;
    let sites = find_sites(&tree, filter);
    if sites.is_empty() {
        return Err(Failure::usage(format!("no presets.rs of {PACKAGE} has `{filter}` in its path")));
    }
    let sandbox_count =
        thread::available_parallelism().map_or(1, usize::from).min(SANDBOXES_MAX).min(sites.len());
    println!("{} numbers in presets of {PACKAGE}; running the unmodified tests first", sites.len());
    let sandboxes = Sandbox::prepare(sandbox_count)?;

    let started = run::now();
    let results = test_all_sites(&sites, &sandboxes)?;
    let elapsed = started.elapsed();
    for line in report(&sites, &results) {
        println!("{line}");
    }
    println!(
        "{:.1} s per number, {} in parallel",
        elapsed.as_secs_f64() / sites.len() as f64,
        sandboxes.len()
    );
    println!("{}", summary(&results));
    check_results(&results)
}

fn find_sites<'a>(tree: &'a Tree, filter: &str) -> Vec<Site<'a>> {
    let src_dir = format!("crates/{PACKAGE}/src/");
    let files = tree.with_suffix("/presets.rs").filter(|(path, _)| {
        // Match only below `src/`, because the filter `rate` would also match `crates`.
        path.strip_prefix(&src_dir).is_some_and(|path| path.contains(filter))
    });
    files
        .flat_map(|(path, text)| {
            numbers::find(text).into_iter().map(move |number| Site { path, text, number })
        })
        .collect()
}

/// Tests all sites in parallel, with each sandbox taking the next untested one.
fn test_all_sites(sites: &[Site<'_>], sandboxes: &[Sandbox]) -> Result<Vec<MutantResult>, Failure> {
    let (next, results) = (AtomicUsize::new(0), Mutex::new(BTreeMap::new()));
    let work = |sandbox: &Sandbox| -> Result<(), Failure> {
        loop {
            let i = next.fetch_add(1, Ordering::Relaxed);
            let Some(site) = sites.get(i) else { return Ok(()) };
            let result =
                test_site(site, |text| sandbox.test_with(Path::new(site.path), text, MUTANT_TIMEOUT))?;
            if result != MutantResult::Killed {
                println!("{}", site.describe(&result));
            }
            let mut results = results.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
            results.insert(i, result);
            if results.len() % PROGRESS_EVERY == 0 {
                println!("{} of {}", results.len(), sites.len());
            }
        }
    };
    thread::scope(|scope| {
        let workers: Vec<_> = sandboxes.iter().map(|sandbox| scope.spawn(|| work(sandbox))).collect();
        workers
            .into_iter()
            .try_for_each(|worker| worker.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })?;
    Ok(results.into_inner().unwrap_or_else(std::sync::PoisonError::into_inner).into_values().collect())
}

/// Tries each replacement in turn until one compiles.
fn test_site(
    site: &Site<'_>,
    mut test: impl FnMut(&str) -> Result<Outcome, Failure>,
) -> Result<MutantResult, Failure> {
    for new in &site.number.replacements {
        match test(&site.number.replaced(site.text, new))? {
            Outcome::Failed => return Ok(MutantResult::Killed),
            Outcome::Passed => return Ok(MutantResult::Survived(new.clone())),
            Outcome::Uncompilable => (),
        }
    }
    Ok(MutantResult::Uncompilable)
}

impl Site<'_> {
    fn describe(&self, result: &MutantResult) -> String {
        let Number { line, old, replacements: tries, .. } = &self.number;
        let location = format!("{}:{line}", self.path);
        match result {
            MutantResult::Killed => format!("{location}: {old}: killed"),
            MutantResult::Survived(new) => format!("{location}: {old} → {new}: survived"),
            MutantResult::Uncompilable => format!("{location}: {old}: none of {} compiles", tries.join(", ")),
        }
    }
}

/// Kill counts per file, followed by every mutant that was not killed.
fn report(sites: &[Site<'_>], results: &[MutantResult]) -> Vec<String> {
    let mut files = BTreeMap::<&str, (usize, usize)>::new();
    for (site, result) in sites.iter().zip(results) {
        let (total, killed) = files.entry(site.path).or_default();
        *total += 1;
        *killed += usize::from(*result == MutantResult::Killed);
    }
    let mut lines: Vec<_> =
        files.iter().map(|(path, (total, killed))| format!("{path}: {killed} of {total} killed")).collect();
    let not_killed = sites.iter().zip(results).filter(|(_, result)| **result != MutantResult::Killed);
    lines.extend(not_killed.map(|(site, result)| site.describe(result)));
    lines
}

fn summary(results: &[MutantResult]) -> String {
    let [killed, survived, uncompilable] = counts(results);
    let rest = if uncompilable > 0 { format!(", {uncompilable} not compilable") } else { String::new() };
    format!("mutate-presets: {} numbers, {killed} killed, {survived} survived{rest}", results.len())
}

fn check_results(results: &[MutantResult]) -> Result<(), Failure> {
    match counts(results) {
        [0, 0, _] => Err(Failure::new("no mutant compiles, so nothing was tested")),
        [_, 0, _] => Ok(()),
        [_, survived, _] => {
            Err(Failure::new(format!("{survived} preset numbers are not asserted by any test")))
        }
    }
}

/// Killed, survived, not compilable.
fn counts(results: &[MutantResult]) -> [usize; 3] {
    let count =
        |predicate: fn(&MutantResult) -> bool| results.iter().filter(|result| predicate(result)).count();
    [
        count(|result| *result == MutantResult::Killed),
        count(|result| matches!(result, MutantResult::Survived(_))),
        count(|result| *result == MutantResult::Uncompilable),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATH: &str = "crates/seawall-policy/src/breaker/presets.rs";

    #[test]
    fn finds_presets_by_crate_and_path_filter() {
        let tree = Tree::from_files(&[
            (PATH, "f(5, 10)"),
            ("crates/seawall-policy/src/rate/presets.rs", "f(20)"),
            ("crates/seawall-policy/src/breaker/policy.rs", "f(1)"),
            ("crates/seawall-policy/tests/it/presets.rs", "f(2)"),
            ("crates/seawall-net/src/presets.rs", "f(3)"),
        ]);
        let found =
            |filter| find_sites(&tree, filter).iter().map(|p| p.number.old.clone()).collect::<Vec<_>>();
        assert_eq!(found(""), ["5", "10", "20"]);
        assert_eq!(found("breaker"), ["5", "10"]);
        assert_eq!(found("rate"), ["20"]);
        assert!(found("chat").is_empty());
    }

    /// The result for the 5 in `f(5)`, given the test outcome for each replacement.
    fn result_of(outcomes: &[(&str, Outcome)]) -> MutantResult {
        let number = numbers::find("f(5)").remove(0);
        let site = Site { path: PATH, text: "f(5)", number };
        let mut outcomes = outcomes.iter();
        let result = test_site(&site, |text| {
            let (expected, outcome) = outcomes.next().unwrap();
            assert_eq!(text, *expected);
            Ok(*outcome)
        });
        assert!(outcomes.next().is_none());
        result.unwrap()
    }

    #[test]
    fn uncompilable_mutant_falls_back_to_next_value() {
        use Outcome::{Failed, Passed, Uncompilable};
        assert_eq!(result_of(&[("f(6)", Failed)]), MutantResult::Killed);
        assert_eq!(result_of(&[("f(6)", Passed)]), MutantResult::Survived("6".to_owned()));
        assert_eq!(result_of(&[("f(6)", Uncompilable), ("f(4)", Failed)]), MutantResult::Killed);
        let all = [("f(6)", Uncompilable), ("f(4)", Uncompilable), ("f(10)", Uncompilable)];
        assert_eq!(result_of(&all), MutantResult::Uncompilable);
    }

    #[test]
    fn survivor_is_reported_with_line_and_fails() {
        let tree = Tree::from_files(&[(PATH, "f(5,\n10)")]);
        let sites = find_sites(&tree, "");
        let results = [MutantResult::Killed, MutantResult::Survived("11".to_owned())];
        let lines = report(&sites, &results);
        assert_eq!(lines, [format!("{PATH}: 1 of 2 killed"), format!("{PATH}:2: 10 → 11: survived")]);
        assert_eq!(summary(&results), "mutate-presets: 2 numbers, 1 killed, 1 survived");
        assert_eq!(check_results(&results).unwrap_err().code, 1);
    }

    #[test]
    fn uncompilable_mutants_are_counted_separately() {
        assert_eq!(check_results(&[MutantResult::Killed, MutantResult::Uncompilable]), Ok(()));
        let line = summary(&[MutantResult::Killed, MutantResult::Uncompilable]);
        assert_eq!(line, "mutate-presets: 2 numbers, 1 killed, 0 survived, 1 not compilable");
        assert!(check_results(&[MutantResult::Uncompilable]).is_err());
    }
}
