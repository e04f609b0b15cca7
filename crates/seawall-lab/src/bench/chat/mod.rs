//! Chat benchmark: fan-out of one message to 1,000 authenticated sessions with the gateway's on-disk journal
//! (for resuming sessions) on, against nats-server and nchan.
//!
//! ```text
//! side.rs        starts each measured server and creates its users
//! handshake.rs   connects a subscriber
//! publisher.rs   sends messages
//! scanner.rs     counts received messages from frame headers alone
//! clients.rs     drives all connections on one thread
//! rounds.rs      runs a round at saturation or at a fixed rate
//! ring.rs        the "bare ring": a reference server that only copies frames from a ring buffer to sockets
//! report.rs      prints the results
//! ```
//!
//! # What is compared
//!
//! A chat subscriber receives a MESSAGE_CREATE several times as long as the message content. The baselines'
//! payloads are padded to the same size on the wire, so that no side wins by sending less. Our messages go
//! through the regular bot API and are on disk before delivery. That cost is part of our CPU time, and is
//! also measured separately with no subscribers.
//!
//! # At saturation
//!
//! A server that coalesces writes uses its whole core at any rate, so CPU time per delivery is meaningful
//! only at saturation. There, [`rounds::WINDOW`] messages are in flight: the next is sent once *every*
//! subscriber has the oldest. No subscriber can fall behind, so all receive everything and the slowest sets
//! the pace. Below saturation, rates are fixed and latency is measured from each message's scheduled send
//! time.

mod clients;
mod handshake;
mod publisher;
mod report;
mod ring;
mod rounds;
mod scanner;
mod side;

use std::time::Duration;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::evaluation::Verdict;
use super::targets::ChatTargets;
use super::{Options, Print};
use crate::LabError;
use crate::bench::schedule::turns;
use clients::ClientPool;
use publisher::CONTENT_LEN;
use rounds::{Outcome, run_fixed_rate, run_saturated};
use seawall_testkit::servers::program::{Cores, pin_current_thread};
pub(super) use side::SETTINGS;
use side::{Side, SideKind};

/// Subscribers in a full run.
const SUBSCRIBERS: usize = 1_000;
const SUBSCRIBERS_SMOKE: usize = 20;
/// Idle subscribers for the memory measurement, in a full run and in a smoke run.
const IDLE: usize = 8_000;
const IDLE_SMOKE: usize = 50;
/// Quiet period before idle memory is measured.
const SETTLE: Duration = Duration::from_secs(2);
/// Messages per second at which latency is measured, in a full run and in a smoke run.
const RATES: &[u32] = &[50, 200, 800];
const RATES_SMOKE: &[u32] = &[50];
/// Messages sent to measure the size of one on the wire.
const PROBES: u32 = 50;
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);
/// Assumed message size on the wire when a baseline runs in place of Seawall.
const WIRE_BYTES: u64 = 800;
/// File descriptors kept for uses other than subscribers.
const RESERVED_FDS: u64 = 1_000;
/// Rounds for the informational measurements: unpadded baselines, and sends without subscribers.
const EXTRA_ROUNDS: u32 = 6;
/// Latency is measured once per rate, and needs enough messages for a p99.
const LATENCY_ROUND: Duration = Duration::from_secs(2);

/// In the order in which they run.
const SIDES: [SideKind; 4] = [SideKind::Ours, SideKind::Nats, SideKind::Nchan, SideKind::Ring];

#[derive(Debug, Default)]
struct Results {
    names: Vec<&'static str>,
    /// Size of a message on the wire.
    wire_bytes: u64,
    /// Per side: bytes of memory per idle subscriber, and the number of subscribers.
    idle: Vec<(f64, usize)>,
    /// Per side and round, at saturation.
    saturated: Vec<Vec<Outcome>>,
    /// Per side, without padding.
    unpadded: Vec<Vec<Outcome>>,
    /// Durable sends to a channel without subscribers.
    no_subscribers: Vec<Outcome>,
    /// Per rate and side.
    fixed_rate: Vec<(u32, Vec<Outcome>)>,
}

pub(super) async fn run(
    targets: &ChatTargets,
    options: &Options,
    cores: Cores,
    print: Print<'_>,
) -> Result<Verdict, LabError> {
    let subscribers = if options.full { SUBSCRIBERS } else { SUBSCRIBERS_SMOKE };
    report::header(options, subscribers, cores, print);
    let mut results = Results::default();
    let idle = idle_subscriber_count(options);
    for kind in [SideKind::Ours, SideKind::Nats, SideKind::Nchan] {
        let side = Side::start(kind, options, cores).await?;
        results.idle.push((on_load_core(cores, || memory_per_idle_subscriber(&side, idle))?, idle));
    }
    let mut sides = Vec::new();
    for kind in SIDES {
        sides.push(Side::start(kind, options, cores).await?);
    }
    results.names = sides.iter().map(|side| side.name).collect();
    report::servers(&sides, print);
    on_load_core(cores, || measure(&sides, subscribers, options, &mut results))?;
    Ok(report::all(targets, &results, options, print))
}

