//! Feed benchmark: home feeds, against the same feed served from PostgreSQL alone.
//!
//! ```text
//! dataset.rs    users, follows and posts, generated from one seed
//! seawall.rs    loads and queries the registry, graph and feed
//! postgres.rs   loads and queries PostgreSQL
//! report.rs     prints the results
//! ```
//!
//! A round makes full passes over all readers until its time is up. A cache-miss round clears the cache
//! before each pass. Every round therefore has the same mix of short and long feeds, and [`Feed::metric`]
//! confirms that pages were hits or misses as intended.
//!
//! One row is measured while others write: the clients post and react between their pages. Every reader follows the
//! authors of the posts, and the reactions go to posts on the readers' pages, so feeds and cached posts keep changing.
//!
//! The cost of ranking is a difference: feeds built with the ranker, minus the same feeds built at
//! degradation level 2, which skips it.
//!
//! [`InjectedFault::Itself`] replaces our side with a second PostgreSQL. [`InjectedFault::SlowServer`] sends
//! each of our requests twice and counts it once.

mod dataset;
mod postgres;
mod report;
mod seawall;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::try_join_all;
use seawall_net::clock::SystemClock;
use seawall_policy::Clock;

use super::cpu::{self, CpuTime};
use super::evaluation::Verdict;
use super::outcome::{Outcome, UsageSnapshot};
use super::postgres::Connection;
use super::targets::FeedTargets;
use super::transport::Transport;
use super::{InjectedFault, Options, Print};
use crate::LabError;
use dataset::{Dataset, Scale};
pub(super) use seawall::SETTINGS;
use seawall::{Feed, Order};
use seawall_testkit::servers::program::Cores;
use seawall_testkit::servers::{Server, postgres as database};

const PAGE_SIZE: usize = 20;
/// Concurrent clients, each with one request in flight.
const CLIENTS: usize = 64;
/// Readers that all other readers follow during the fan-out measurement.
const AUTHORS: usize = 16;
/// Pages per write in the row with writes.
const PAGES_PER_WRITE: u64 = 100;
/// Rounds of the measurements that have no target.
const EXTRA_ROUNDS: u32 = 8;
const PAGES: &str = "pages";
const WHILE_WRITING: &str = "hit-while-writing";
/// Level 2 considers half as many posts, so readers with more are excluded when it is compared with level 0.
const LEVEL_2_CANDIDATES_MAX: usize = 250;

/// Dataset size and round duration.
#[derive(Debug, Clone, Copy)]
struct RunSize {
    scale: Scale,
    duration: Duration,
}

impl RunSize {
    fn from_options(options: &Options) -> RunSize {
        let duration = options.duration;
        let (users, readers, duration) = match () {
            () if !options.full => (400, 8, Duration::from_millis(100)),
            () if options.quick => (10_000, 300, duration),
            () => (100_000, 400, duration),
        };
        RunSize { scale: Scale { users, readers }, duration }
    }
}

/// Whether pages are served from the cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CacheMode {
    /// The feed is cached.
    Hit,
    /// The feed is cached, and the clients also write.
    HitWhileWriting,
    /// The feed is built first.
    Miss(Order),
}

#[derive(Debug)]
enum Backend {
    Ours(Rc<Feed>),
    Database(Server),
}

#[derive(Debug)]
enum Client {
    Ours(Rc<Feed>, Transport),
    Database(Connection),
}

#[derive(Debug)]
struct Side {
    name: &'static str,
    clients: Vec<Client>,
    backend: Backend,
    /// Every request is sent twice, and counted once.
    is_slowed: bool,
}

/// Measurements specific to our side, which have no baseline.
#[derive(Debug)]
struct Internals {
    /// Bytes per cached feed.
    feed_bytes: f64,
    /// CPU microseconds of ranking per candidate post.
    ranking_micros: f64,
    /// Per round: posts, deliveries, and the CPU time of both.
    fan_out: Vec<(u64, u64, Duration)>,
}

/// The rounds of both sides.
#[derive(Debug, Default)]
struct Results {
    hits: Vec<Outcome>,
    misses: Vec<Outcome>,
    baseline: Vec<Outcome>,
}

pub(super) fn rows() -> Vec<String> {
    [PAGES, WHILE_WRITING].map(str::to_owned).into()
}

