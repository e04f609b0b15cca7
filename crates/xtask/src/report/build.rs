//! The build under test. A report runs copies of the binaries, so that later builds cannot change what it measures.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use super::results::Build;
use crate::files;
use crate::run::{self, Failure};

const BINARIES: [&str; 2] = ["seawall", "bench"];

/// Builds the binaries, unless they are `built_from` a commit already, and copies them to an empty `dir`.
pub(super) fn start(built_from: Option<&str>, dir: &Path) -> Result<Build, Failure> {
    let revision = format!("{}^{{commit}}", built_from.unwrap_or("HEAD"));
    let commit = output_of("git", &["rev-parse", "--verify", "--short=12", &revision])?;
    if built_from.is_none() {
        if !output_of("git", &["status", "--porcelain"])?.is_empty() {
            return Err(Failure::new("a report names its commit: commit or stash your changes first"));
        }
        run::checked(&mut run::cargo(["build", "--workspace", "--bin", "bench", "--release"]))?;
        run::build_release()?;
    }

    // Fails on a missing binary before the previous report's copies are deleted.
    let release = run::target_dir().join("release");
    let sha256 = hashes(&release)?;
    files::empty_dir(dir)?;
    for name in BINARIES {
        let binary = release.join(name);
        fs::copy(&binary, dir.join(name)).map_err(Failure::io("copy", &binary))?;
    }
    // For the versions of the baseline crates.
    files::write(&dir.join("Cargo.lock"), output_of("git", &["show", &format!("{commit}:Cargo.lock")])?)?;
    Ok(Build { commit, date: output_of("date", &["-u", "+%F"])?, hardware: hardware(), sha256 })
}

/// Refuses to add results of other binaries, or of another kind of machine, to the report of `build`.
pub(super) fn check_same(build: &Build, dir: &Path) -> Result<(), Failure> {
    let reason = if !hashes(dir).is_ok_and(|found| found == build.sha256) {
        format!("{} does not have its binaries", dir.display())
    } else if hardware() != build.hardware {
        format!("it ran on {}, and this machine has {}", build.hardware, hardware())
    } else {
        return Ok(());
    };
    Err(Failure::new(format!("cannot continue the report of {}: {reason}; --new starts over", build.commit)))
}

pub(super) fn hashes(dir: &Path) -> Result<BTreeMap<String, String>, Failure> {
    let mut hashes = BTreeMap::new();
    for name in BINARIES {
        let path = dir.join(name);
        let binary = fs::File::open(&path).map_err(Failure::io("open", &path))?;
        let line = run::capture(run::command("sha256sum").stdin(binary))?;
        hashes.insert(name.to_owned(), line.chars().take_while(char::is_ascii_hexdigit).collect());
    }
    Ok(hashes)
}

pub(super) fn hardware() -> String {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let is_virtual = proc_field("cpuinfo", "flags").is_some_and(|flags| flags.contains("hypervisor"));
    let kind = if is_virtual { "virtual cores" } else { "cores" };
    let model = proc_field("cpuinfo", "model name").unwrap_or_else(|| std::env::consts::ARCH.to_owned());
    let gib = proc_bytes("meminfo", "MemTotal").unwrap_or_default() / f64::from(1 << 30);
    format!("{cores} {kind} ({model}) and {gib:.0} GiB of memory")
}

/// The value of a `name: value` line of a file in `/proc`.
fn proc_field(file: &str, name: &str) -> Option<String> {
    let text = fs::read_to_string(Path::new("/proc").join(file)).ok()?;
    let (_, value) =
        text.lines().filter_map(|line| line.split_once(':')).find(|(key, _)| key.trim() == name)?;
    Some(value.trim().to_owned())
}

pub(super) fn proc_bytes(file: &str, name: &str) -> Option<f64> {
    let kib: f64 = proc_field(file, name)?.strip_suffix(" kB")?.parse().ok()?;
    Some(kib * 1024.0)
}

fn output_of(program: &str, args: &[&str]) -> Result<String, Failure> {
    Ok(run::capture(run::command(program).args(args))?.trim().to_owned())
}
