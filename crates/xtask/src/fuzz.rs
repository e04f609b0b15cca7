//! `cargo xtask fuzz`: fuzzing on the stable toolchain.
//!
//! The network parsers get coverage-guided fuzzing from [`crate::libfuzzer`]. The other targets are property
//! tests with grammar-aware generators, run repeatedly with new seeds; proptest shrinks a failure to a
//! readable case and saves it in `proptest-regressions/`.
//! `--replay` runs little more than those cases and the target's files in `tests/corpus/`, which takes
//! seconds.
//!
//! Test binaries are run directly rather than through Cargo, in order to count the tests each filter matches:
//! a target that fuzzes nothing must not pass.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use serde::Deserialize;

use crate::libfuzzer;
use crate::run::{self, Failure};
use crate::run_log::{Revision, RunRecord, print_row};

struct Target {
    name: &'static str,
    package: &'static str,
    /// A substring of the names of the tests to run.
    filter: &'static str,
}

const TARGETS: &[Target] = &[
    Target { name: "duration", package: "seawall-policy", filter: "duration" },
    Target { name: "trace", package: "seawall-policy", filter: "trace_fuzz" },
    Target { name: "config", package: "seawall-cli", filter: "config" },
    Target { name: "links-url", package: "seawall-links", filter: "fuzz" },
    Target { name: "http-head", package: "seawall-net", filter: "server::fuzz" },
    Target { name: "ws-frames", package: "seawall-net", filter: "frames::fuzz" },
    Target { name: "resp", package: "seawall-net", filter: "resp::codec::fuzz" },
    Target { name: "log-segment", package: "seawall-log", filter: "fuzz" },
    Target { name: "store-cache", package: "seawall-store", filter: "fuzz" },
    Target { name: "graph", package: "seawall-graph", filter: "fuzz" },
    Target { name: "chat-journal", package: "seawall-chat", filter: "tests::fuzz_" },
    Target { name: "chat-gateway", package: "seawall-chat", filter: "gateway_fuzz::" },
    Target { name: "registry-api", package: "seawall-registry", filter: "fuzz" },
    Target { name: "registry-filter", package: "seawall-registry", filter: "filter::tests" },
    Target { name: "discovery-answer", package: "seawall-cluster", filter: "fuzz" },
    Target { name: "balancer", package: "seawall-balancer", filter: "corpus_satisfies" },
    Target { name: "net", package: "seawall-net", filter: "corpus_satisfies" },
    Target { name: "proxy", package: "seawall-proxy", filter: "corpus_satisfies" },
];

/// Cases per property and round. A round should take seconds, so that the run does not overshoot `--minutes`.
const CASES: u32 = 4096;

/// The test binaries of each package.
type Binaries = BTreeMap<String, Vec<Binary>>;

struct Binary {
    path: PathBuf,
    /// The directory Cargo would run it in. proptest resolves its files from there.
    crate_dir: PathBuf,
}

#[derive(Debug, PartialEq, Eq)]
enum Mode {
    Replay,
    For(Duration),
}

pub(crate) fn run(args: &[String]) -> Result<(), Failure> {
    let options = parse(args)?;
    match options.mode {
        Mode::Replay => replay(&options.targets),
        Mode::For(duration) => {
            let revision = Revision::check(options.dirty)?;
            let per_target = duration / (options.targets.len() + options.guided.len()) as u32;
            if !options.guided.is_empty() {
                let binary = libfuzzer::build()?;
                for name in &options.guided {
                    libfuzzer::fuzz(&binary, name, per_target, time_seed(), &revision)?;
                }
            }
            if options.targets.is_empty() {
                return Ok(());
            }
            let binaries = build(&options.targets)?;
            options.targets.iter().try_for_each(|target| fuzz(target, &binaries, per_target, &revision))
        }
    }
}

struct FuzzOptions {
    targets: Vec<&'static Target>,
    /// The targets to run under libFuzzer.
    guided: Vec<String>,
    mode: Mode,
    dirty: bool,
}

