//! Reads the versions of a benchmark's baselines and load generators from the programs that it will run.

use std::collections::BTreeMap;
use std::path::Path;

use seawall_needs::Need;

use crate::{bench, run, setup};

/// The need, its name in the tables, and the command that prints its version.
const PROGRAMS: &[(&Need, &str, &[&str])] = {
    use seawall_needs::catalog::*;
    &[
        (CONSUL, "Consul", &["consul", "version"]),
        (ETCD, "etcd", &["etcd", "--version"]),
        // Without an action it prints its usage, which starts with the version.
        (GDNSD, "gdnsd", &["gdnsd"]),
        (HAPROXY, "HAProxy", &["haproxy", "-v"]),
        (NATS, "nats-server", &["nats-server", "-v"]),
        (NCHAN, "nchan", &["dpkg-query", "--show", "libnginx-mod-nchan"]),
        (NGHTTP, "h2load", &["h2load", "--version"]),
        (NGINX, "nginx", &["nginx", "-v"]),
        (POSTGRES, "PostgreSQL", &["postgres", "--version"]),
        (POSTGRES, "pgbench", &["pgbench", "--version"]),
        (REDIS, "Redis", &["redis-server", "--version"]),
        (WRK, "wrk", &["wrk", "-v"]),
    ]
};

/// The baselines of the `policy` benchmark, and their packages.
const CRATES: &[(&str, &str)] = &[
    ("failsafe", "failsafe"),
    ("governor", "governor"),
    ("recloser", "recloser"),
    ("tokio", "tokio"),
    ("tower", "tower"),
    ("tower-resilience", "tower-resilience-circuitbreaker"),
];

/// `dir` has the lock file of the build.
pub(super) fn of(benchmark: &str, dir: &Path) -> BTreeMap<String, String> {
    let mut versions = BTreeMap::new();
    let needs = bench::needs_of(benchmark);
    for (need, name, command) in PROGRAMS {
        if needs.iter().any(|needed| needed.name == need.name) {
            versions.insert((*name).to_owned(), first_version(&output_of(command)));
        }
    }
    if benchmark == "policy" {
        let lock = std::fs::read_to_string(dir.join("Cargo.lock")).unwrap_or_default();
        for (name, package) in CRATES {
            let (_, entry) = lock.split_once(&format!("name = \"{package}\"\n")).unwrap_or_default();
            versions.insert((*name).to_owned(), first_version(entry));
        }
    }
    versions
}

/// Both streams, whatever the exit code, because the programs differ in both.
fn output_of(command: &[&str]) -> String {
    let output =
        run::command("timeout").arg("10").arg(setup::program(command[0])).args(&command[1..]).output();
    let bytes = output.map(|output| [output.stdout, output.stderr].concat()).unwrap_or_default();
    String::from_utf8_lossy(&bytes).into_owned()
}

fn first_version(text: &str) -> String {
    let mut numbers =
        text.split(|c: char| !c.is_ascii_digit() && c != '.').map(|word| word.trim_matches('.'));
    numbers.find(|word| word.contains('.')).unwrap_or("(unknown version)").to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_is_the_first_dotted_number() {
        for (text, expected) in [
            ("h2load nghttp2/1.52.0", "1.52.0"),
            ("HAProxy version 2.6.12-1+deb12u4", "2.6.12"),
            ("libnginx-mod-nchan\t1:1.3.6+dfsg-2", "1.3.6"),
            ("No such file.", "(unknown version)"),
        ] {
            assert_eq!(first_version(text), expected);
        }
    }
}