pub(super) async fn run(
    targets: &FeedTargets,
    options: &Options,
    cores: Cores,
    print: Print<'_>,
) -> Result<Verdict, LabError> {
    let (size, clock) = (RunSize::from_options(options), SystemClock::new());
    let dataset = Dataset::generate(size.scale, clock.wall().0 / 1_000);
    report::header(&dataset, options, size, cores, print);
    let mut ours = if options.injects(InjectedFault::Itself) {
        Side::database("second PostgreSQL", &dataset, cores).await?
    } else {
        Side::ours(&dataset, options, cores).await?
    };
    ours.is_slowed = options.injects(InjectedFault::SlowServer);

    let runner = Runner { dataset: &dataset, clock: &clock, duration: size.duration };
    let feed = ours.feed();
    let mut evaluations = Vec::new();
    let mut internals = None;
    if options.only.includes(PAGES) {
        let mut baseline = Side::database("PostgreSQL", &dataset, cores).await?;
        let results = runner.measure_pages(&mut ours, &mut baseline, options).await?;
        evaluations.extend(report::pages(targets, &results, (ours.name, baseline.name), options, print));
        if let Some(feed) = &feed {
            internals =
                Some(runner.measure_internals(&mut ours, feed, options.rounds.min(EXTRA_ROUNDS)).await?);
        }
    }
    let Some(feed) = feed else { return Ok(report::summary(&evaluations, print)) };

    // From here on, every reader follows the authors and has a cached feed.
    feed.follow_authors(runner.authors()).await?;
    feed.clear_cache().await?;
    feed.warm_cache().await?;
    if options.only.includes(WHILE_WRITING) {
        let rounds = runner.measure_while_writing(&mut ours, &feed, options.rounds).await?;
        evaluations.push(report::while_writing(targets, &rounds, options, print));
    }
    if let Some(mut internals) = internals {
        internals.fan_out =
            runner.measure_fan_out(&mut ours, &feed, options.rounds.min(EXTRA_ROUNDS)).await?;
        report::internals(&internals, print);
        report::record_internals(&internals, options);
    }
    Ok(report::summary(&evaluations, print))
}

impl Side {
    async fn ours(dataset: &Dataset, options: &Options, cores: Cores) -> Result<Side, LabError> {
        let feed = Rc::new(Feed::start(dataset, options, cores).await?);
        feed.pin_level(0).await?;
        feed.warm_cache().await?;
        let mut clients = Vec::new();
        for _ in 0..CLIENTS {
            clients.push(Client::Ours(feed.clone(), feed.connect().await?));
        }
        Ok(Side { name: "seawall feed", clients, backend: Backend::Ours(feed), is_slowed: false })
    }

    async fn database(name: &'static str, dataset: &Dataset, cores: Cores) -> Result<Side, LabError> {
        let server = database::start(cores.server, None).await?;
        postgres::load(server.address(), dataset).await?;
        let mut clients = Vec::new();
        for _ in 0..CLIENTS {
            clients.push(Client::Database(postgres::connect(server.address()).await?));
        }
        Ok(Side { name, clients, backend: Backend::Database(server), is_slowed: false })
    }

    fn feed(&self) -> Option<Rc<Feed>> {
        match &self.backend {
            Backend::Ours(feed) => Some(feed.clone()),
            Backend::Database(_) => None,
        }
    }

    fn cpu_time(&self) -> Result<CpuTime, LabError> {
        cpu::process_tree_time(match &self.backend {
            Backend::Ours(feed) => feed.server.pid(),
            Backend::Database(server) => server.pid(),
        })
    }
}

struct Runner<'a> {
    dataset: &'a Dataset,
    clock: &'a SystemClock,
    duration: Duration,
}

