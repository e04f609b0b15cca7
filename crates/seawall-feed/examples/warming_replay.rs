//! Replays a log of `source target time` lines through scheduled and predictive warming, and prints the outcomes.
//! Each line counts as a visit of its source, and no feed is evicted.
//!
//! `cargo run -p seawall-feed --example warming_replay -- FILE OFF_PEAK_START`

use std::error::Error;
use std::io::{Write, stdout};

use seawall_feed::id::Id;
use seawall_feed::storage::{RangeSet, Storage};
use seawall_feed::warming::{Config, Ledger, Scheduler, save_activity};
use seawall_store::{Failpoints, Files, Options};

/// Simulated seconds per step.
const STEP: u32 = 300;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let args: Vec<String> = std::env::args().collect();
    let [_, path, off_peak_start] = &args[..] else { return Err("usage: FILE OFF_PEAK_START".into()) };
    let config = Config { off_peak_start: off_peak_start.parse::<u32>()? % 24, ..Config::default() };
    let parse = |line: &str| {
        let mut columns = line.split_whitespace();
        let source = columns.next()?.parse().ok()?;
        Some((columns.nth(1)?.parse().ok()?, source))
    };
    let mut visits: Vec<(u32, Id)> = std::fs::read_to_string(path)?.lines().filter_map(parse).collect();
    visits.sort_unstable();

    let (data, host) = (tempfile::tempdir()?, seawall_testkit::host("feed"));
    let options = Options {
        data: data.path().to_owned(),
        clock: host.clock.clone(),
        seed: 1,
        plants: Failpoints::default(),
    };
    let storage = Storage::open(Files::new(options), 1, &host).await?;
    let (ledger, mut scheduler) =
        (Ledger::new(&config, &host.metrics), Scheduler::new(config, storage.clone()));
    let (mut now, mut writes) = (visits.first().ok_or("the log is empty")?.0 / STEP * STEP, 0);
    for (at, reader) in &visits {
        while now <= *at {
            writes += save_activity(&storage, &ledger).await;
            ledger.expire(now);
            while let Some((kind, reader)) = scheduler.next(RangeSet::ALL, &ledger, now).await? {
                ledger.track(kind, reader, now, async { true }).await;
            }
            now += STEP;
        }
        ledger.record_visit(*reader, true, *at);
    }
    Ok(writeln!(stdout(), "{} visits, {writes} writes\n{:#?}", visits.len(), &ledger.report()[1..])?)
}
