//! Times other processes' leases on this process's monotonic clock.

use std::collections::BTreeMap;
use std::time::Duration;

use seawall_policy::{Mono, Wall};

use super::clock;
use super::table::{Snapshot, stamped_at};
use crate::lease::{Core, Row};

#[derive(Default)]
pub(super) struct Expiries {
    peers: BTreeMap<String, Peer>,
    /// Whether a snapshot has been observed. A lease that appears later was granted by a live process.
    has_observed: bool,
}

struct Peer {
    core: Core,
    /// `None` once the lease is revoked.
    renewal: Option<i64>,
    /// When it was last seen to write.
    seen_alive_at: Option<Mono>,
    revoked_at: Option<Mono>,
    /// Of its wall clock. It is too low by the age of the renewal that it was taken from.
    clock_offset: Option<i64>,
}

impl Expiries {
    /// `has_stalled`: the store was slow or away, so the others could not renew either.
    pub(super) fn observe(&mut self, snapshot: &Snapshot, own_holder: &str, now: Mono, has_stalled: bool) {
        let members =
            snapshot.layout.members.iter().map(|m| (&m.holder, snapshot.leases.get(&m.holder).copied()));
        let leader = snapshot.single_leader.iter().map(|(leader, at)| (&leader.holder, Some(at.0)));
        let mut known = std::mem::take(&mut self.peers);
        for (holder, renewal) in members.chain(leader).filter(|(holder, _)| *holder != own_holder) {
            let clock_offset = renewal.and_then(stamped_at).map(|wall| clock::offset(wall, now));
            let mut peer = known.remove(holder).unwrap_or_else(|| Peer {
                core: Core::new(own_holder.to_owned(), String::new()),
                renewal,
                seen_alive_at: self.has_observed.then_some(now),
                revoked_at: None,
                clock_offset,
            });
            if has_stalled {
                peer.core.restart_wait(now);
            }
            peer.core.observe(renewal.map(|n| Row { holder, address: "", renewed_at: Wall(n) }), now);
            if renewal.is_some() && renewal != peer.renewal {
                // A renewal that a stall has delayed does not show that the clock went back.
                peer.clock_offset =
                    if has_stalled { peer.clock_offset.max(clock_offset) } else { clock_offset };
                peer.seen_alive_at = Some(now);
            }
            peer.revoked_at = renewal.is_none().then(|| peer.revoked_at.unwrap_or(now));
            peer.renewal = renewal;
            self.peers.insert(holder.clone(), peer);
        }
        self.has_observed = true;
    }

    /// Disregards the time up to `now`, in which a switchover held every renewal.
    pub(super) fn reset(&mut self, now: Mono) {
        self.peers.values_mut().for_each(|peer| peer.core.reset_wait(now));
    }

    /// A lease that had not been renewed for a full TTL at `read_at`, with its last renewal.
    pub(super) fn expired(&self, read_at: Mono) -> Option<(&str, i64)> {
        let mut expired =
            self.peers.iter().filter(|(_, peer)| peer.core.expires_at().is_some_and(|at| at <= read_at));
        expired.find_map(|(holder, peer)| Some((holder.as_str(), peer.renewal?)))
    }

    /// Whether the lease of `holder` was revoked at least `delay` ago.
    pub(super) fn is_revoked(&self, holder: &str, delay: Duration, now: Mono) -> bool {
        self.peers.get(holder).and_then(|peer| peer.revoked_at).is_some_and(|at| now.since(at) >= delay)
    }

    pub(super) fn last_renewal(&self, holder: &str) -> Option<Mono> {
        self.peers.get(holder)?.seen_alive_at
    }

    /// The offsets of the other processes' clocks. `None` while one differs from `own` and may just be long dead.
    pub(super) fn clock_offsets(&self, own: i64) -> Option<Vec<i64>> {
        // A single peer cannot outvote this process, so its ranges need not wait to learn whether that one lives.
        let is_pair = self.peers.len() == 1;
        let known =
            self.peers.values().filter_map(|peer| Some((peer.clock_offset?, peer.seen_alive_at.is_some())));
        known
            .map(|(offset, is_alive)| (is_alive || is_pair || clock::agree(offset, own)).then_some(offset))
            .collect()
    }

    /// When the next decision is due.
    pub(super) fn next(&self, delay: Duration) -> Option<Mono> {
        self.peers
            .values()
            .filter_map(|peer| peer.revoked_at.map(|at| at + delay).or(peer.core.expires_at()))
            .min()
    }

    /// Whether every other process was seen to write. Until then, one may be long dead.
    pub(super) fn are_all_alive(&self) -> bool {
        self.peers.values().all(|peer| peer.seen_alive_at.is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn vote_waits_for_two_silent_peers_with_another_time_but_not_for_one() {
        let mut expiries = Expiries::default();
        for (holder, expected) in [("a", Some(vec![600_000])), ("b", None)] {
            let peer = Peer {
                core: Core::new("own".to_owned(), String::new()),
                renewal: Some(1),
                seen_alive_at: None,
                revoked_at: None,
                clock_offset: Some(600_000),
            };
            expiries.peers.insert(holder.to_owned(), peer);
            assert_eq!(expiries.clock_offsets(0), expected, "{holder}");
        }
    }
}