/// Runs `work` on a dedicated thread pinned to the load core.
fn on_load_core<T: Send>(
    cores: Cores,
    work: impl FnOnce() -> Result<T, LabError> + Send,
) -> Result<T, LabError> {
    std::thread::scope(|scope| {
        let worker = scope.spawn(|| {
            pin_current_thread(cores.load);
            work()
        });
        worker.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// The number of idle subscribers the file descriptor limit allows. Each needs one descriptor here and one in
/// the server, which inherits our limit.
fn idle_subscriber_count(options: &Options) -> usize {
    if !options.full {
        return IDLE_SMOKE;
    }
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    // If this fails, the limit stays unchanged.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    let allowed = maximum.or(current).unwrap_or(u64::MAX).saturating_sub(RESERVED_FDS);
    IDLE.min(usize::try_from(allowed).unwrap_or(usize::MAX))
}

/// Additional memory per idle subscriber, in bytes.
fn memory_per_idle_subscriber(side: &Side, count: usize) -> Result<f64, LabError> {
    let before = side.resident_bytes()?;
    let mut pool = side.connect_clients(count)?;
    pool.poll_for(SETTLE)?;
    Ok((side.resident_bytes()? as f64 - before as f64) / count as f64)
}

fn measure(
    sides: &[Side],
    subscribers: usize,
    options: &Options,
    results: &mut Results,
) -> Result<(), LabError> {
    let duration = options.duration;
    let mut pools =
        sides.iter().map(|side| side.connect_clients(subscribers)).collect::<Result<Vec<_>, _>>()?;
    let lengths = calibrate_padding(sides, &mut pools, results)?;
    results.saturated = vec![Vec::new(); sides.len()];
    for round in 0..options.rounds {
        for (i, side) in turns(round, sides.iter().enumerate()) {
            send_heartbeats(&mut pools)?;
            results.saturated[i].push(run_saturated(&mut pools[i], side, lengths[i], duration)?);
        }
    }
    results.unpadded = vec![Vec::new(); sides.len()];
    for (i, side) in sides.iter().enumerate().skip(1) {
        for _ in 0..options.rounds.min(EXTRA_ROUNDS) {
            send_heartbeats(&mut pools)?;
            results.unpadded[i].push(run_saturated(&mut pools[i], side, CONTENT_LEN, duration)?);
        }
    }
    if let Some(no_subscribers) = sides[0].publisher_only() {
        let mut pool = no_subscribers?;
        for _ in 0..options.rounds.min(EXTRA_ROUNDS) {
            send_heartbeats(&mut pools)?;
            results.no_subscribers.push(run_saturated(&mut pool, &sides[0], CONTENT_LEN, duration)?);
        }
    }
    let duration = if options.full { duration.max(LATENCY_ROUND) } else { duration };
    for rate in if options.full { RATES } else { RATES_SMOKE } {
        let mut outcomes = Vec::new();
        for (i, side) in sides.iter().enumerate() {
            send_heartbeats(&mut pools)?;
            outcomes.push(run_fixed_rate(&mut pools[i], side, *rate, lengths[i], duration)?);
        }
        results.fixed_rate.push((*rate, outcomes));
    }
    Ok(())
}

/// Keeps every side's sessions alive, including while other sides run.
fn send_heartbeats(pools: &mut [ClientPool]) -> Result<(), LabError> {
    pools.iter_mut().try_for_each(ClientPool::send_heartbeats)
}

/// Finds, per side, the content length that makes a message as large on the wire as ours. Probes are sent one
/// at a time so that no server coalesces them.
fn calibrate_padding(
    sides: &[Side],
    pools: &mut [ClientPool],
    results: &mut Results,
) -> Result<Vec<usize>, LabError> {
    let mut wire_sizes = Vec::new();
    for (side, pool) in sides.iter().zip(pools.iter_mut()) {
        pool.start_round()?;
        for sent in 1..=PROBES {
            pool.send(pool.now(), CONTENT_LEN)?;
            let deadline = pool.deadline_after(PROBE_TIMEOUT);
            while pool.stats.fully_delivered < sent || !pool.publisher.is_idle() {
                if pool.now() > deadline {
                    let actual = format!("{} deliveries of {sent} messages", pool.stats.deliveries);
                    let detail = format!("a probe message timed out after {PROBE_TIMEOUT:?}: {actual}");
                    return Err(LabError::requests_failed(side.name, 1, detail));
                }
                pool.poll(Duration::from_millis(20))?;
            }
        }
        wire_sizes.push(pool.stats.bytes / pool.stats.deliveries.max(1));
    }
    let is_ours = sides[0].is_durable();
    results.wire_bytes = if is_ours { wire_sizes[0] } else { WIRE_BYTES };
    let padded = |bytes: &u64| CONTENT_LEN + results.wire_bytes.saturating_sub(*bytes) as usize;
    Ok(wire_sizes.iter().map(padded).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_subscriber_count_stays_within_limits() {
        assert_eq!(idle_subscriber_count(&Options::for_test(false)), IDLE_SMOKE);
        assert!(idle_subscriber_count(&Options::for_test(true)) <= IDLE);
    }
}
