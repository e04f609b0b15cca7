//! Home feeds, against the same feed from PostgreSQL alone.
//!
//! ```text
//! world.rs      users, whom they follow, what they posted, from one seed
//! ours.rs       registry, graph and feed: filled, and asked
//! postgres.rs   the same for PostgreSQL
//! report.rs     what is printed
//! ```
//!
//! A round goes over all readers, again and again until its time is over; where feeds are to be made, all are forgotten
//! before each time. So every round has the same mix of short and long feeds, and [`Feed::metric`] says whether pages came
//! about as they should.
//!
//! What ranking costs is a difference: feeds made with the ranker, less the same made at level 2, which does not ask it.
//!
//! [`Plant::Itself`] puts a second PostgreSQL in our place; [`Plant::SlowServer`] sends each request of ours twice and
//! counts it once.

mod ours;
mod postgres;
mod report;
mod world;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::mpsc::Sender;
use std::time::Duration;

use futures_util::future::try_join_all;
use seawall_net::clock::SystemClock;
use seawall_policy::Clock;

use super::bars::FeedBars;
use super::cpu::{self, Cpu};
use super::judge::Verdict;
use super::outcome::{Begun, Outcome};
use super::postgres::Connection;
use super::wire::Wire;
use super::{Options, Plant, on_the_loads_core};
use crate::LabError;
use ours::{Feed, Order};
use seawall_testkit::servers::program::Cores;
use seawall_testkit::servers::{Server, postgres as database};
use world::{Scale, World};

/// Posts of a page.
const PAGE: usize = 20;
/// Clients, each with one thing under way.
const CLIENTS: usize = 64;
/// Readers whom all others follow while fan-out is measured.
const AUTHORS: usize = 16;
/// Level 2 looks at half as many posts: readers with more are left out where it is compared with level 0.
const HALF: usize = 250;

/// How much a run does.
#[derive(Debug, Clone, Copy)]
struct Size {
    scale: Scale,
    time: Duration,
}

impl Size {
    fn of(options: &Options) -> Size {
        let time = Duration::from_secs(options.seconds.into());
        let (users, readers, time) = match () {
            () if !options.full => (400, 8, Duration::from_millis(100)),
            () if options.quick => (10_000, 300, time),
            () => (100_000, 400, time),
        };
        Size { scale: Scale { users, readers }, time }
    }
}

/// How pages come about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Way {
    /// The feed is in memory.
    Hit,
    /// It is made first.
    Miss(Order),
}

#[derive(Debug)]
enum Running {
    Ours(Rc<Feed>),
    Database(Server),
}

#[derive(Debug)]
enum Client {
    Ours(Rc<Feed>, Wire),
    Database(Connection),
}

#[derive(Debug)]
struct Side {
    name: &'static str,
    clients: Vec<Client>,
    running: Running,
    /// Every request is sent twice, and counted once.
    is_slowed: bool,
}

/// What was found beside hits and misses. Nobody else has it, so it is compared with nothing.
#[derive(Debug)]
struct Inside {
    /// Bytes of a feed in memory.
    feed_bytes: f64,
    /// CPU microseconds that the ranker costs for one post it looks at.
    ranking: f64,
    /// Of each round: posts, deliveries, and the CPU time of both.
    fan_out: Vec<(u64, u64, Duration)>,
}

/// Rounds, each side's.
#[derive(Debug, Default)]
struct Figures {
    hits: Vec<Outcome>,
    misses: Vec<Outcome>,
    theirs: Vec<Outcome>,
}

/// Runs it; the last line said is the one to quote.
///
/// # Errors
/// When a program is missing or does not start, or somebody answers wrongly.
pub(super) fn run(
    bars: &FeedBars,
    options: &Options,
    cores: Cores,
    say: &mut dyn FnMut(&str),
) -> Result<Verdict, LabError> {
    on_the_loads_core(cores, say, |lines| play(bars, options, cores, lines))
}

async fn play(
    bars: &FeedBars,
    options: &Options,
    cores: Cores,
    lines: Sender<String>,
) -> Result<Verdict, LabError> {
    // Nobody listening any more means the thread that says them is gone; then this one ends with it.
    let say = &mut |line: String| drop(lines.send(line));
    let (size, clock) = (Size::of(options), SystemClock::new());
    let world = World::make(size.scale, clock.wall().0 / 1_000);
    report::head(&world, options, size, cores, say);
    let mut theirs = Side::database("PostgreSQL", &world, cores).await?;
    let mut ours = if options.plants(Plant::Itself) {
        Side::database("PostgreSQL too", &world, cores).await?
    } else {
        Side::ours(&world, options, cores).await?
    };
    ours.is_slowed = options.plants(Plant::SlowServer);

    let table = Table { world: &world, clock: &clock, time: size.time };
    let all: Vec<usize> = (0..world.readers.len()).collect();
    let mut figures = Figures::default();
    for round in 0..options.rounds + u32::from(options.full) {
        let hits = table.round(&mut ours, Way::Hit, &all).await?;
        let misses = table.round(&mut ours, Way::Miss(Order::Ranked), &all).await?;
        let other = table.round(&mut theirs, Way::Hit, &all).await?;
        // The first one of a run for figures warms up.
        if round > 0 || !options.full {
            figures.hits.push(hits);
            figures.misses.push(misses);
            figures.theirs.push(other);
        }
    }
    let judged = report::pages(bars, &figures, (ours.name, theirs.name), options, say);
    if let Running::Ours(feed) = &ours.running {
        let feed = feed.clone();
        report::inside(&table.inside(&mut ours, &feed, options.rounds).await?, say);
    }
    Ok(report::summary(bars, &judged, say))
}

