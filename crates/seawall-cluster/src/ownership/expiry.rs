//! Times other processes' leases on this process's monotonic clock.

use std::collections::BTreeMap;
use std::time::Duration;

use seawall_policy::{Mono, Wall};

use super::Member;
use super::clock::{self, Vote};
use super::table::{Snapshot, stamped_at};
use crate::lease::{Core, Row};

/// A renewal that seems at most this old is taken to be late, as after a cutover, and not to show a wrong clock.
const LATE_MAX_MS: i64 = 60_000;

/// The other processes' clocks, as far as they are known.
pub(super) struct Ballot {
    pub(super) votes: Vec<Vote>,
    /// False while a process with another time may still prove to be alive.
    pub(super) is_complete: bool,
}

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

    /// `members` are in the order in which they joined. One that was not seen to write may be long dead, so such ones
    /// vote only if they all agree with `own_offset`.
    pub(super) fn ballot(&self, members: &[Member], own_holder: &str, own_offset: i64) -> Ballot {
        let earlier = members.iter().take_while(|member| member.holder != own_holder).count();
        let mut votes = Vec::new();
        let mut silent = Vec::new();
        for (index, member) in members.iter().enumerate() {
            let Some(peer) = self.peers.get(&member.holder) else { continue };
            let Some(offset) = peer.clock_offset else { continue };
            let list = if peer.seen_alive_at.is_some() { &mut votes } else { &mut silent };
            list.push(Vote { offset, is_senior: index < earlier && !member.is_clock_outvoted });
        }

        if silent.iter().all(|vote| clock::agree(vote.offset, own_offset)) {
            votes.append(&mut silent);
        }
        let is_late = |vote: &Vote| (0..=LATE_MAX_MS).contains(&own_offset.saturating_sub(vote.offset));
        let is_complete = match silent.as_slice() {
            [] => true,
            [only] => votes.is_empty() && (!only.is_senior || is_late(only)),
            _ => false,
        };
        Ballot { votes, is_complete }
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
    fn ballot_waits_for_silent_peers_that_could_change_the_time() {
        const DAY: i64 = 86_400_000;
        for (case, peers, voters, is_complete) in [
            ("same time", vec![(0, "silent"), (0, "silent")], 2, true),
            ("one is late", vec![(-20_000, "silent")], 0, true),
            ("one was outvoted", vec![(DAY, "outvoted")], 0, true),
            ("one is ahead", vec![(20_000, "silent")], 0, false),
            ("one is behind", vec![(-DAY, "silent")], 0, false),
            ("only a predecessor agrees", vec![(0, "silent"), (DAY, "silent")], 0, false),
            ("one of two lives", vec![(DAY, "alive"), (DAY, "silent")], 1, false),
        ] {
            let mut expiries = Expiries::default();
            let mut members = Vec::new();
            for (offset, state) in peers {
                let holder = members.len().to_string();
                let peer = Peer {
                    core: Core::new("own".to_owned(), String::new()),
                    renewal: Some(1),
                    seen_alive_at: (state == "alive").then_some(Mono(0)),
                    revoked_at: None,
                    clock_offset: Some(offset),
                };
                expiries.peers.insert(holder.clone(), peer);
                members.push(Member { holder, is_clock_outvoted: state == "outvoted", ..Member::default() });
            }

            let ballot = expiries.ballot(&members, "own", 0);
            assert_eq!((ballot.votes.len(), ballot.is_complete), (voters, is_complete), "{case}");
        }
    }
}
