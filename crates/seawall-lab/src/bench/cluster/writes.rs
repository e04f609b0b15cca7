//! One row: the write rates of one and three processes, each beside pgbench with as many clients.

use super::database::{Database, Distance};
use super::fleet::Fleet;
use super::{CLIENTS_PER_PROCESS, Row};
use crate::LabError;
use crate::bench::estimate::Estimate;
use crate::bench::evaluation::{Verdict, evaluate_ratios};
use crate::bench::operations::Operation;
use crate::bench::outcome::verdict_label;
use crate::bench::schedule::turns;
use crate::bench::targets::ClusterTargets;
use crate::bench::{InjectedFault, Options, Print};

struct Side {
    id: &'static str,
    processes: usize,
    /// `None` for pgbench.
    fleet: Option<Fleet>,
    /// Writes per second in each round.
    rates: Vec<f64>,
}

/// Returns the verdicts of the row's targets, if it has any.
pub(super) async fn run(
    row: &Row,
    targets: &ClusterTargets,
    options: &Options,
    print: Print<'_>,
) -> Result<Vec<Verdict>, LabError> {
    let database = Database::start(row.distance).await?;
    let round_trip = database.round_trip * 1e3;
    print(&format!("{}: a round trip takes {round_trip:.1} ms", row.id));
    options.figures.plain(&format!("{}/round-trip", row.id), "ms", [round_trip]);

    let sides = measure(row.operation, &database, options).await?;
    for Side { id, rates, .. } in &sides {
        print(&format!("  {id:<12}{} per second", Estimate::of(rates)));
        options.figures.plain(&format!("{}/{id}", row.id), "per second", rates.iter().copied());
    }

    let [pgbench_one, one, three, pgbench_three] = &sides;
    let has_targets = row.operation == Operation::CreateLink && row.distance == Distance::Far;
    let mut verdicts = Vec::new();
    for (name, ours, theirs, baseline, target) in [
        ("1 process", one, pgbench_one, "pgbench", &targets.links),
        ("3 processes", three, pgbench_three, "pgbench", &targets.links),
        ("scaling", three, one, "1 process", &targets.scaling),
    ] {
        let id = format!("{}/{name}", row.id);
        let ratios = Vec::from_iter(ours.rates.iter().zip(&theirs.rates).map(|(ours, theirs)| ours / theirs));
        if !has_targets {
            print(&format!("  {name}, × {baseline}: {}", Estimate::of(&ratios)));
            options.figures.ratio(&id, "× rate", ratios);
            continue;
        }

        let evaluation = evaluate_ratios(target, ratios, None, options.full);
        let label = verdict_label(evaluation.verdict);
        print(&format!("  {name}, × {baseline}: {}: {label}", evaluation.describe(target)));
        options.figures.evaluated(&id, Some(baseline), target, &evaluation);
        verdicts.push(evaluation.verdict);
    }
    Ok(verdicts)
}

async fn measure(
    operation: Operation,
    database: &Database,
    options: &Options,
) -> Result<[Side; 4], LabError> {
    // In this order, the two sides of every ratio run one after the other.
    let mut sides = [("pgbench/1", 1), ("seawall/1", 1), ("seawall/3", 3), ("pgbench/3", 3)]
        .map(|(id, processes)| Side { id, processes, fleet: None, rates: Vec::new() });
    if !options.injects(InjectedFault::Itself) {
        for side in &mut sides[1..3] {
            let fleet = side.fleet.insert(Fleet::start(operation, side.processes, database, options).await?);
            // Opens connections and prepares statements.
            fleet.rate(options.duration).await?;
        }
    }

    for round in 0..options.rounds {
        for side in turns(round, &mut sides) {
            let rate = match &mut side.fleet {
                Some(fleet) => fleet.rate(options.duration).await?,
                None => database.pgbench(side.processes * CLIENTS_PER_PROCESS, options.duration).await?,
            };
            side.rates.push(rate);
        }
    }
    Ok(sides)
}
