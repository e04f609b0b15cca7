//! `cargo xtask verify`: slow checks that take minutes, depend on timing, or need the release build.

mod deploy;
mod features;
mod history;

use std::fs;
use std::path::Path;
use std::time::Duration;

use seawall_needs::{Need, catalog};

use crate::run::{self, Failure};
use crate::stages::{self, Stage};
use crate::{bench, docs, fuzz, install, last_release, lint, setup};

/// About twice the duration of a clean run of all checks on two cores.
const TIME_LIMIT: Duration = Duration::from_secs(24 * 60 * 60);

pub(crate) const DRILL_NEEDS: &[&Need] = {
    use catalog::*;
    &[
        HOSTS, MACHINES, DISK, BIRD, CASSANDRA, CURL, FAKETIME, NFTABLES, OPENSSL, PATRONI, PGBACKREST,
        REDIS, SEAWEEDFS, TCPDUMP,
    ]
};

/// Tells a drill where Cassandra is.
pub(crate) const CASSANDRA_JARS_VARIABLE: &str = "SEAWALL_CASSANDRA_JARS";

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
    check!("properties", properties),
    check!("linters", lint::negative_control),
    check!("features", features::verify),
    check!("consul", consul),
    check!("discord", discord),
    check!("graph", graph),
    check!("growth", growth),
    check!("history", history::verify),
    check!("deploy", deploy::verify),
    check!("scenarios", scenarios),
    check!("restores", restores),
    check!("bench", || bench::run(&["--smoke".to_owned()])),
    check!("drills", drills),
    check!("chaos", chaos),
    check!("soak", soak),
    check!("applications", applications),
    check!("backends", backends),
    check!("install", install::verify),
];

pub(crate) fn run(args: &[String]) -> Result<(), Failure> {
    match args {
        [] => {
            let all: Vec<Stage> = CHECKS.iter().map(|check| check.stage).collect();
            stages::run(&all, TIME_LIMIT, |_, _| ())
        }
        [name] => (find(name)?.run)(),
        _ => Err(Failure::usage("verify takes at most one argument, the name of a check")),
    }
}

pub(crate) fn is_check(name: &str) -> bool {
    find(name).is_ok()
}

fn find(name: &str) -> Result<&'static Check, Failure> {
    CHECKS.iter().find(|check| check.stage.name == name).ok_or_else(|| {
        let names: Vec<_> = CHECKS.iter().map(|check| check.stage.name).collect();
        Failure::usage(format!("unknown check `{name}`; available: {}", names.join(", ")))
    })
}

/// The policies' atomics under every interleaving. Loom replaces the atomics through a compiler flag, so it needs
/// its own target directory.
fn loom() -> Result<(), Failure> {
    run::checked(
        run::cargo(["test", "-p", "seawall-policy", "--test", "loom"])
            .env("RUSTFLAGS", "--cfg loom")
            .env("CARGO_TARGET_DIR", run::target_dir().join("loom")),
    )
}

/// The Raft simulator's seeds beyond those that `cargo xtask test` runs.
fn simulator() -> Result<(), Failure> {
    run::checked(&mut run::cargo(["test", "--workspace", "--test", "all_seeds"]))
}

/// Runs the tests with a new seed for the property tests, which have no common name to select them by.
fn properties() -> Result<(), Failure> {
    let seed = fuzz::time_seed().to_string();
    println!("PROPTEST_RNG_SEED={seed}");
    run::checked(run::cargo(["xtask", "test"]).env("PROPTEST_RNG_SEED", seed))
}

/// Runs the registry's differential test against a live Consul, and then real clients against both.
fn consul() -> Result<(), Failure> {
    use catalog::{CONSUL, CURL, GO, HASHICORP_CLIENTS, HOSTS, MAVEN, OPENSSL, PYTHON};

    setup::require(&[CONSUL])?;
    let test = ["xtask", "test", "-p", "seawall-registry", "consul::"];
    run::checked(run::cargo(test).env("SEAWALL_CONSUL", setup::program("consul")))?;

    setup::require(&[HOSTS, CURL, GO, HASHICORP_CLIENTS, MAVEN, OPENSSL, PYTHON])?;
    run::checked(
        run::command("python3")
            .args(["-B", "crates/seawall/tests/registry_clients/run.py"])
            .env("SEAWALL_BINARY", run::build_release()?)
            .env("PATH", setup::search_path()),
    )
}

/// Runs Go and Java bots and Slack's clients against chat, and validates it against Discord's OpenAPI document.
fn discord() -> Result<(), Failure> {
    use catalog::{ALERTMANAGER, DISCORD_PY, GO, JSONSCHEMA, MAVEN, SLACK_SDK};

    setup::require(&[ALERTMANAGER, DISCORD_PY, GO, JSONSCHEMA, MAVEN, SLACK_SDK])?;
    let libraries = [DISCORD_PY, JSONSCHEMA, SLACK_SDK].map(|need| need.dir().display().to_string());
    run::checked(
        run::command("python3")
            .args(["-B", "-m", "discord_clients.run"])
            .env("SEAWALL_BINARY", run::build_release()?)
            .env("PYTHONPATH", format!("crates/seawall/tests:{}", libraries.join(":")))
            .env("PATH", setup::search_path()),
    )
}

