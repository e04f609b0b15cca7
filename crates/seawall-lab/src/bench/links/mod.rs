//! Links benchmark: browsers visit random links among a million, against an nginx `map` of the same links.
//!
//! The `map` is the cheapest redirect available: a table in a web server's memory. It cannot add a link
//! without a reload and counts no clicks, so this benchmark shows what those features cost.
//!
//! Analytics store clicks in the background, also during the baseline's rounds and after the last one. All of that
//! CPU time is shared out among our rounds.

mod api;
mod dataset;
mod history;
mod report;

use std::time::Duration;

use seawall_testkit::servers::nginx::{self, Role};
use seawall_testkit::servers::program::Cores;
use seawall_testkit::servers::seawall::{Seawall, System};

use self::api::Api;
use self::dataset::{Dataset, HOST};
use self::report::Finding;
use super::comparison::{Round, Side, WARM_UP, measure_round};
use super::cpu::{self, CpuTime};
use super::evaluation::Verdict;
use super::targets::LinksTargets;
use super::wrk::{CONNECTIONS, Wrk};
use super::{InjectedFault, Options, Print};
use crate::LabError;
use crate::bench::schedule::turns;

#[derive(Debug, Clone, Copy)]
struct RunSize {
    links: usize,
    /// The links that are requested.
    visited: usize,
    /// Clicks of the link whose statistics are timed.
    history: u64,
}

impl RunSize {
    fn from_options(options: &Options) -> RunSize {
        match () {
            () if !options.full => RunSize { links: 1_000, visited: 500, history: 10_000 },
            () if options.quick => RunSize { links: 100_000, visited: 10_000, history: 1_000_000 },
            () => RunSize { links: 1_000_000, visited: 100_000, history: 10_000_000 },
        }
    }
}

/// A side with its own load generator, so that both get the same sequence of requests.
struct Contender {
    side: Side,
    load: Wrk,
    rounds: Vec<Round>,
    /// Redirects that clients have received, including those of the warm-up.
    received: u64,
    /// The most that can have been on their way when wrk stopped.
    in_flight_max: u64,
}

pub(super) async fn run(
    targets: &LinksTargets,
    options: &Options,
    cores: Cores,
    print: Print<'_>,
) -> Result<Verdict, LabError> {
    let size = RunSize::from_options(options);
    let dataset = Dataset::generate(size.links, size.visited);
    report::header(size, options, cores, print);
    let map = async |name| {
        Ok::<_, LabError>(Side::new(
            name,
            nginx::start(Role::Map { links: &dataset.links }, cores.server).await?,
        ))
    };
    let (mut side, seawall) = if options.injects(InjectedFault::Itself) {
        (map("second nginx map").await?, None)
    } else {
        let seawall = Seawall::start(&options.setup(&[System::Links], &[], cores)).await?;
        let (data, side) = (seawall.data(), Side::new("seawall links", seawall.into_server()));
        let api = Api(side.address);
        api.import(&dataset.links).await?;
        api.wait_until_indexed(size.links).await?;
        (side, Some((api, data)))
    };
    if options.injects(InjectedFault::SlowServer) {
        side.add_proxy_hop(cores).await?;
    }
    let mut ours = Contender::warm_up(side, &dataset, options, cores).await?;
    let mut baseline = Contender::warm_up(map("nginx map").await?, &dataset, options, cores).await?;

    let settle = async || match &seawall {
        Some((api, _)) => api.settle(dataset.unvisited()).await,
        None => Ok(Default::default()),
    };
    let (before, cpu_before) = (settle().await?, ours.side.cpu_time()?);
    for number in 0..options.rounds {
        for contender in turns(number, [&mut ours, &mut baseline]) {
            let round = contender.run(options.duration).await?;
            contender.rounds.push(round);
        }
    }
    let (after, cpu_after) = (settle().await?, ours.side.cpu_time()?);
    let background = cpu_after - cpu_before - ours.rounds.iter().map(|round| round.cpu).sum();
    share_out(background, &mut ours.rounds);

    let redirects = report::redirects(&targets.redirects, &ours, &baseline, options, print)?;
    let Some((api, data)) = &seawall else { return Ok(report::summary(&[redirects], print)) };
    let clicks = api.clicks(dataset.visited()).await?;
    check_clicks(clicks, after.served, ours.received, ours.in_flight_max)?;
    report::analytics(clicks, background, after.cache_misses - before.cache_misses, print);

    let times = history::measure(*api, data, &dataset.unvisited()[0], size.history).await?;
    let peak = cpu::peak_resident_bytes(ours.side.servers[0].pid())?;
    let findings = [
        redirects,
        Finding::memory(&targets.memory, peak, options),
        Finding::stats(&targets.stats, &times, options),
    ];
    Ok(report::summary(&findings, print))
}

