//! Tests of scheduled and predictive warming over simulated weeks, with a real store.

use seawall_cluster::ownership::Range;
use seawall_feed::id::Id;
use seawall_feed::storage::{RangeSet, Storage};
use seawall_feed::warming::{Config, Kind, Ledger, Scheduler, save_activity};
use seawall_net::host::Host;
use seawall_net::telemetry::Scope;
use seawall_policy::deadline::Deadline;
use seawall_store::{Failpoints, Files, Options, Server};
use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;
use seawall_testkit::wait::HANG;
use tempfile::TempDir;

const STEP: u32 = 300;
const HOUR: u32 = 3_600;
const DAY: u32 = 24 * HOUR;
const WEEK: u32 = 7 * DAY;
/// A midnight.
const START: u32 = 20_000 * DAY;

fn user(n: u64) -> Id {
    Id::try_from(n).unwrap()
}

async fn open(url: Option<String>) -> (TempDir, Host, Storage) {
    let (data, host) = (tempfile::tempdir().unwrap(), seawall_testkit::host("feed"));
    let options = Options {
        data: data.path().to_owned(),
        clock: host.clock.clone(),
        seed: 1,
        plants: Failpoints::default(),
    };
    let files = match url {
        None => Files::new(options),
        Some(url) => {
            let no_registry = Box::new(|_: &_, _: Option<&_>, _| Err("no registry".to_owned()));
            Files::on_servers(options, vec![Server::parse(&url, None).unwrap()], no_registry)
        }
    };
    let storage = Storage::open(files, 2, &host).await.unwrap();
    (data, host, storage)
}

/// The warming state of one process.
struct Process {
    storage: Storage,
    ledger: Ledger,
    scheduler: Scheduler,
    owned: RangeSet,
    writes: u64,
}

impl Process {
    fn start(config: Config, storage: &Storage) -> Process {
        Process {
            storage: storage.clone(),
            ledger: Ledger::new(&config, &Scope::new("feed")),
            scheduler: Scheduler::new(config, storage.clone()),
            owned: RangeSet::ALL,
            writes: 0,
        }
    }

    /// Returns the feeds that were due.
    async fn step(&mut self, now: u32) -> Vec<(Kind, Id)> {
        self.writes += save_activity(&self.storage, &self.ledger).await;
        self.ledger.expire(now);
        let mut warmed = Vec::new();
        while let Some((kind, reader)) = self.scheduler.next(self.owned, &self.ledger, now).await.unwrap() {
            self.ledger.track(kind, reader, now, async { true }).await;
            warmed.push((kind, reader));
        }
        warmed
    }

    /// Replays `visits`, which are sorted by time, and returns what was warmed and when.
    async fn run(&mut self, times: std::ops::Range<u32>, visits: &[(u32, Id)]) -> Vec<(u32, Kind, Id)> {
        let (mut visits, mut warmed) = (visits.iter().peekable(), Vec::new());
        for now in times.step_by(STEP as usize) {
            warmed.extend(self.step(now).await.into_iter().map(|(kind, reader)| (now, kind, reader)));
            while let Some((at, reader)) = visits.next_if(|(at, _)| *at < now + STEP) {
                self.ledger.record_visit(*reader, true, *at);
            }
        }
        warmed
    }

    /// Hit, missed and unread.
    fn outcomes(&self, kind: Kind) -> [u64; 3] {
        let report = &self.ledger.report()[kind as usize];
        [report.hit, report.missed, report.unread]
    }
}