/// Runs go-redis and Jedis against the graph, and judges look-ups and a cascading delete on large data.
fn graph() -> Result<(), Failure> {
    use catalog::{GO, MAVEN, REDIS_PY};

    setup::require(&[GO, MAVEN, REDIS_PY])?;
    run::checked(
        run::command("python3")
            .args(["-B", "-m", "graph_checks.run"])
            .env("SEAWALL_BINARY", run::build_release()?)
            .env("PYTHONPATH", format!("crates/seawall/tests:{}", REDIS_PY.dir().display()))
            .env("PATH", setup::search_path()),
    )
}

/// Compares the CPU of reads at two sizes of data, on both engines.
fn growth() -> Result<(), Failure> {
    setup::require(&[catalog::POSTGRES, catalog::PYTHON])?;
    run::checked(
        run::command("python3")
            .args(["-B", "-m", "growth_checks.run"])
            .env("SEAWALL_BINARY", run::build_release()?)
            .env("PYTHONPATH", "crates/seawall/tests")
            .env("PATH", setup::search_path()),
    )
}

/// The tests that wait for real failovers. A check that could not run has not passed, so a skip fails as in CI.
fn scenarios() -> Result<(), Failure> {
    run::checked(run::cargo(["xtask", "test", "--scenarios"]).env("CI", "true"))
}

/// 200 random sequences of backups, restores and faults, each compared with a model.
fn restores() -> Result<(), Failure> {
    setup::require(&[catalog::POSTGRES, catalog::FAKETIME])?;
    let test = ["test", "-p", "seawall", "--test", "it", "--", "--ignored", "--nocapture", "restores::"];
    run::checked(run::cargo(test).env("CI", "true").env("PATH", setup::search_path()))
}

/// Runs every drill and negative control. They depend on timing, so they use the release build.
fn drills() -> Result<(), Failure> {
    setup::require(DRILL_NEEDS)?;
    let binary = run::build_release()?;
    run::checked(
        run::cargo(["test", "--workspace", "--test", "drill_matrix", "--", "--nocapture"])
            .env("SEAWALL_BINARY", binary)
            .env("SEAWALL_LAST_RELEASE", last_release::build()?)
            .env(CASSANDRA_JARS_VARIABLE, catalog::CASSANDRA.dir())
            .env("PATH", setup::search_path()),
    )
}

/// Plays every schedule that once found a fault, and two fresh seeds on each topology.
fn chaos() -> Result<(), Failure> {
    setup::require(DRILL_NEEDS)?;
    let dir = Path::new("crates/seawall-drill/regressions");
    let files = fs::read_dir(dir).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    let mut files: Vec<_> = files.map_err(Failure::io("list", dir))?;
    files.sort();

    let binary = run::build_release()?;
    let drill = |report: &str| {
        let mut command = run::command(&binary);
        command.args(["drill", "run", "chaos", "--report"]).arg(run::target_dir().join(report));
        command.env("PATH", setup::search_path());
        command
    };
    let regressions = run::checked(drill("chaos-regressions.html").arg("--schedule").args(files));
    let fresh = ["--topology", "one-machine,three-hosts,two-regions,two-sites", "--seeds", "2"];
    regressions.and(run::checked(drill("chaos.html").args(fresh)))
}

/// Loads three hosts for two hours, after which their memory, descriptors, files and tables must be level.
fn soak() -> Result<(), Failure> {
    // discord.py brings aiohttp.
    use catalog::{DISCORD_PY, HOSTS, PATRONI, PGBACKREST, REDIS};

    setup::require(&[DISCORD_PY, HOSTS, PATRONI, PGBACKREST, REDIS])?;
    run::checked(
        run::command("python3")
            .args(["-B", "-m", "soak_check.run"])
            .env("SEAWALL_BINARY", run::build_release()?)
            .env("PYTHONPATH", format!("crates/seawall/tests:{}", DISCORD_PY.dir().display()))
            .env("PATH", setup::search_path()),
    )
}

/// Deploys and breaks Express, FastAPI and Go servers under load, and judges the recovery times.
fn applications() -> Result<(), Failure> {
    setup::require(&[catalog::EXPRESS, catalog::FASTAPI, catalog::GO])?;
    run::checked(
        run::command("python3")
            .args(["-B", "crates/seawall/tests/applications/scenarios.py"])
            .env("SEAWALL_BINARY", run::build_release()?)
            .env("NODE_PATH", catalog::EXPRESS.dir().join("node_modules"))
            .env("PYTHONPATH", catalog::FASTAPI.dir())
            .env("PATH", setup::search_path()),
    )
}

/// Runs uWSGI, gunicorn, MariaDB and a Go gRPC server behind the balancer, nginx and HAProxy, and compares the errors.
fn backends() -> Result<(), Failure> {
    use catalog::{GO, GUNICORN, HAPROXY, MARIADB, NGINX, UWSGI};

    setup::require(&[GO, GUNICORN, HAPROXY, MARIADB, NGINX, UWSGI])?;
    run::checked(
        run::command("python3")
            .args(["-B", "crates/seawall/tests/applications/backends.py"])
            .env("SEAWALL_BINARY", run::build_release()?)
            .env("NGINX_STREAM_MODULE", setup::program("ngx_stream_module.so"))
            .env("PATH", setup::search_path()),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_check_exits_2_and_lists_checks() {
        let failure = run(&["speed".to_owned()]).unwrap_err();
        assert_eq!(failure.code, 2);
        assert!(
            failure.message.contains("`speed`") && failure.message.contains("drills"),
            "{}",
            failure.message
        );
    }
}
