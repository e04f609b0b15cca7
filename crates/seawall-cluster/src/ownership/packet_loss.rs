//! Finds out whether this host loses so many packets that its ranges are better served elsewhere.
//!
//! Latency would also rise with CPU load, and moving ranges then makes things worse. So the probe is a TCP handshake,
//! which two kernels complete however busy the processes are. The loss is this host's if it shows towards all the hosts
//! that it probes. It probes only while its kernel retransmits, and stops at once if a few handshakes all succeed.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;
use seawall_net::host::Host;
use socket2::{Domain, Socket, Type};
use tokio::time::sleep;

use super::{Member, Ownership, View};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Probing starts if one in this many segments is retransmitted. Traffic over loopback dilutes the ratio.
const SEGMENTS_PER_RETRANSMISSION: u64 = 500;
/// With fewer, the loss could as well be the other host's.
const PEERS_MIN: usize = 2;
const PEERS_MAX: usize = 4;
const BATCHES: usize = 5;
const HANDSHAKES_PER_BATCH: usize = 8;
/// Above a round trip within a region, and below the second after which the kernel repeats a SYN.
const HANDSHAKE_TIME: Duration = Duration::from_millis(300);
/// After a round that suggests no change.
const ROUND_PAUSE: Duration = Duration::from_secs(4);

/// Of the handshakes, each of which takes a packet in both directions.
const HEAVY_PERCENT: usize = 10;
const CLEAN_PERCENT: usize = 3;
/// One round can meet a short outage.
const HEAVY_ROUNDS: u32 = 2;
/// About 30 s, so that loss that comes and goes moves the ranges once.
const CLEAN_ROUNDS: u32 = 5;

#[derive(Default)]
struct Verdict {
    is_lossy: bool,
    /// Consecutive rounds that contradict it.
    against: u32,
}

impl Verdict {
    fn record(&mut self, percent: usize) {
        let contradicts = if self.is_lossy { percent <= CLEAN_PERCENT } else { percent >= HEAVY_PERCENT };
        self.against = if contradicts { self.against + 1 } else { 0 };
        if self.against >= if self.is_lossy { CLEAN_ROUNDS } else { HEAVY_ROUNDS } {
            *self = Verdict { is_lossy: !self.is_lossy, against: 0 };
        }
    }

    fn is_suspect(&self) -> bool {
        !self.is_lossy && self.against > 0
    }
}

/// Never returns.
pub(super) async fn keep_measuring(ownership: &Ownership, own: &Member, host: &Host) {
    let help = "Share of TCP handshakes with the other hosts that this host loses; 0 while it has no reason to probe";
    let gauge = host.metrics.gauge("packet_loss_percent", help);
    let mut verdict = Verdict::default();
    let mut segments = Segments::default();
    loop {
        seawall_net::tick::next(CHECK_INTERVAL).await;
        let peers = peers(&ownership.view(), own);
        let is_due =
            verdict.is_lossy || verdict.is_suspect() || peers.len() >= PEERS_MIN && segments.show_loss();
        if !is_due {
            gauge.set(0);
            continue;
        }

        // An overloaded host retransmits too, and should not pay for whole rounds.
        let is_plausible = verdict.is_lossy || verdict.is_suspect() || loss_towards(peers[0], 1).await > 0;
        let probed = peers.into_iter().filter(|_| is_plausible);
        let percent = own_loss(join_all(probed.map(|peer| loss_towards(peer, BATCHES))).await);
        gauge.set(percent as i64);
        verdict.record(percent);
        let was_lossy = std::mem::replace(&mut ownership.0.health().is_lossy, verdict.is_lossy);
        match (was_lossy, verdict.is_lossy) {
            (false, true) => {
                tracing::warn!(percent, "heavy packet loss on this host; offering its ranges to the others")
            }
            (true, false) => tracing::info!("packet loss has ended"),
            _ => {}
        }
        if !verdict.is_suspect() {
            sleep(ROUND_PAUSE).await;
        }
    }
}

