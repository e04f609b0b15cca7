//! The same rows on PostgreSQL: through the store, and by pgbench with a connection for each writer.

use std::fs;
use std::process::{Command, Stdio};
use std::time::Duration;

use super::writers::{WRITERS, counted, write_for};
use super::{Options, Row, Size, folder, judged, open};
use crate::LabError;
use crate::bench::bars::Bar;
use crate::bench::cpu;
use crate::bench::judge::{Cost, Pair, judge};
use seawall_testkit::servers::Server;
use seawall_testkit::servers::postgres::{self, USER};
use seawall_testkit::servers::program::{Cores, Program, pinned, postgres_folders};

const PGBENCH: Program = Program { name: "pgbench", package: "postgresql" };
/// The same row, anywhere in the same table.
const SCRIPT: &str = "\\set hk random(-4000000000000000000, 4000000000000000000)\n\
                      \\set id random(1, 4611686018427387903)\n\
                      INSERT INTO bench_0.written (hk, id, body) VALUES (:hk, :id, repeat('v', 100));\n";

pub(super) fn run(
    bar: &Bar,
    options: &Options,
    size: Size,
    cores: Cores,
    say: &mut dyn FnMut(String),
) -> Result<Row, LabError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(LabError::io("start a runtime"))?;
    let server = runtime.block_on(postgres::start(cores.server, None))?;
    let url = format!("postgres://{USER}@{}/postgres", server.address());
    // Makes the table for both.
    let beside = folder(None)?;
    drop(open(beside.path(), Some(&url))?);
    let script = beside.path().join("insert.sql");
    fs::write(&script, SCRIPT).map_err(LabError::io("write a script"))?;
    let pgbench = |how: [&str; 2]| -> Result<(u64, f64), LabError> {
        let address = server.address();
        let (host, port, clients) =
            (address.ip().to_string(), address.port().to_string(), WRITERS.to_string());
        let script = script.display().to_string();
        let args = [
            "-h", &host, "-p", &port, "-U", USER, "-c", &clients, "-j", "1", "-n", "-M", "prepared", "-f",
            &script,
        ];
        let args = args.iter().chain(&how).chain(&["postgres"]).map(Into::into).collect();
        let (binary, args) = pinned(&PGBENCH.find_among(postgres_folders())?, args, cores.load);
        let said = Command::new(binary).args(args).stdin(Stdio::null()).output();
        let said = said.map_err(LabError::io("run pgbench"))?;
        let text = String::from_utf8_lossy(&said.stdout).into_owned();
        told(&text).ok_or_else(|| LabError::Failed {
            name: "pgbench".to_owned(),
            status: said.status,
            output: text + &String::from_utf8_lossy(&said.stderr),
        })
    };
    // A connection each costs the server much, and is made once.
    let (connecting, _) = cost(&server, || pgbench(["-t", "1"]))?;
    let seconds = size.time.as_secs().max(1).to_string();
    let (mut pairs, mut per_second) = (Vec::new(), Vec::new());
    for _ in 0..options.rounds {
        let (ours, work) = cost(&server, || write_for(&url, cores.load, None, size.time))?;
        let (theirs, (rows, rate)) = cost(&server, || pgbench(["-T", &seconds]))?;
        pairs.push(Pair {
            ours: Cost { operations: counted(work.rows, options) as u64, cpu: ours },
            theirs: Cost { operations: rows, cpu: theirs.saturating_sub(connecting) },
        });
        per_second.push((counted(work.rows, options) / work.seconds, rate));
    }
    let rounds = per_second.len() as f64;
    let [ours, theirs] = [
        per_second.iter().map(|(ours, _)| ours).sum::<f64>(),
        per_second.iter().map(|(_, theirs)| theirs).sum(),
    ]
    .map(|sum| sum / rounds);
    say(format!(
        "  PostgreSQL: {ours:.0} rows/s through the store, {theirs:.0} by pgbench with {WRITERS} connections ({:.2} ×); CPU \
         time of server and clients",
        ours / theirs
    ));
    Ok(judged("rows on PostgreSQL", bar, &judge(bar, &pairs, options.full), say))
}

/// CPU time of the server and of the processes that `work` starts and waits for.
fn cost<T>(server: &Server, work: impl FnOnce() -> Result<T, LabError>) -> Result<(Duration, T), LabError> {
    let used = || Ok::<_, LabError>(cpu::used_by_family(server.pid())? + cpu::used_by_ended_children()?);
    let before = used()?;
    let done = work()?;
    Ok(((used()? - before).total(), done))
}

/// Transactions and their rate, as pgbench tells them; none if any failed.
fn told(text: &str) -> Option<(u64, f64)> {
    let after =
        |label: &str| text.lines().find_map(|line| line.strip_prefix(label))?.split_whitespace().next();
    let rows = after("number of transactions actually processed:")?.split('/').next()?.parse().ok()?;
    let failed = after("number of failed transactions:").is_none_or(|failed| failed == "0");
    failed.then_some((rows, after("tps =")?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::told;

    #[test]
    fn transactions_and_rate_are_read_and_failures_seen() {
        let text = "number of transactions actually processed: 1234\nnumber of failed transactions: 0 (0.000%)\n\
                    initial connection time = 50 ms\ntps = 617.25 (without initial connection time)\n";
        assert_eq!(told(text), Some((1234, 617.25)));
        assert_eq!(told(&text.replace(": 0 (0", ": 1 (0")), None);
        assert_eq!(told(&text.replace("1234", "64/64")), Some((64, 617.25)));
    }
}