impl Runner<'_> {
    fn deadline(&self) -> u64 {
        self.clock.now().0 + self.duration.as_nanos() as u64
    }

    /// Requests a page for each of `readers`, in repeated passes.
    async fn round(&self, side: &mut Side, mode: CacheMode, readers: &[usize]) -> Result<Outcome, LabError> {
        let feed = side.feed();
        let feeds_built = async || match &feed {
            Some(feed) => feed.metric(r#"seawall_feed_homes_total{how="made"}"#).await,
            None => Ok(0),
        };
        let (built_before, latencies) = (feeds_built().await?, RefCell::new(Vec::new()));
        let (order, repeats) = (mode.order(), if side.is_slowed { 2 } else { 1 });
        let start = UsageSnapshot::now(self.clock, side.cpu_time()?)?;
        let (deadline, pages) = (self.deadline(), Cell::new(0));
        while self.clock.now().0 < deadline {
            if let (Some(feed), CacheMode::Miss(_)) = (&feed, mode) {
                feed.clear_cache().await?;
            }
            let next = Cell::new(0);
            let clients = side.clients.iter_mut().map(async |client| {
                while let Some(reader) = readers.get(next.replace(next.get() + 1)) {
                    let sent_at = self.clock.now().0;
                    for _ in 0..repeats {
                        match client {
                            Client::Ours(feed, transport) => feed.home(transport, *reader, order).await?,
                            Client::Database(database) => {
                                postgres::home(database, self.dataset.readers[*reader].0).await?;
                            }
                        }
                    }
                    let elapsed = self.clock.now().0 - sent_at;
                    latencies.borrow_mut().push(u32::try_from(elapsed).unwrap_or(u32::MAX));
                    if let (Client::Ours(feed, transport), CacheMode::HitWhileWriting) = (&mut *client, mode)
                        && pages.replace(pages.get() + 1) % PAGES_PER_WRITE == 0
                    {
                        feed.write(transport, AUTHORS.min(readers.len())).await?;
                    }
                }
                Ok::<_, LabError>(())
            });
            try_join_all(clients).await?;
        }
        let after = UsageSnapshot::now(self.clock, side.cpu_time()?)?;
        let outcome = start.outcome(&after, side.name, latencies.into_inner())?;
        let actual = feeds_built().await? - built_before;
        let expected = if matches!(mode, CacheMode::Miss(_)) { outcome.operations } else { 0 };
        if feed.is_some() && actual != expected {
            let request = format!("{} pages", outcome.operations);
            let actual = format!("{actual} feeds built");
            return Err(LabError::wrong_response(side.name, &request, actual, &expected.to_string()));
        }
        Ok(outcome)
    }

    fn authors(&self) -> usize {
        AUTHORS.min(self.dataset.readers.len())
    }

    async fn measure_pages(
        &self,
        ours: &mut Side,
        baseline: &mut Side,
        options: &Options,
    ) -> Result<Results, LabError> {
        let readers = Vec::from_iter(0..self.dataset.readers.len());
        let mut results = Results::default();
        for round in 0..options.rounds + u32::from(options.full) {
            let hits = self.round(ours, CacheMode::Hit, &readers).await?;
            let misses = self.round(ours, CacheMode::Miss(Order::Ranked), &readers).await?;
            let baseline_round = self.round(baseline, CacheMode::Hit, &readers).await?;
            // In a full run, the first round is a warm-up.
            if round > 0 || !options.full {
                results.hits.push(hits);
                results.misses.push(misses);
                results.baseline.push(baseline_round);
            }
        }
        Ok(results)
    }

    /// Returns the rounds with writes, and those without.
    async fn measure_while_writing(
        &self,
        side: &mut Side,
        feed: &Feed,
        rounds: u32,
    ) -> Result<[Vec<Outcome>; 2], LabError> {
        let readers = Vec::from_iter(0..self.dataset.readers.len());
        let mut writing = Vec::new();
        let mut idle = Vec::new();
        for _ in 0..rounds {
            idle.push(self.round(side, CacheMode::Hit, &readers).await?);

            // What the writes leave to do is their cost, and must not slow the next idle round.
            let before = side.cpu_time()?;
            let outcome = self.round(side, CacheMode::HitWhileWriting, &readers).await?;
            feed.wait_for_fan_out().await?;
            writing.push(Outcome { cpu: side.cpu_time()? - before, ..outcome });
            feed.warm_cache().await?;
        }
        Ok([writing, idle])
    }

    /// Measures cache size and ranking cost, which only our side has.
    async fn measure_internals(
        &self,
        side: &mut Side,
        feed: &Feed,
        rounds: u32,
    ) -> Result<Internals, LabError> {
        feed.wait_for_fan_out().await?;
        let bytes = feed.metric("seawall_feed_cache_bytes").await? as f64;
        let feed_bytes = bytes / feed.metric("seawall_feed_cache_feeds").await? as f64;

        let readers = &self.dataset.readers;
        let eligible: Vec<usize> =
            (0..readers.len()).filter(|reader| readers[*reader].1 <= LEVEL_2_CANDIDATES_MAX).collect();
        let candidates =
            eligible.iter().map(|reader| readers[*reader].1).sum::<usize>() as f64 / eligible.len() as f64;
        let mut micros = [0.0; 2];
        for _ in 0..rounds {
            for (sum, (level, order)) in micros.iter_mut().zip([(0, Order::Ranked), (2, Order::Latest)]) {
                feed.pin_level(level).await?;
                *sum +=
                    self.round(side, CacheMode::Miss(order), &eligible).await?.cost().micros_per_operation();
            }
        }
        feed.pin_level(0).await?;
        let ranking_micros = (micros[0] - micros[1]) / f64::from(rounds) / candidates;
        Ok(Internals { feed_bytes, ranking_micros, fan_out: Vec::new() })
    }

    async fn measure_fan_out(
        &self,
        side: &mut Side,
        feed: &Feed,
        rounds: u32,
    ) -> Result<Vec<(u64, u64, Duration)>, LabError> {
        let authors = self.authors();
        let mut fan_out = Vec::new();
        for _ in 0..rounds {
            let before = (feed.metric("seawall_feed_deliveries_total").await?, side.cpu_time()?);
            let (posts, deadline) = (Cell::new(0), self.deadline());
            let posting = side.clients.iter_mut().take(authors).enumerate().map(async |(author, client)| {
                while let (Client::Ours(feed, transport), true) =
                    (&mut *client, self.clock.now().0 < deadline)
                {
                    feed.post(transport, author).await?;
                    posts.set(posts.get() + 1);
                }
                Ok::<_, LabError>(())
            });
            try_join_all(posting).await?;
            feed.wait_for_fan_out().await?;
            let deliveries = feed.metric("seawall_feed_deliveries_total").await? - before.0;
            fan_out.push((posts.get(), deliveries, (side.cpu_time()? - before.1).total()));
        }
        Ok(fan_out)
    }
}

impl CacheMode {
    fn order(self) -> Order {
        match self {
            CacheMode::Hit | CacheMode::HitWhileWriting => Order::Ranked,
            CacheMode::Miss(order) => order,
        }
    }
}