/// One address for each of some other hosts in this region.
fn peers(view: &View, own: &Member) -> Vec<SocketAddr> {
    let own_ip = own.addr(0).map(|addr| addr.ip());
    let addresses =
        view.members.iter().filter(|member| member.region == own.region).filter_map(|m| m.addr(0));
    let mut peers = Vec::from_iter(addresses.filter(|addr| Some(addr.ip()) != own_ip));
    peers.sort();
    peers.dedup_by_key(|addr| addr.ip());
    peers.truncate(PEERS_MAX);
    peers
}

/// The loss that all peers have in common. One that never responds is down, and proves nothing.
fn own_loss(mut percents: Vec<usize>) -> usize {
    percents.retain(|percent| *percent < 100);
    percents.iter().copied().min().filter(|_| percents.len() >= PEERS_MIN).unwrap_or(0)
}

async fn loss_towards(peer: SocketAddr, batches: usize) -> usize {
    let mut lost = 0;
    for _ in 0..batches {
        let sockets = Vec::from_iter((0..HANDSHAKES_PER_BATCH).filter_map(|_| begin_handshake(peer)));
        sleep(HANDSHAKE_TIME).await;
        lost += sockets.iter().filter(|socket| !has_response(socket)).count();
    }
    100 * lost / (batches * HANDSHAKES_PER_BATCH)
}

fn begin_handshake(peer: SocketAddr) -> Option<Socket> {
    let socket = Socket::new(Domain::for_address(peer), Type::STREAM.nonblocking(), None).ok()?;
    // It reports that the handshake is in progress.
    _ = socket.connect(&peer.into());
    Some(socket)
}

/// Asks the kernel, so a stall of this process cannot make a response look late.
fn has_response(socket: &Socket) -> bool {
    let resets = [ErrorKind::ConnectionRefused, ErrorKind::ConnectionReset, ErrorKind::BrokenPipe];
    socket.peer_addr().is_ok()
        || socket.take_error().ok().flatten().is_some_and(|e| resets.contains(&e.kind()))
}

/// The TCP counters of this network namespace.
#[derive(Default)]
struct Segments {
    sent: u64,
    retransmitted: u64,
}

impl Segments {
    fn read() -> Option<Segments> {
        let text = std::fs::read_to_string("/proc/self/net/snmp").ok()?;
        let mut lines = text.lines().filter(|line| line.starts_with("Tcp:")).map(str::split_whitespace);
        let columns = lines.next()?.zip(lines.next()?);
        let counter = |wanted: &str| columns.clone().find(|(name, _)| *name == wanted)?.1.parse().ok();
        Some(Segments { sent: counter("OutSegs")?, retransmitted: counter("RetransSegs")? })
    }

    /// Since the last call. Without the counters, only probes can tell.
    fn show_loss(&mut self) -> bool {
        let Some(current) = Segments::read() else { return true };
        let before = std::mem::replace(self, current);
        let retransmitted = self.retransmitted.saturating_sub(before.retransmitted);
        retransmitted.saturating_mul(SEGMENTS_PER_RETRANSMISSION) > self.sent.saturating_sub(before.sent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loss_is_this_hosts_only_if_two_live_peers_show_it() {
        for (percents, expected) in
            [(&[30, 40][..], 30), (&[30, 0], 0), (&[30], 0), (&[30, 100], 0), (&[30, 100, 20], 20)]
        {
            assert_eq!(own_loss(percents.to_vec()), expected, "{percents:?}");
        }
    }

    #[test]
    fn verdict_ignores_one_bad_round_and_outlasts_short_recoveries() {
        let mut verdict = Verdict::default();
        let phases =
            [(&[60, 0, 60, 5, 20][..], false), (&[20, 0, 0, 0, 0, 5, 0, 0, 0, 0], true), (&[0, 20], false)];
        for (rounds, is_lossy) in phases {
            for percent in rounds {
                verdict.record(*percent);
                assert_eq!(verdict.is_lossy, is_lossy, "{rounds:?}");
            }
        }
    }

    #[tokio::test]
    async fn process_that_never_accepts_loses_no_handshake() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        assert_eq!(loss_towards(listener.local_addr().unwrap(), 1).await, 0);
        assert!(Segments::read().unwrap().sent > 0);
    }
}
