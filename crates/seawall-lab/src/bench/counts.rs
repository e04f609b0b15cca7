//! System calls and user-space instructions per operation. Unlike times, they hardly depend on what else the machine
//! does, so they can show a small change between two builds.
//!
//! One client sends one request at a time, so nothing is batched. Callgrind counts the instructions, because most
//! virtual machines have no hardware counters.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use seawall_testkit::servers::nginx::{self, Role};
use seawall_testkit::servers::program::Program;
use seawall_testkit::servers::seawall::{Route, Seawall};

use super::evaluation::Verdict;
use super::operations::{Caller, HOST, Operation};
use super::transport::poll_until;
use super::{Options, Print};
use crate::LabError;

const OPERATIONS_PER_ROUND: u32 = 100;

pub(super) fn rows() -> Vec<String> {
    Operation::ALL.map(|operation| operation.id().to_owned()).into()
}

pub(super) async fn run(options: &Options, print: Print<'_>) -> Result<Verdict, LabError> {
    print(&format!(
        "counts: per operation, of all threads, in the lowest of {} rounds of {OPERATIONS_PER_ROUND}",
        options.rounds
    ));
    print(&format!("  {:<22}{:>14}{:>14}", "", "system calls", "instructions"));

    // An unoptimised build is too slow under Callgrind for most systems' deadlines.
    let limit = if options.full { usize::MAX } else { 1 };
    let selected = Operation::ALL.into_iter().filter(|operation| options.only.includes(operation.id()));
    for operation in selected.take(limit) {
        let calls = count(operation, Tool::Strace, options).await?;
        let instructions = count(operation, Tool::Callgrind, options).await?;

        let id = operation.id();
        options.figures.plain(&format!("{id}/system-calls"), "calls", [calls]);
        options.figures.plain(&format!("{id}/instructions"), "instructions", [instructions]);
        print(&format!("  {id:<22}{calls:>14.1}{instructions:>14.0}"));
    }
    Ok(Verdict::NotEvaluated)
}

/// Timers and cold caches only ever add to a count, so the lowest round is the most accurate.
async fn count(operation: Operation, tool: Tool, options: &Options) -> Result<f64, LabError> {
    let dir = tempfile::tempdir().map_err(LabError::io("create a temporary directory"))?;
    let origin = nginx::start(Role::Origin, None).await?;
    let mut setup = operation.setup(options);
    setup.routes.push(Route { host: HOST.to_owned(), backends: vec![origin.address()] });
    setup.settings.push(("up.workers", "1"));
    setup.binary = tool.wrap(&options.seawall, dir.path())?;
    let server = Seawall::start(&setup).await?.into_server();

    let mut caller = Caller::prepare(operation, server.address(), 0).await?;
    if tool == Tool::Callgrind {
        monitor_command(server.pid(), &["instrumentation", "on"])?;
    }

    let mut lowest = u64::MAX;
    // The first round also includes the start.
    for round in 0..=options.rounds {
        for _ in 0..OPERATIONS_PER_ROUND {
            call_with_retries(&mut caller).await?;
        }
        lowest = lowest.min(tool.take_count(server.pid(), dir.path(), round)?);
    }
    Ok(lowest as f64 / f64::from(OPERATIONS_PER_ROUND))
}

/// Callgrind stalls a process while it translates new code, so a lease can expire. Retries only add to a round's count.
async fn call_with_retries(caller: &mut Caller) -> Result<(), LabError> {
    let mut failure = None;
    let succeeds = async || {
        failure = caller.call().await.err();
        Ok::<_, LabError>(failure.is_none())
    };
    let result = poll_until("a request succeeds", succeeds).await;
    result.map_err(|timeout| failure.unwrap_or(timeout))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Tool {
    Strace,
    Callgrind,
}

impl Tool {
    /// Writes a script that runs `binary` under the tool, with the script's process id. The output goes to `dir`.
    fn wrap(self, binary: &Path, dir: &Path) -> Result<PathBuf, LabError> {
        let (name, flags) = match self {
            Tool::Strace => ("strace", "--daemonize --follow-forks --output-append-mode --output"),
            Tool::Callgrind => {
                ("valgrind", "--tool=callgrind --instr-atstart=no --fair-sched=yes --callgrind-out-file")
            }
        };
        let tool = Program { name }.find()?;
        let binary = fs::canonicalize(binary).map_err(LabError::io(format!("find {}", binary.display())))?;
        let [tool, output, binary] = [tool, dir.join("output"), binary].map(|path| quoted(&path));

        let script = dir.join("seawall");
        fs::write(&script, format!("#!/bin/sh\nexec {tool} {flags}={output} {binary} \"$@\"\n"))
            .and_then(|()| fs::set_permissions(&script, Permissions::from_mode(0o700)))
            .map_err(LabError::io("write a script"))?;
        Ok(script)
    }

    /// The count since the previous round.
    fn take_count(self, pid: u32, dir: &Path, round: u32) -> Result<u64, LabError> {
        let read = |name: &str| fs::read_to_string(dir.join(name)).map_err(LabError::io("read the counts"));
        if self == Tool::Strace {
            let log = read("output")?;
            fs::write(dir.join("output"), "").map_err(LabError::io("empty strace's log"))?;
            // A call takes two lines if another thread's call comes in between.
            return Ok(log.lines().filter(|line| !line.contains(" resumed>")).count() as u64);
        }

        monitor_command(pid, &["dump"])?;
        let dump = read(&format!("output.{}", round + 1))?;
        let total = dump.lines().find_map(|line| line.strip_prefix("totals: ")?.parse().ok());
        total.ok_or_else(|| LabError::parse("Callgrind's dump", "no totals"))
    }
}

fn quoted(path: &Path) -> String {
    format!("'{}'", path.to_string_lossy().replace('\'', r"'\''"))
}

fn monitor_command(pid: u32, command: &[&str]) -> Result<(), LabError> {
    let mut vgdb = Command::new(Program { name: "vgdb" }.find()?);
    vgdb.arg(format!("--pid={pid}")).arg("--cmd-time-out=60").args(command);
    let result = vgdb.output().map_err(LabError::io("run vgdb"))?;
    if result.status.success() {
        return Ok(());
    }
    let output = String::from_utf8_lossy(&result.stderr).into_owned();
    Err(LabError::ProcessFailed { name: "vgdb".to_owned(), status: result.status, output })
}