impl Side {
    async fn ours(world: &World, options: &Options, cores: Cores) -> Result<Side, LabError> {
        let feed = Rc::new(Feed::start(world, options, cores).await?);
        feed.pin(0).await?;
        feed.look_round().await?;
        let mut clients = Vec::new();
        for _ in 0..CLIENTS {
            clients.push(Client::Ours(feed.clone(), feed.connect().await?));
        }
        Ok(Side { name: "seawall feed", clients, running: Running::Ours(feed), is_slowed: false })
    }

    async fn database(name: &'static str, world: &World, cores: Cores) -> Result<Side, LabError> {
        let server = database::start(cores.server, None).await?;
        postgres::load(server.address(), world).await?;
        let mut clients = Vec::new();
        for _ in 0..CLIENTS {
            clients.push(Client::Database(postgres::connect(server.address()).await?));
        }
        Ok(Side { name, clients, running: Running::Database(server), is_slowed: false })
    }

    fn used(&self) -> Result<Cpu, LabError> {
        cpu::used_by_family(match &self.running {
            Running::Ours(feed) => feed.server.pid(),
            Running::Database(server) => server.pid(),
        })
    }
}

struct Table<'a> {
    world: &'a World,
    clock: &'a SystemClock,
    time: Duration,
}

impl Table<'_> {
    fn over(&self) -> u64 {
        self.clock.now().0 + self.time.as_nanos() as u64
    }

    /// Pages for `readers`, all of them again and again.
    async fn round(&self, side: &mut Side, way: Way, readers: &[usize]) -> Result<Outcome, LabError> {
        let feed = match &side.running {
            Running::Ours(feed) => Some(feed.clone()),
            Running::Database(_) => None,
        };
        let made = async || match &feed {
            Some(feed) => feed.metric(r#"seawall_feed_homes_total{how="made"}"#).await,
            None => Ok(0),
        };
        let (made_before, delays) = (made().await?, RefCell::new(Vec::new()));
        let (order, times) = (way.order(), if side.is_slowed { 2 } else { 1 });
        let begun = Begun::now(self.clock, side.used()?)?;
        let over = self.over();
        while self.clock.now().0 < over {
            if let (Some(feed), Way::Miss(_)) = (&feed, way) {
                feed.forget().await?;
            }
            let next = Cell::new(0);
            let clients = side.clients.iter_mut().map(async |client| {
                while let Some(reader) = readers.get(next.replace(next.get() + 1)) {
                    let began = self.clock.now().0;
                    for _ in 0..times {
                        match client {
                            Client::Ours(feed, wire) => feed.home(wire, *reader, order).await?,
                            Client::Database(database) => {
                                postgres::home(database, self.world.readers[*reader].0).await?;
                            }
                        }
                    }
                    let took = self.clock.now().0 - began;
                    delays.borrow_mut().push(u32::try_from(took).unwrap_or(u32::MAX));
                }
                Ok::<_, LabError>(())
            });
            try_join_all(clients).await?;
        }
        let after = Begun::now(self.clock, side.used()?)?;
        let outcome = begun.outcome(&after, side.name, delays.into_inner())?;
        let (found, wanted) =
            (made().await? - made_before, if way == Way::Hit { 0 } else { outcome.operations });
        if feed.is_some() && found != wanted {
            return Err(LabError::WrongAnswer {
                side: side.name.to_owned(),
                path: format!("{} pages", outcome.operations),
                found: format!("{found} feeds made"),
                wanted: wanted.to_string(),
            });
        }
        Ok(outcome)
    }

    /// What only our side can be asked.
    async fn inside(&self, side: &mut Side, feed: &Feed, rounds: u32) -> Result<Inside, LabError> {
        feed.settle().await?;
        let bytes = feed.metric("seawall_feed_cache_bytes").await? as f64;
        let feed_bytes = bytes / feed.metric("seawall_feed_cache_feeds").await? as f64;

        let readers = &self.world.readers;
        let some: Vec<usize> = (0..readers.len()).filter(|reader| readers[*reader].1 <= HALF).collect();
        let candidates =
            some.iter().map(|reader| readers[*reader].1).sum::<usize>() as f64 / some.len() as f64;
        let mut micros = [0.0; 2];
        for _ in 0..rounds {
            for (sum, (level, order)) in micros.iter_mut().zip([(0, Order::Ranked), (2, Order::Latest)]) {
                feed.pin(level).await?;
                *sum += self.round(side, Way::Miss(order), &some).await?.cost().micros_per_operation();
            }
        }
        feed.pin(0).await?;
        let ranking = (micros[0] - micros[1]) / f64::from(rounds) / candidates;

        // Everybody follows those who post, and has a feed in memory.
        let authors = AUTHORS.min(readers.len());
        feed.gather_round(authors).await?;
        feed.forget().await?;
        feed.look_round().await?;
        let mut fan_out = Vec::new();
        for _ in 0..rounds {
            let before = (feed.metric("seawall_feed_deliveries_total").await?, side.used()?);
            let (posts, over) = (Cell::new(0), self.over());
            let posting = side.clients.iter_mut().take(authors).enumerate().map(async |(author, client)| {
                while let (Client::Ours(feed, wire), true) = (&mut *client, self.clock.now().0 < over) {
                    feed.post(wire, author).await?;
                    posts.set(posts.get() + 1);
                }
                Ok::<_, LabError>(())
            });
            try_join_all(posting).await?;
            feed.settle().await?;
            let deliveries = feed.metric("seawall_feed_deliveries_total").await? - before.0;
            fan_out.push((posts.get(), deliveries, (side.used()? - before.1).total()));
        }
        Ok(Inside { feed_bytes, ranking, fan_out })
    }
}

impl Way {
    fn order(self) -> Order {
        match self {
            Way::Hit => Order::Ranked,
            Way::Miss(order) => order,
        }
    }
}
