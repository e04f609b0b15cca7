//! The long tier: checks that take minutes, judge time, or need the release build.

use std::time::Duration;

use crate::run::{self, Failure};
use crate::servers::{self, Install};
use crate::stages::{self, Stage};
use crate::{bench, docs, fuzz, install, lint};

/// Several times what all checks take on two cores from nothing.
const TIME_LIMIT: Duration = Duration::from_secs(3 * 60 * 60);

/// The version that the recorded responses come from.
const CONSUL_PACKAGE: &str = "consul=1.7.3";

struct Check {
    stage: Stage,
    run: fn() -> Result<(), Failure>,
}

macro_rules! check {
    ($name:literal, $run:expr) => {
        Check { stage: Stage { name: $name, line: concat!("cargo xtask verify ", $name) }, run: $run }
    };
}

const CHECKS: &[Check] = &[
    check!("rustdoc", || docs::run(&[])),
    check!("loom", loom),
    check!("simulator", simulator),
    check!("fuzz", || fuzz::run(&["--replay".to_owned()])),
    check!("linters", lint::negative_control),
    check!("consul", consul),
    check!("bench", || bench::run(&["--smoke".to_owned()])),
    check!("drills", drills),
    check!("install", install::verify),
];

pub(crate) fn run(args: &[String]) -> Result<(), Failure> {
    match args {
        [] => {
            let all: Vec<Stage> = CHECKS.iter().map(|check| check.stage).collect();
            stages::run(&all, TIME_LIMIT, |_| ())
        }
        [name] => (find(name)?.run)(),
        _ => Err(Failure::usage("verify takes at most one argument, the name of a check")),
    }
}

fn find(name: &str) -> Result<&'static Check, Failure> {
    CHECKS.iter().find(|check| check.stage.name == name).ok_or_else(|| {
        let names: Vec<_> = CHECKS.iter().map(|check| check.stage.name).collect();
        Failure::usage(format!("there is no check `{name}`; there are {}", names.join(", ")))
    })
}

/// The policies' atomics under every interleaving. Loom replaces the atomics through a compiler flag, so it needs
/// its own target directory.
fn loom() -> Result<(), Failure> {
    run::must(
        run::cargo(["test", "-p", "seawall-policy", "--test", "loom"])
            .env("RUSTFLAGS", "--cfg loom")
            .env("CARGO_TARGET_DIR", run::target_dir().join("loom")),
    )
}

/// The Raft simulator's seeds beyond those that `cargo xtask test` runs.
fn simulator() -> Result<(), Failure> {
    run::must(&mut run::cargo(["test", "--workspace", "--test", "all_seeds"]))
}

/// The registry's differential test, with a running Consul beside the recording of its responses.
fn consul() -> Result<(), Failure> {
    let prefix = run::target_dir().join("consul");
    let binary = std::env::var_os("SEAWALL_CONSUL").map_or_else(|| prefix.join("bin/consul"), Into::into);
    if !binary.exists() {
        let arguments =
            ["create", "--yes", "--quiet", "--channel", "conda-forge", CONSUL_PACKAGE, "--prefix"];
        run::must(run::command("micromamba").args(arguments).arg(prefix)).map_err(|failure| {
            let advice =
                format!("install micromamba, or set SEAWALL_CONSUL to the binary of {CONSUL_PACKAGE}");
            Failure::new(format!("{}; {advice}", failure.message))
        })?;
    }
    let test = ["xtask", "test", "-p", "seawall-registry", "consul::"];
    run::must(run::cargo(test).env("SEAWALL_CONSUL", binary))
}

/// Every drill and every negative control. They judge time, so they run against the release build.
fn drills() -> Result<(), Failure> {
    let servers = Install::start();
    let binary = run::build_release()?;
    servers.finish(servers::Stage::Test)?;
    run::must(
        run::cargo(["test", "--workspace", "--test", "drill_matrix", "--", "--nocapture"])
            .env("SEAWALL_BINARY", binary),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_check_exits_2_and_lists_the_known_ones() {
        let failure = run(&["speed".to_owned()]).unwrap_err();
        assert_eq!(failure.code, 2);
        assert!(
            failure.message.contains("`speed`") && failure.message.contains("drills"),
            "{}",
            failure.message
        );
    }
}