fn parse(args: &[String]) -> Result<FuzzOptions, Failure> {
    let (mut mode, mut dirty, mut targets) = (None, false, Vec::new());
    let (all_guided, mut guided) = (libfuzzer::all_targets(), Vec::new());
    let mut args = args.iter();
    while let Some(arg) = args.next() {
        match arg.as_str() {
            "--replay" => mode = Some(Mode::Replay),
            "--dirty" => dirty = true,
            "--minutes" => {
                let minutes = run::positive_number(arg, args.next())?;
                mode = Some(Mode::For(Duration::from_secs(minutes * 60)));
            }
            _ if all_guided.contains(arg) => guided.push(arg.clone()),
            name => targets.push(find(name)?),
        }
    }
    let mode = mode.ok_or_else(|| Failure::usage("missing mode: pass --minutes N or --replay"))?;
    if targets.is_empty() && guided.is_empty() {
        targets.extend(TARGETS);
    }
    // One test replays the corpora of a group's guided targets, and its name stands for all of them.
    for group in libfuzzer::GROUPS {
        let is_named = targets.iter().any(|target| target.name == group);
        if mode == Mode::Replay && guided.iter().any(|name| libfuzzer::group_of(name) == group) {
            targets.push(find(group)?);
        } else if mode != Mode::Replay && is_named {
            targets.retain(|target| target.name != group);
            guided.retain(|name| libfuzzer::group_of(name) != group);
            guided.extend(libfuzzer::targets(group));
        }
    }
    Ok(FuzzOptions { targets, guided, mode, dirty })
}

fn find(name: &str) -> Result<&'static Target, Failure> {
    TARGETS.iter().find(|target| target.name == name).ok_or_else(|| {
        let known: Vec<_> =
            TARGETS.iter().map(|target| target.name.to_owned()).chain(libfuzzer::all_targets()).collect();
        Failure::usage(format!("unknown fuzz target `{name}`; available: {}", known.join(", ")))
    })
}

fn replay(targets: &[&Target]) -> Result<(), Failure> {
    let orphans = orphans(Path::new("crates"), TARGETS);
    if !orphans.is_empty() {
        let crates = orphans.join(", ");
        return Err(Failure::new(format!("no fuzz target replays the saved cases in {crates}")));
    }
    let binaries = build(targets)?;
    for target in targets {
        // Saved failures always run first and do not count towards the number of cases.
        let tests = run_round(target, &binaries, 1, None).map_err(Failure::new)?;
        println!("{}: {tests} passed", target.name);
    }
    Ok(())
}

fn fuzz(
    target: &Target,
    binaries: &Binaries,
    duration: Duration,
    revision: &Revision,
) -> Result<(), Failure> {
    let first_seed = time_seed();
    let (mut rounds, mut tests, end) = (0, 0, run::now() + duration);
    let mut outcome = Ok(());
    println!("{}: first seed {first_seed}, incremented each round", target.name);
    while outcome.is_ok() && (rounds == 0 || run::now() < end) {
        outcome =
            run_round(target, binaries, CASES, Some(first_seed.wrapping_add(rounds))).map(|n| tests += n);
        rounds += 1;
    }
    let counts = vec![
        ("rounds".to_owned(), rounds.to_string()),
        ("properties run".to_owned(), tests.to_string()),
        ("cases per property".to_owned(), CASES.to_string()),
    ];
    let line = format!("fuzz {} --minutes {}", target.name, duration.as_secs().div_ceil(60));
    print_row(revision, &RunRecord { command: line, seed: first_seed, passed: outcome.is_ok(), counts })?;
    outcome.map_err(|reason| {
        let seed = first_seed + rounds - 1;
        Failure::new(format!("{reason}\nseed {seed}; commit the new cases in proptest-regressions/"))
    })
}

