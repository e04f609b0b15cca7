//! GeoDNS against gdnsd's geoip plugin: the same zone and prefix table, under dnsperf.

mod dnsperf;
mod sides;

use seawall_testkit::servers::program::Cores;

use super::comparison::{Round, WARM_UP, measure_round};
use super::evaluation::{Verdict, evaluate, pair_up};
use super::outcome::verdict_label;
use super::targets::Target;
use super::{InjectedFault, MISS_HINT, Options, Print, report};
use crate::LabError;
use crate::bench::schedule::turns;

pub(super) async fn run(
    target: &Target,
    options: &Options,
    cores: Cores,
    print: Print<'_>,
) -> Result<Verdict, LabError> {
    let (names, networks) = (sides::NAMES, sides::NETWORKS);
    print(&format!(
        "geodns: UDP queries with a client subnet against gdnsd; {names} names, {networks} networks"
    ));
    print(&format!(
        "  {} alternating rounds of {} s per side; {}",
        options.rounds,
        options.duration.as_secs_f64(),
        cores.describe()
    ));
    options.print_faults(
        "our side is replaced by a second gdnsd",
        "two of our responses count as one",
        print,
    );
    let ours = match options.injects(InjectedFault::Itself) {
        true => sides::gdnsd(cores).await?,
        false => sides::seawall(options, cores).await?,
    };
    let (sides, mut rounds) = ([ours, sides::gdnsd(cores).await?], [Vec::new(), Vec::new()]);
    for side in &sides {
        sides::verify(side).await?;
        if options.full {
            dnsperf::run(side, WARM_UP, cores.load)?;
        }
    }
    for round in 0..options.rounds {
        for (side, rounds) in turns(round, sides.iter().zip(&mut rounds)) {
            rounds
                .push(measure_round(side, async { dnsperf::run(side, options.duration, cores.load) }).await?);
        }
    }
    if options.injects(InjectedFault::SlowServer) {
        rounds[0].iter_mut().for_each(|round| round.load.requests /= 2);
    }
    print(&report::header_row());
    for (side, rounds) in sides.iter().zip(&rounds) {
        print(&report::row(side, rounds)?);
    }
    let pairs = pair_up(rounds[0].iter().map(Round::cost).zip(rounds[1].iter().map(Round::cost)));
    let evaluation = evaluate(target, &pairs, options.full);
    options.figures.rounds("seawall", &rounds[0]);
    options.figures.rounds("gdnsd", &rounds[1]);
    options.figures.evaluated("queries", Some("gdnsd"), target, &evaluation);
    if evaluation.verdict == Verdict::Missed {
        print(MISS_HINT);
    }
    let label = verdict_label(evaluation.verdict);
    print(&format!("geodns: {label}: queries per CPU-second against gdnsd {}", evaluation.describe(target)));
    Ok(evaluation.verdict)
}
