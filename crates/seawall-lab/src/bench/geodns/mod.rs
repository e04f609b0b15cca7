//! GeoDNS against gdnsd's geoip plugin: the same zone and prefix table, under dnsperf.

mod dnsperf;
mod sides;

use seawall_testkit::servers::program::Cores;

use super::comparison::{Round, WARM_UP_SECONDS, measure_round};
use super::evaluation::{Verdict, evaluate, pair_up};
use super::outcome::verdict_label;
use super::targets::Target;
use super::{InjectedFault, MISS_HINT, Options, Print, report};
use crate::LabError;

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
        options.seconds,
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
            dnsperf::run(side, WARM_UP_SECONDS, cores.load)?;
        }
    }
    for _ in 0..options.rounds {
        for (side, rounds) in sides.iter().zip(&mut rounds) {
            rounds
                .push(measure_round(side, async { dnsperf::run(side, options.seconds, cores.load) }).await?);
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
    print(&format!("  queries per CPU-second, ours / gdnsd, by round: {}", evaluation.by_round()));
    if evaluation.verdict == Verdict::Missed {
        print(MISS_HINT);
    }
    let (label, ratio, spread) =
        (verdict_label(evaluation.verdict), evaluation.ratio, evaluation.spread * 100.0);
    print(&format!(
        "geodns: {label}: {ratio:.2} × gdnsd, target ≥ {:.2}, spread {spread:.1} %",
        target.limit
    ));
    Ok(evaluation.verdict)
}