/// Runs each test binary of the target's package once and returns the number of passed tests.
fn run_round(target: &Target, binaries: &Binaries, cases: u32, seed: Option<u64>) -> Result<u64, String> {
    let mut passed = 0;
    for binary in binaries.get(target.package).into_iter().flatten() {
        let mut command = run::command(&binary.path);
        command.arg(target.filter).current_dir(&binary.crate_dir);
        command.env("CARGO_MANIFEST_DIR", &binary.crate_dir).env("PROPTEST_CASES", cases.to_string());
        if let Some(seed) = seed {
            command.env("PROPTEST_RNG_SEED", seed.to_string());
        }
        let (status, output) = run::capture_unchecked(&mut command).map_err(|failure| failure.message)?;
        passed += check_output(target.name, status, &output)?;
    }
    if passed == 0 {
        return Err(format!("{}: no test of {} matches `{}`", target.name, target.package, target.filter));
    }
    Ok(passed)
}

fn check_output(target: &str, status: ExitStatus, output: &str) -> Result<u64, String> {
    if !status.success() {
        return Err(format!("{output}\n{target}: {status}"));
    }
    parse_passed(output).ok_or_else(|| format!("{output}\n{target}: no `test result` line in the output"))
}

/// Parses libtest's last line: `test result: ok. 3 passed; 0 failed; …`.
fn parse_passed(output: &str) -> Option<u64> {
    let line = output.lines().rfind(|line| line.starts_with("test result: "))?;
    let words: Vec<_> = line.split_whitespace().collect();
    let index = words.iter().position(|word| word.starts_with("passed"))?;
    words.get(index.checked_sub(1)?)?.parse().ok()
}

/// With several targets, builds the whole workspace as `test` does, so that nothing compiles twice.
fn build(targets: &[&Target]) -> Result<Binaries, Failure> {
    let mut command = run::cargo(["test", "--no-run", "--message-format", "json-render-diagnostics"]);
    match targets {
        [one] => command.args(["-p", one.package]),
        _ => command.arg("--workspace"),
    };
    Ok(parse_binaries(&run::capture(&mut command)?))
}

#[derive(Deserialize)]
struct Artifact {
    manifest_path: PathBuf,
    profile: Profile,
    executable: Option<PathBuf>,
}

#[derive(Deserialize)]
struct Profile {
    test: bool,
}

/// Extracts the test binaries from Cargo's JSON messages, one per line.
fn parse_binaries(messages: &str) -> Binaries {
    let mut binaries = Binaries::new();
    for artifact in messages.lines().filter_map(|line| serde_json::from_str::<Artifact>(line).ok()) {
        let (Some(path), Some(crate_dir)) = (artifact.executable, artifact.manifest_path.parent()) else {
            continue;
        };
        if artifact.profile.test {
            // `tidy` guarantees that a crate's directory has the crate's name.
            let package = crate_dir.file_name().unwrap_or_default().to_string_lossy().into_owned();
            binaries.entry(package).or_default().push(Binary { path, crate_dir: crate_dir.to_owned() });
        }
    }
    binaries
}

/// Finds crates with saved cases that no target replays.
fn orphans(crates: &Path, targets: &[Target]) -> Vec<String> {
    let mut orphans = Vec::new();
    for crate_dir in crates.read_dir().into_iter().flatten().flatten() {
        let name = crate_dir.file_name().to_string_lossy().into_owned();
        let saved = ["proptest-regressions", "tests/corpus"].map(|dir| crate_dir.path().join(dir));
        if saved.iter().any(|dir| dir.is_dir()) && !targets.iter().any(|target| target.package == name) {
            orphans.push(format!("{}", crate_dir.path().display()));
        }
    }
    orphans
}

