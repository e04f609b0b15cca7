//! `cargo xtask soak`: runs tests and drills with larger counts, and third-party clients that are too slow to
//! build for every change. Every run, including a failed one, prints a row with its commit and seed.

use std::net::TcpStream;
use std::process::{Child, ExitStatus};
use std::time::Duration;

use serde_json::Value;

use crate::run::{self, Failure};
use crate::run_log::{Revision, RunRecord, print_row};

struct Soak {
    name: &'static str,
    kind: SoakKind,
    /// The numeric option, passed on to the drill. Usually a count.
    option: &'static str,
    /// The option's default value.
    default: u64,
    description: &'static str,
}

enum SoakKind {
    /// A drill, by its name in `seawall drill list`.
    Drill(&'static str),
    /// Clusters with simulated time, network and disks.
    Simulation,
    /// A third-party chat client: the directory of its crate, which is outside the workspace.
    ChatClient(&'static str),
}

const SOAKS: &[Soak] = &[
    Soak {
        name: "links-kills",
        kind: SoakKind::Drill("links-kill-moments"),
        option: "--kills",
        default: 50,
        description: "kill -9 links at seeded random times during writes: no acknowledged link is lost and no code \
             is issued twice",
    },
    Soak {
        name: "chat-kills",
        kind: SoakKind::Drill("chat-process-kill"),
        option: "--kills",
        default: 50,
        description: "kill -9 chat with 50 sessions connected: each receives exactly the stored history, once and \
             in order",
    },
    Soak {
        name: "graph-kills",
        kind: SoakKind::Drill("graph-process-kill"),
        option: "--kills",
        default: 50,
        description: "kill -9 the graph during writes across four databases: no acknowledged write is lost or \
             duplicated, counts match lists, inverses exist",
    },
    Soak {
        name: "feed-kills",
        kind: SoakKind::Drill("feed-process-kill"),
        option: "--kills",
        default: 50,
        description: "kill -9 feed and graph while users post: each acknowledged post appears once in every \
             follower's feed",
    },
    Soak {
        name: "registry-sim",
        kind: SoakKind::Simulation,
        option: "--seeds",
        default: 1000,
        description: "simulate registry clusters under faults: histories are linearizable, nodes converge, no \
             watcher misses a change",
    },
    Soak {
        name: "registry-histories",
        kind: SoakKind::Drill("registry-histories"),
        option: "--kills",
        default: 200,
        description: "kill, pause and partition three registry nodes while clients contend for keys: the history is \
             linearizable",
    },
    Soak {
        name: "registry-kills",
        kind: SoakKind::Drill("registry-leader-kill"),
        option: "--kills",
        default: 50,
        description: "kill -9 the registry's leader and followers in turn, then all nodes at once: measures write \
             downtime and data loss",
    },
    Soak {
        name: "registry-node-losses",
        kind: SoakKind::Drill("registry-node-lost"),
        option: "--kills",
        default: 20,
        description: "repeatedly destroy and replace one of three registry nodes, including its disk: writes never \
             stop",
    },
    Soak {
        name: "registry-minority-losses",
        kind: SoakKind::Drill("registry-minority-lost"),
        option: "--kills",
        default: 20,
        description: "repeatedly destroy and replace two of five registry nodes at once",
    },
    Soak {
        name: "registry-majority-losses",
        kind: SoakKind::Drill("registry-majority-lost"),
        option: "--kills",
        default: 20,
        description: "permanently lose two of three registry nodes and recover from the last data directory: \
             measures data loss and recovery time",
    },
    Soak {
        name: "registry-total-losses",
        kind: SoakKind::Drill("registry-all-lost"),
        option: "--kills",
        default: 20,
        description: "lose all registry nodes and their disks, then restore a new cluster from the newest backup",
    },
    Soak {
        name: "feed-levels",
        kind: SoakKind::Drill("feed-levels"),
        option: "--seed",
        default: 1,
        description: "fail the ranker, feed cache and graph in turn, with production timings: each degradation \
             level starts and ends once, and reads continue",
    },
    Soak {
        name: "chat-serenity",
        kind: SoakKind::ChatClient("crates/seawall/tests/clients/serenity"),
        option: "--rounds",
        default: 30,
        description: "repeatedly disconnect an unmodified serenity client: it resumes, or identifies again when it \
             must",
    },
];

/// The server's address in a client soak. The port is outside the ephemeral range.
const CHAT_ADDRESS: &str = "127.0.0.1:17020";
/// Connection attempts before giving up on the server.
const READY_ATTEMPTS_MAX: u32 = 300;
const READY_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The most values copied from a report into a row. The rest are in the drill's own output.
const COUNTS_MAX: usize = 24;

pub(crate) fn run(args: &[String]) -> Result<(), Failure> {
    let (soak, count, dirty) = parse(args)?;
    let revision = Revision::check(dirty)?;
    run::checked(&mut run::cargo(["build", "--workspace", "--bins"]))?;

    let outcome = match soak.kind {
        SoakKind::Drill(drill) => run_drill(drill, soak.option, count)?,
        SoakKind::Simulation => run_simulation(count)?,
        SoakKind::ChatClient(dir) => run_client(dir, count)?,
    };
    let Outcome { status, command, seed, counts } = outcome;
    let line = format!("soak {} {} {count}", soak.name, soak.option);
    print_row(&revision, &RunRecord { command: line, seed, passed: status.success(), counts })?;

    if status.success() {
        return Ok(());
    }
    let code = status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(1);
    Err(Failure { code, message: format!("`{command}`: {status}") })
}

struct Outcome {
    status: ExitStatus,
    /// For the failure message.
    command: String,
    seed: u64,
    counts: Vec<(String, String)>,
}

fn run_drill(name: &str, option: &str, count: u64) -> Result<Outcome, Failure> {
    let mut drill = run::command("target/debug/seawall");
    drill.args(["drill", "run", name, option, &count.to_string(), "--json"]);
    let (status, report) = run::capture_unchecked(&mut drill)?;
    print!("{report}");
    let command = run::display(&drill);
    let (seed, counts) =
        parse_report(&report).map_err(|reason| Failure::new(format!("`{command}` ({status}): {reason}")))?;
    Ok(Outcome { status, command, seed, counts })
}

/// Simulates clusters starting from seed 0. The output names any failing seed.
fn run_simulation(seeds: u64) -> Result<Outcome, Failure> {
    let mut simulation = run::command("target/debug/seawall-sim");
    simulation.args(["--seeds", &seeds.to_string(), "--json"]);
    let (status, report) = run::capture_unchecked(&mut simulation)?;
    print!("{report}");
    let command = run::display(&simulation);
    let numbers: Value = serde_json::from_str(report.lines().last().unwrap_or_default())
        .map_err(|e| Failure::new(format!("`{command}` ({status}): its report is not valid JSON: {e}")))?;
    let numbers = numbers.as_object().into_iter().flatten();
    let counts = numbers.map(|(name, value)| (name.clone(), value.to_string())).collect();
    Ok(Outcome { status, command, seed: 0, counts })
}

/// Starts chat in an empty directory and runs the client's checks against it. Nothing is random, so the seed
/// is 0.
fn run_client(dir: &str, rounds: u64) -> Result<Outcome, Failure> {
    let manifest = format!("{dir}/Cargo.toml");
    let target = "target/chat-client";
    let cargo_args = ["--locked", "--manifest-path", &manifest, "--target-dir", target];
    run::checked(run::cargo(["build"]).args(cargo_args))?;
    let data = format!("{target}/data");
    if let Err(error) = std::fs::remove_dir_all(&data)
        && error.kind() != std::io::ErrorKind::NotFound
    {
        return Err(Failure::new(format!("cannot empty {data}: {error}")));
    }
    let _server = Server::start(&data)?;
    let mut client = run::cargo(["run", "--quiet"]);
    client.args(cargo_args).args(["--", CHAT_ADDRESS, &rounds.to_string()]);
    let status = run::status(&mut client)?;
    let counts = vec![("connections lost".to_owned(), rounds.to_string())];
    Ok(Outcome { status, command: run::display(&client), seed: 0, counts })
}

/// A `seawall` process, killed on drop.
struct Server(Child);

impl Server {
    fn start(data: &str) -> Result<Server, Failure> {
        let listen = format!("chat.listen={CHAT_ADDRESS}");
        let mut command = run::command("target/debug/seawall");
        command.args(["up", "chat", "--data", data, "--set", &listen]);
        let server = Server(command.spawn().map_err(|e| run::cannot_run(&command, &e))?);
        for _ in 0..READY_ATTEMPTS_MAX {
            if TcpStream::connect(CHAT_ADDRESS).is_ok() {
                return Ok(server);
            }
            std::thread::sleep(READY_POLL_INTERVAL);
        }
        let command = run::display(&command);
        Err(Failure::new(format!("`{command}` is not accepting connections on {CHAT_ADDRESS}")))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // Ignore errors: the process may already have exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn parse(args: &[String]) -> Result<(&'static Soak, u64, bool), Failure> {
    let Some((name, options)) = args.split_first() else {
        return Err(Failure::usage(format!("missing soak name\n{}", list_soaks())));
    };
    let soak = SOAKS
        .iter()
        .find(|soak| soak.name == name)
        .ok_or_else(|| Failure::usage(format!("unknown soak `{name}`\n{}", list_soaks())))?;
    let (mut count, mut dirty) = (soak.default, false);
    let mut options = options.iter();
    while let Some(option) = options.next() {
        if option == "--dirty" {
            dirty = true;
        } else if option == soak.option {
            count = run::positive_number(option, options.next())?;
        } else {
            let accepted = soak.option;
            return Err(Failure::usage(format!("{name} accepts {accepted} N and --dirty, not `{option}`")));
        }
    }
    Ok((soak, count, dirty))
}

fn list_soaks() -> String {
    let lines: Vec<_> = SOAKS
        .iter()
        .map(|s| format!("  {} [{} {}]\n      {}", s.name, s.option, s.default, s.description))
        .collect();
    lines.join("\n")
}

/// Extracts the first repeat's seed, which replays the run, and the worst value of each measure.
fn parse_report(report: &str) -> Result<(u64, Vec<(String, String)>), String> {
    let report: Value =
        serde_json::from_str(report).map_err(|e| format!("its report is not valid JSON: {e}"))?;
    let seed = report["repeats"][0]["seed"].as_u64().ok_or("its report has no seed")?;
    let measures = report["measures"].as_array().ok_or("its report has no measures")?;
    let counts = measures
        .iter()
        .filter_map(|m| {
            Some((m["name"].as_str()?.to_owned(), format_measure(&m["worst"]["measured"], &m["unit"])?))
        })
        .take(COUNTS_MAX)
        .collect();
    Ok((seed, counts))
}

/// Formats a value with its unit. Whole numbers have no decimal point.
fn format_measure(measured: &Value, unit: &Value) -> Option<String> {
    let (number, unit) = (measured.as_f64()?, unit.as_str().unwrap_or_default());
    Some(format!("{number} {unit}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(line: &str) -> Vec<String> {
        line.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn soak_has_default_count_and_rejects_other_options() {
        let (soak, count, dirty) = parse(&args("links-kills")).unwrap();
        assert!(matches!(soak.kind, SoakKind::Drill("links-kill-moments")));
        assert_eq!((count, dirty), (50, false));
        assert_eq!(parse(&args("links-kills --kills 8 --dirty")).unwrap().1, 8);
        assert_eq!(parse(&args("links-kills --minutes 8")).err().unwrap().code, 2);
        assert_eq!(parse(&args("links-kills --kills none")).err().unwrap().code, 2);
        assert_eq!(parse(&args("no-such-soak")).err().unwrap().code, 2);
    }

    #[test]
    fn report_yields_seed_and_worst_measures() {
        let report = r#"{"repeats":[{"seed":18446744073709551615}],"measures":[
            {"name":"kills","unit":"kills","worst":{"measured":50.0}},
            {"name":"RPO","unit":"s","worst":{"measured":0.5}},
            {"name":"detection","unit":"s","worst":"not_measured"}]}"#;
        let (seed, counts) = parse_report(report).unwrap();
        assert_eq!(seed, u64::MAX);
        let names: Vec<_> = counts.iter().map(|(name, count)| format!("{name}: {count}")).collect();
        assert_eq!(names, ["kills: 50 kills", "RPO: 0.5 s"]);
    }

    #[test]
    fn report_without_seed_is_rejected() {
        assert!(parse_report(r#"{"kills":50}"#).is_err());
        assert!(parse_report("all is well").is_err());
    }
}