impl Contender {
    /// Checks the response to every link that the load requests, which also fills a cache.
    async fn warm_up(
        side: Side,
        dataset: &Dataset,
        options: &Options,
        cores: Cores,
    ) -> Result<Contender, LabError> {
        api::check_redirects(&side, dataset.visited()).await?;
        let paths: Vec<String> = dataset.visited().iter().map(|(path, _)| path.clone()).collect();
        let load = Wrk::with_headers(HOST, &paths, &dataset::headers(), cores.load)?;
        let mut contender =
            Contender { side, load, rounds: Vec::new(), received: paths.len() as u64, in_flight_max: 0 };
        if options.full {
            contender.run(WARM_UP).await?;
        }
        Ok(contender)
    }

    async fn run(&mut self, duration: Duration) -> Result<Round, LabError> {
        let round = measure_round(&self.side, self.load.run(self.side.address, duration)).await?;
        self.received += round.load.requests;
        self.in_flight_max += u64::from(CONNECTIONS);
        Ok(round)
    }
}

/// Adds `cpu` to the rounds, in proportion to their requests.
fn share_out(cpu: CpuTime, rounds: &mut [Round]) {
    let requests: u64 = rounds.iter().map(|round| round.load.requests).sum();
    for round in rounds {
        let share = round.load.requests as f64 / requests as f64;
        round.cpu = round.cpu + CpuTime { user: cpu.user.mul_f64(share), system: cpu.system.mul_f64(share) };
    }
}

/// A server that loses clicks has done less work, so its run is void.
fn check_clicks(clicks: u64, served: u64, received: u64, in_flight_max: u64) -> Result<(), LabError> {
    if clicks == served && (received..=received + in_flight_max).contains(&served) {
        return Ok(());
    }
    Err(LabError::Void(format!(
        "the statistics show {clicks} clicks and the server's metrics {served} redirects; clients received \
         {received}, and at most {in_flight_max} more were on their way"
    )))
}

#[cfg(test)]
mod tests {
    use super::super::wrk::Summary;
    use super::*;

    #[test]
    fn run_is_void_unless_statistics_server_and_client_agree() {
        for (clicks, served, is_valid) in [
            (1000, 1000, true),
            (1064, 1064, true),
            (1009, 1010, false),
            (1011, 1010, false),
            (999, 999, false),
            (1065, 1065, false),
        ] {
            assert_eq!(check_clicks(clicks, served, 1000, 64).is_ok(), is_valid, "{clicks} {served}");
        }
    }

    #[test]
    fn all_background_time_is_added_to_the_rounds() {
        let cpu =
            |user, system| CpuTime { user: Duration::from_secs(user), system: Duration::from_secs(system) };
        let round = |requests| Round { load: Summary { requests, ..Summary::default() }, cpu: cpu(1, 1) };
        let mut rounds = [round(100), round(300)];
        share_out(cpu(8, 4), &mut rounds);
        assert_eq!(rounds.map(|round| round.cpu), [cpu(3, 2), cpu(7, 4)]);
    }
}