/// A different seed for each run. It is printed and recorded.
#[expect(clippy::disallowed_methods, reason = "seeds a manual run; the seed is recorded")]
pub(crate) fn time_seed() -> u64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    since.map_or(0, |since| since.as_nanos() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::process::ExitStatusExt;

    fn parse_line(line: &str) -> Result<FuzzOptions, Failure> {
        parse(&line.split_whitespace().map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn arguments_require_mode_and_known_targets() {
        assert_eq!(parse_line("duration --minutes 2").unwrap().mode, Mode::For(Duration::from_secs(120)));
        assert_eq!(parse_line("--replay").unwrap().targets.len(), TARGETS.len());
        for line in ["", "duration", "no-such-target --replay", "--minutes 0", "--minutes"] {
            assert_eq!(parse_line(line).err().unwrap().code, 2, "{line}");
        }
    }

    #[test]
    fn guided_targets_run_under_libfuzzer_and_replay_as_a_test() {
        let one = parse_line("proxy-path --minutes 1").unwrap();
        assert_eq!((one.targets.len(), one.guided), (0, vec!["proxy-path".to_owned()]));
        let all = parse_line("proxy --minutes 1").unwrap();
        assert_eq!((all.targets.len(), all.guided), (0, libfuzzer::targets("proxy")));
        assert_eq!(parse_line("proxy-path --replay").unwrap().targets[0].name, "proxy");
    }

    #[test]
    fn parses_passed_count_from_last_line() {
        let output = "running 2 tests\n..\ntest result: ok. 2 passed; 0 failed; 0 ignored\n";
        assert_eq!(parse_passed(output), Some(2));
        assert_eq!(parse_passed("hello\n"), None);
    }

    #[test]
    fn targets_of_one_package_do_not_overlap() {
        let others = |one: &Target| {
            let is_other = |other: &&Target| other.name != one.name && other.package == one.package;
            TARGETS.iter().filter(is_other).map(|other| other.filter).collect::<Vec<_>>()
        };
        for target in TARGETS {
            let covered = others(target).into_iter().find(|other| target.filter.contains(other));
            assert_eq!(covered, None, "{} is run by another target too", target.name);
        }
    }

    #[test]
    fn target_matching_no_test_fails() {
        let failure = run_round(&TARGETS[0], &Binaries::new(), 1, None).unwrap_err();
        assert!(failure.contains("no test of seawall-policy matches `duration`"), "{failure}");
    }

    #[test]
    fn failing_test_reports_its_output() {
        let failure =
            check_output("duration", ExitStatus::from_raw(101 << 8), "minimal failing input: \"µ\"");
        assert!(failure.unwrap_err().contains("minimal failing input"));
    }

    #[test]
    fn extracts_only_test_binaries_from_cargo_messages() {
        let messages = concat!(
            r#"{"reason":"compiler-artifact","manifest_path":"/x/a/Cargo.toml","profile":{"test":true},"executable":"/t/a-1"}"#,
            "\n",
            r#"{"reason":"compiler-artifact","manifest_path":"/x/a/Cargo.toml","profile":{"test":false},"executable":"/t/a"}"#,
            "\n",
            r#"{"reason":"compiler-artifact","manifest_path":"/x/b/Cargo.toml","profile":{"test":true},"executable":null}"#,
            "\n",
            r#"{"reason":"build-finished","success":true}"#
        );
        let parsed = parse_binaries(messages);
        assert_eq!(parsed.keys().collect::<Vec<_>>(), ["a"]);
        assert_eq!(parsed["a"][0].path, Path::new("/t/a-1"));
    }

    #[test]
    fn finds_saved_cases_without_target() {
        let root = std::env::temp_dir().join(format!("xtask-fuzz-{}", std::process::id()));
        std::fs::create_dir_all(root.join("seawall-policy/proptest-regressions")).unwrap();
        std::fs::create_dir_all(root.join("seawall-lost/tests/corpus")).unwrap();
        let orphaned = orphans(&root, TARGETS);
        std::fs::remove_dir_all(&root).unwrap();
        assert_eq!(orphaned.len(), 1);
        assert!(orphaned[0].ends_with("seawall-lost"));
    }
}
