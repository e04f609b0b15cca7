//! Inserts the same rows into PostgreSQL through the store and through pgbench, which has one connection per
//! writer. `hk` is the shard-key hash.

use std::fs;
use std::process::{Command, Stdio};
use std::time::Duration;

use super::writers::{WRITERS, counted_rows, write_for};
use super::{CheckResult, Options, RunSize, open, report_rounds, temp_dir};
use crate::LabError;
use crate::bench::cpu;
use crate::bench::evaluation::{Cost, RoundPair, evaluate};
use crate::bench::targets::Target;
use crate::bench::{Print, runtime};
use seawall_testkit::servers::Server;
use seawall_testkit::servers::postgres::{self, USER};
use seawall_testkit::servers::program::{Cores, Program, pinned};

pub(crate) const PGBENCH: Program = Program { name: "pgbench" };
/// Inserts the same row at a random position in the same table.
pub(crate) const SCRIPT: &str = "\\set hk random(-4000000000000000000, 4000000000000000000)\n\
                      \\set id random(1, 4611686018427387903)\n\
                      INSERT INTO bench_0.written (hk, id, body) VALUES (:hk, :id, repeat('v', 100));\n";

pub(super) fn run(
    target: &Target,
    options: &Options,
    size: RunSize,
    cores: Cores,
    print: Print<'_>,
) -> Result<CheckResult, LabError> {
    let runtime = runtime()?;
    let server = runtime.block_on(postgres::start(cores.server, None))?;
    let url = format!("postgres://{USER}@{}/postgres", server.address());
    // Creates the table for both sides.
    let dir = temp_dir(None)?;
    drop(open(dir.path(), Some(&url))?);
    let script = dir.path().join("insert.sql");
    fs::write(&script, SCRIPT).map_err(LabError::io("write a script"))?;
    let pgbench = |extra_args: [&str; 2]| -> Result<(u64, f64), LabError> {
        let address = server.address();
        let (host, port, clients) =
            (address.ip().to_string(), address.port().to_string(), WRITERS.to_string());
        let script = script.display().to_string();
        let args = [
            "-h", &host, "-p", &port, "-U", USER, "-c", &clients, "-j", "1", "-n", "-M", "prepared", "-f",
            &script,
        ];
        let args = args.iter().chain(&extra_args).chain(&["postgres"]).map(Into::into).collect();
        let (binary, args) = pinned(&PGBENCH.find()?, args, cores.load);
        let output = Command::new(binary).args(args).stdin(Stdio::null()).output();
        let output = output.map_err(LabError::io("run pgbench"))?;
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        parse_pgbench(&text).ok_or_else(|| LabError::ProcessFailed {
            name: "pgbench".to_owned(),
            status: output.status,
            output: text + &String::from_utf8_lossy(&output.stderr),
        })
    };
    // Opening the connections is expensive and happens only once, so measure it and subtract it.
    let (connect_cpu, _) = measure_cpu(&server, || pgbench(["-t", "1"]))?;
    let seconds = size.duration.as_secs().max(1).to_string();
    let (mut pairs, mut per_second) = (Vec::new(), Vec::new());
    for _ in 0..options.rounds {
        let (ours, stats) = measure_cpu(&server, || write_for(&url, cores.load, None, size.duration))?;
        let (baseline, (rows, rate)) = measure_cpu(&server, || pgbench(["-T", &seconds]))?;
        pairs.push(RoundPair {
            ours: Cost { operations: counted_rows(stats.rows, options) as u64, cpu: ours },
            baseline: Cost { operations: rows, cpu: baseline.saturating_sub(connect_cpu) },
        });
        per_second.push((counted_rows(stats.rows, options) / stats.seconds, rate));
    }
    let rounds = per_second.len() as f64;
    let [ours, baseline] = [
        per_second.iter().map(|(ours, _)| ours).sum::<f64>(),
        per_second.iter().map(|(_, baseline)| baseline).sum(),
    ]
    .map(|sum| sum / rounds);
    print(&format!(
        "  PostgreSQL: {ours:.0} rows/s through the store, {baseline:.0} by pgbench with {WRITERS} connections ({:.2} ×); CPU time covers server and clients",
        ours / baseline
    ));
    let evaluation = evaluate(target, &pairs, options.full);
    options.figures.evaluated("postgresql", Some("pgbench"), target, &evaluation);
    Ok(report_rounds("rows on PostgreSQL", target, &evaluation, print))
}

/// CPU time used by the server and by the processes that `work` starts and waits for.
fn measure_cpu<T>(
    server: &Server,
    work: impl FnOnce() -> Result<T, LabError>,
) -> Result<(Duration, T), LabError> {
    let cpu_time = || {
        cpu::wait_for_stable_children(server.pid())?;
        Ok::<_, LabError>(cpu::process_tree_time(server.pid())? + cpu::reaped_children_time()?)
    };
    let before = cpu_time()?;
    let result = work()?;
    Ok(((cpu_time()? - before).total(), result))
}

/// Parses pgbench's transaction count and rate. Returns `None` if any transaction failed.
pub(crate) fn parse_pgbench(text: &str) -> Option<(u64, f64)> {
    let after =
        |label: &str| text.lines().find_map(|line| line.strip_prefix(label))?.split_whitespace().next();
    let rows = after("number of transactions actually processed:")?.split('/').next()?.parse().ok()?;
    let all_succeeded = after("number of failed transactions:").is_none_or(|failures| failures == "0");
    all_succeeded.then_some((rows, after("tps =")?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::parse_pgbench;

    #[test]
    fn parses_pgbench_output_and_rejects_failures() {
        let text = "number of transactions actually processed: 1234\nnumber of failed transactions: 0 (0.000%)\n\
                    initial connection time = 50 ms\ntps = 617.25 (without initial connection time)\n";
        assert_eq!(parse_pgbench(text), Some((1234, 617.25)));
        assert_eq!(parse_pgbench(&text.replace(": 0 (0", ": 1 (0")), None);
        assert_eq!(parse_pgbench(&text.replace("1234", "64/64")), Some((64, 617.25)));
    }
}
