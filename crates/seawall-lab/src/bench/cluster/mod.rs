//! Cluster benchmark: writes to a PostgreSQL across a network, from one and three processes, beside pgbench.
//!
//! ```text
//! database.rs   PostgreSQL behind a delay or with a distant standby; pgbench
//! fleet.rs      processes that share a database, and their clients
//! writes.rs     write rates
//! delivery.rs   the time until a chat message reaches a session on another process
//! ```
//!
//! Waiting limits these rates, not the CPU, so they are compared per second and nothing is pinned.

mod database;
mod delivery;
mod fleet;
mod writes;

use self::database::{Database, Distance};
use super::evaluation::Verdict;
use super::operations::Operation;
use super::outcome::verdict_label;
use super::targets::ClusterTargets;
use super::{MISS_HINT, Options, Print};
use crate::LabError;

const CLIENTS_PER_PROCESS: usize = 4;
/// Each row with the number of other clients that write to the channel.
const DELIVERIES: [(&str, usize); 2] = [("delivery/10ms", 0), ("delivery/10ms-busy", CLIENTS_PER_PROCESS)];
const WRITES: [(&str, Operation); 4] = [
    ("links", Operation::CreateLink),
    ("chat", Operation::SendMessage),
    ("graph", Operation::AddEdge),
    ("feed", Operation::Post),
];

struct Row {
    id: String,
    operation: Operation,
    distance: Distance,
}

fn write_rows() -> Vec<Row> {
    let mut rows = Vec::new();
    for (system, operation) in WRITES {
        for distance in Distance::ALL {
            rows.push(Row { id: format!("{system}/{}", distance.name()), operation, distance });
        }
    }
    rows
}

pub(super) fn rows() -> Vec<String> {
    write_rows().into_iter().map(|row| row.id).chain(DELIVERIES.map(|(id, _)| id.to_owned())).collect()
}

pub(super) async fn run(
    targets: &ClusterTargets,
    options: &Options,
    print: Print<'_>,
) -> Result<Verdict, LabError> {
    print(&format!(
        "cluster: writes to PostgreSQL by {CLIENTS_PER_PROCESS} clients per process, against pgbench's single-row inserts"
    ));
    print(&format!(
        "  {} alternating rounds of {} s per side",
        options.rounds,
        options.duration.as_secs_f64()
    ));
    options.print_faults(
        "our writes are replaced by pgbench",
        "each of our writes is sent twice and counted once",
        print,
    );

    // A smoke run takes the diagonal of the table: each system and each distance once.
    let step = if options.full || !options.only.0.is_empty() { 1 } else { Distance::ALL.len() + 1 };
    let mut verdicts = Vec::new();
    for row in write_rows().iter().step_by(step).filter(|row| options.only.includes(&row.id)) {
        verdicts.extend(writes::run(row, targets, options, print).await?);
    }
    for (id, others) in DELIVERIES.into_iter().step_by(step).filter(|(id, _)| options.only.includes(id)) {
        let database = Database::start(Distance::Far).await?;
        verdicts.push(delivery::run(id, others, &database, &targets.delivery, options, print).await?);
    }

    if verdicts.is_empty() {
        print("cluster: these rows have no targets");
        return Ok(Verdict::NotEvaluated);
    }
    let verdict = Verdict::overall(&verdicts);
    if verdict == Verdict::Missed {
        print(MISS_HINT);
    }
    let met = verdicts.iter().filter(|verdict| **verdict == Verdict::Met).count();
    print(&format!("cluster: {}: {met} of {} targets met", verdict_label(verdict), verdicts.len()));
    Ok(verdict)
}