#[tokio::test]
async fn weekly_habit_is_learnt_across_restarts_and_forgotten() {
    let (_data, _host, storage) = open(None).await;
    let config = Config { off_peak_hours: 0, ..Config::default() };
    // Before the hour at which a plan's day starts, and at that hour.
    for (reader, hour) in [(user(1), DAY + 2 * HOUR), (user(2), DAY + 3 * HOUR)] {
        let start = START + 10 * WEEK * reader.get() as u32;
        let mut results = Vec::new();
        for week in 0..7 {
            let (mut process, from) = (Process::start(config, &storage), start + week * WEEK);
            let mut visits = vec![(from + 4 * DAY + week * HOUR, user(9))];
            visits.extend(
                [600, 900, 1_200].map(|at| (from + hour + at, reader)).into_iter().filter(|_| week < 3),
            );
            visits.sort_unstable();
            let warmed = process.run(from..from + WEEK, &visits).await;
            assert!(
                warmed.iter().all(|due| *due == (from + hour - 300, Kind::Predictive, reader)),
                "{warmed:?}"
            );
            assert_eq!(process.writes, if week < 3 { 2 } else { 1 }, "one write per reader and hour");
            results.push(process.outcomes(Kind::Predictive));
        }
        let (none, hit, unread) = ([0, 0, 0], [1, 0, 0], [0, 0, 1]);
        assert_eq!(results, [none, none, hit, unread, unread, unread, none]);
    }
}

#[tokio::test]
async fn most_active_tenth_is_warmed_once_per_window_across_midnight() {
    let (_data, _host, storage) = open(None).await;
    let config = Config { off_peak_start: 23, off_peak_hours: 3, predictive: false, ..Config::default() };
    let mut process = Process::start(config, &storage);
    let mut visits = Vec::from_iter((1..=20).map(|n| (START + 9 * HOUR, user(n))));
    visits.extend([(10, 7), (10, 13), (11, 13), (34, 7)].map(|(hour, n)| (START + hour * HOUR, user(n))));
    let warmed = process.run(START + 8 * HOUR..START + 46 * HOUR, &visits).await;
    assert_eq!(warmed, [13, 7].map(|n| (START + 23 * HOUR, Kind::Scheduled, user(n))));
    process.ledger.record_visit(user(13), false, START + 46 * HOUR);
    assert_eq!(process.outcomes(Kind::Scheduled), [1, 1, 0], "the second feed was evicted");
    assert_eq!(process.ledger.report()[Kind::Scheduled as usize].hit_share, Some(0.5));
}

#[tokio::test]
async fn only_owned_and_existing_readers_are_warmed_on_both_engines() {
    needs!(POSTGRES);
    // With three days each, more than one page of rows.
    const READERS: u64 = 400;
    let postgres = Cluster::start_new(&[]).await.unwrap();
    for url in [None, Some(postgres.url())] {
        let (_data, host, storage) = open(url).await;
        let config = Config { off_peak_hours: 0, ..Config::default() };
        let (mut old, mut new) = (Process::start(config, &storage), Process::start(config, &storage));
        let deadline = Deadline::after(host.clock.now(), HANG);
        storage.begin_deletion(user(1), "gone", deadline).await.unwrap();
        let now = START + 3 * WEEK + 9 * HOUR;
        for at in [now - 3 * WEEK, now - 2 * WEEK, now - WEEK, now - WEEK + HOUR] {
            (1..=READERS).for_each(|n| old.ledger.record_visit(user(n), true, at));
        }
        // A write that times out on a busy machine is repeated by the next call.
        while old.writes < 4 * READERS {
            old.writes += save_activity(&storage, &old.ledger).await;
            assert!(host.clock.now() < deadline.at, "the activity is not saved");
        }
        assert_eq!(old.step(now - HOUR).await, [], "the plan is made while it owns all ranges");
        storage.begin_deletion(user(2), "gone_later", deadline).await.unwrap();

        new.owned = Range::all().filter(|range| range.index() % 3 == 1).collect();
        old.owned = RangeSet::ALL.without(&new.owned);
        for process in [&mut old, &mut new] {
            let mut warmed = Vec::from_iter(process.step(now).await.into_iter().map(|(_, reader)| reader));
            warmed.sort_unstable();
            let expected = (3..=READERS).map(user).filter(|reader| process.owned.has_user(*reader));
            assert_eq!(warmed, Vec::from_iter(expected));
        }
    }
}
