//! Coverage-guided fuzzing: builds `fuzz/` and runs its targets.
//!
//! Only sanitizers need a nightly compiler, and the parsers have no unsafe code. Coverage instrumentation is
//! an LLVM pass that the stable compiler can run.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::run::{self, Failure};
use crate::run_log::{Revision, RunRecord, print_row};

/// The targets of the crate `seawall-GROUP` are named `GROUP-…`.
pub(crate) const GROUPS: [&str; 3] = ["balancer", "net", "proxy"];

const RUSTFLAGS: &str = "-Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=4 \
    -Cllvm-args=-sanitizer-coverage-inline-8bit-counters -Cllvm-args=-sanitizer-coverage-pc-table \
    -Cllvm-args=-sanitizer-coverage-trace-compares";

/// Inputs may exceed the limit of a chunk's size line, and an input that takes 10 s counts as a hang.
const OPTIONS: [&str; 4] = ["-max_len=8192", "-timeout=10", "-dict=fuzz/tokens.dict", "-print_final_stats=1"];

pub(crate) fn group_of(target: &str) -> &str {
    target.split_once('-').map_or(target, |(group, _)| group)
}

fn corpus(group: &str) -> String {
    format!("crates/seawall-{group}/tests/corpus")
}

pub(crate) fn all_targets() -> Vec<String> {
    GROUPS.into_iter().flat_map(targets).collect()
}

/// Each directory of seeds is a target.
pub(crate) fn targets(group: &str) -> Vec<String> {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(corpus(group));
    let entries = corpus.read_dir().into_iter().flatten().flatten();
    let mut names: Vec<_> = entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
    names.retain(|name| group_of(name) == group);
    names.sort();
    names
}

/// Returns the path of the binary.
pub(crate) fn build() -> Result<PathBuf, Failure> {
    let lock = Path::new("fuzz/Cargo.lock");
    fs::copy("Cargo.lock", lock).map_err(Failure::io("write", lock))?;
    // With an explicit target, build scripts are not instrumented. They would fail to link.
    let host = run::capture(run::command("rustc").args(["--print", "host-tuple"]))?;
    let dir = run::target_dir().join("fuzz");
    let mut command = run::cargo(["build", "--manifest-path", "fuzz/Cargo.toml", "--target", host.trim()]);
    run::checked(command.arg("--target-dir").arg(&dir).env("RUSTFLAGS", RUSTFLAGS))?;
    Ok(dir.join(host.trim()).join("debug/seawall-fuzz"))
}

pub(crate) fn fuzz(
    binary: &Path,
    name: &str,
    duration: Duration,
    seed: u64,
    revision: &Revision,
) -> Result<(), Failure> {
    let seeds = format!("{}/{name}", corpus(group_of(name)));
    // libFuzzer adds inputs to the first directory, so the committed seeds stay few.
    let found = run::target_dir().join("fuzz/corpus").join(name);
    fs::create_dir_all(&found).map_err(Failure::io("create", &found))?;
    // To libFuzzer a seed of 0 means random, and a time of 0 unlimited.
    let (seed, seconds) = ((seed % (1 << 31)).max(1), duration.as_secs().max(1));
    let mut command = run::command(binary);
    command.env("SEAWALL_FUZZ_TARGET", name).args(OPTIONS);
    command.args([format!("-seed={seed}"), format!("-max_total_time={seconds}")]);
    command.arg(format!("-artifact_prefix={seeds}/")).arg(&found).arg(&seeds);
    let passed = run::status(&mut command)?.success();
    let counts = vec![("corpus".to_owned(), found.read_dir().map_or(0, Iterator::count).to_string())];
    let command = format!("fuzz {name} --minutes {}", seconds.div_ceil(60));
    print_row(revision, &RunRecord { command, seed, passed, counts })?;
    if passed { Ok(()) } else { Err(Failure::new(format!("{name} failed; commit the new input in {seeds}"))) }
}
