//! Compares two circuit breaker policies by replaying the same trace through both.
//!
//! `cargo run -p seawall-policy --example replay [FILE]`
//!
//! FILE is CSV with a header, or JSON Lines, with each call's start time, outcome and latency (see
//! `seawall_policy::replay::trace`). Without it, the example simulates one call per second to a service that
//! is down for a minute, during which calls fail after 100 ms.
//!
//! The library reads no files or clocks. Lines go into a [`Reader`], which returns records in order of start
//! time, and each record goes into one [`Replay`] per policy. After the last line, `rest` drains the buffered
//! records.

#![expect(clippy::print_stdout, reason = "the example prints its results")]

use std::error::Error;
use std::io::{BufRead, BufReader};

use seawall_policy::breaker::{HalfOpen, Open, Policy, Trip};
use seawall_policy::duration;
use seawall_policy::replay::Replay;
use seawall_policy::replay::trace::Reader;

/// Maximum number of state changes printed.
const CHANGES_SHOWN: usize = 10;

fn main() -> Result<(), Box<dyn Error>> {
    // Opens on the fifth failure in 10 s, for 30 s, doubling after each failed probe.
    let conservative = Policy::failure_count();
    // Opens when half of the recent calls fail, and probes every 5 s.
    let eager = Policy {
        trip: vec![Trip::Ratio { ratio: 0.5, min: 4 }],
        open: Open { for_: duration::parse("5s")?, growth: 1.0, max: duration::parse("5s")? },
        half_open: HalfOpen { admit: 1, close_after: 1 },
        ..conservative.clone()
    };
    let mut reader = Reader::new();
    let mut replays = [Replay::breaker(conservative), Replay::breaker(eager)];
    for line in lines()? {
        let line = line?;
        // Skipping invalid lines would distort the result, so stop and report the line.
        if let Some(record) = reader.line(line.as_bytes()).map_err(|error| format!("{line:?}: {error}"))? {
            replays.iter_mut().try_for_each(|replay| replay.step(&record))?;
        }
    }
    while let Some(record) = reader.rest() {
        replays.iter_mut().try_for_each(|replay| replay.step(&record))?;
    }
    for (name, replay) in ["conservative", "eager"].into_iter().zip(replays) {
        println!("== {name}\n{}", replay.finish().text(reader.start(), CHANGES_SHOWN));
    }
    Ok(())
}

type Lines = Box<dyn Iterator<Item = std::io::Result<String>>>;

fn lines() -> std::io::Result<Lines> {
    Ok(match std::env::args().nth(1) {
        Some(file) => Box::new(BufReader::new(std::fs::File::open(file)?).lines()),
        None => Box::new(outage().into_iter().map(Ok)),
    })
}

/// Three minutes at one call per second; the calls of the second minute fail.
fn outage() -> Vec<String> {
    let call = |second| match second {
        60..120 => format!("{second},failed,100"),
        _ => format!("{second},success,20"),
    };
    std::iter::once("time,outcome,latency_ms".to_owned()).chain((0..180).map(call)).collect()
}
