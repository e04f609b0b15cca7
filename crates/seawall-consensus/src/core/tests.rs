//! Scripted scenarios for a few cores with in-memory logs and a controlled network. The simulator covers
//! random ones.

use std::collections::BTreeSet;

use super::*;
use crate::entry::Member;
use crate::message::{AppendEntries, AppendEntriesResponse, AppendResult, RelayInfo};

/// How far the clock advances per step.
const STEP: Duration = Duration::from_millis(5);

struct TestCluster {
    cores: Vec<Core>,
    logs: Vec<Vec<Entry>>,
    now: Mono,
    in_flight: Vec<(NodeId, NodeId, Message)>,
    /// Nodes that can neither send nor receive.
    partitioned: BTreeSet<NodeId>,
    reads: Vec<(u64, Option<u64>)>,
}

fn members(count: u64) -> Members {
    let member = |id| Member { id: NodeId(id), name: format!("n{id}"), address: format!("n{id}") };
    Members((1..=count).map(member).collect())
}

/// A node that has not voted yet and has committed only its snapshot.
fn initial_state(terms: LogTerms, voters: u64) -> InitialState {
    let commit_index = terms.base().index;
    let members = vec![(commit_index, members(voters))];
    InitialState { hard_state: HardState::default(), terms, members, commit_index }
}

impl TestCluster {
    /// Starts `nodes` cores, of which the first `voters` vote. Returns the cluster and its elected leader.
    fn elect(nodes: u64, voters: u64) -> (TestCluster, usize) {
        let initial = initial_state(LogTerms::starting_after(LogId::default()), voters);
        let core = |id| Core::new(NodeId(id), Timing::default(), initial.clone(), id, Mono(0));
        let mut cluster = TestCluster {
            cores: (1..=nodes).map(core).collect(),
            logs: vec![Vec::new(); nodes as usize],
            now: Mono(0),
            in_flight: Vec::new(),
            partitioned: BTreeSet::new(),
            reads: Vec::new(),
        };
        cluster.run(Duration::from_secs(1));
        let leader = cluster.leader();
        (cluster, leader)
    }

    fn run(&mut self, duration: Duration) {
        let end = self.now + duration;
        while self.now < end {
            self.now = self.now + STEP;
            for (from, to, message) in std::mem::take(&mut self.in_flight) {
                if !self.partitioned.contains(&from) && !self.partitioned.contains(&to) {
                    self.cores[to.0 as usize - 1].receive(self.now, from, message);
                }
            }
            (0..self.cores.len()).for_each(|node| self.run_once(node));
        }
    }

    fn run_once(&mut self, node: usize) {
        let (core, log) = (&mut self.cores[node], &mut self.logs[node]);
        let me = core.me();
        core.tick(self.now);
        let output = core.take_output();
        if let Some(index) = output.truncate_after {
            log.truncate(index as usize);
        }
        log.extend(output.entries);
        while let Some(outgoing) = core.next_outgoing(self.now) {
            let Outgoing::AppendEntries { to, prev_log, limit, leader_commit, read_round, .. } = outgoing
            else {
                continue;
            };
            let end = (limit as usize).max(prev_log.index as usize);
            let entries = log[prev_log.index as usize..end].to_vec();
            core.on_sent(self.now, to, end as u64, read_round);
            let term = core.term();
            let append = AppendEntries { term, prev_log, entries, leader_commit, read_round, relay: None };
            self.in_flight.push((me, to, Message::AppendEntries(append)));
        }
        core.on_synced();
        self.in_flight.extend(output.after_sync.into_iter().map(|(to, message)| (me, to, message)));
        self.reads.extend(output.reads);
    }

    fn leader(&self) -> usize {
        let leaders: Vec<_> = self.cores.iter().filter(|core| core.is_leader()).collect();
        let newest = leaders.iter().max_by_key(|core| core.term()).expect("no leader was elected");
        newest.me().0 as usize - 1
    }
}

#[test]
fn three_nodes_elect_a_leader_and_commit() {
    let (mut cluster, leader) = TestCluster::elect(3, 3);
    let log_id = cluster.cores[leader].propose(b"x").unwrap();
    cluster.run(Duration::from_millis(50));
    for (core, log) in cluster.cores.iter().zip(&cluster.logs) {
        assert!(core.commit_index() >= log_id.index);
        assert_eq!(log[log_id.index as usize - 1].as_command().unwrap(), "x");
    }
}

#[test]
fn rejoining_node_does_not_depose_the_leader() {
    let (mut cluster, leader) = TestCluster::elect(3, 3);
    let term = cluster.cores[leader].term();
    let flapping = cluster.cores[(leader + 1) % 3].me();
    for _ in 0..20 {
        cluster.partitioned.insert(flapping);
        cluster.run(Duration::from_secs(2));
        cluster.partitioned.clear();
        cluster.run(Duration::from_millis(500));
    }
    assert_eq!((cluster.leader(), cluster.cores[leader].term()), (leader, term));
}

#[test]
fn entries_lost_from_a_follower_disk_are_resent() {
    let (mut cluster, leader) = TestCluster::elect(3, 3);
    for _ in 0..10 {
        cluster.cores[leader].propose(b"x").unwrap();
        cluster.run(STEP * 3);
    }
    let (victim, last) = ((leader + 1) % 3, cluster.cores[leader].commit_index());
    assert_eq!(cluster.logs[victim].len() as u64, last);
    // Restart it with a shortened log twice: first on an idle cluster, then with a write in flight.
    for surviving in [last - 3, 0] {
        cluster.logs[victim].truncate(surviving as usize);
        let mut terms = LogTerms::starting_after(LogId::default());
        cluster.logs[victim].iter().for_each(|entry| terms.push(entry.term()));
        let hard_state = HardState { term: cluster.cores[victim].term(), voted_for: None };
        let initial = InitialState { hard_state, terms, members: vec![(0, members(3))], commit_index: 0 };
        let id = cluster.cores[victim].me();
        cluster.cores[victim] = Core::new(id, Timing::default(), initial, 7, cluster.now);
        cluster.run(Duration::from_millis(300));
        assert_eq!(
            (cluster.leader(), cluster.cores[victim].commit_index()),
            (leader, cluster.cores[leader].commit_index())
        );
        cluster.cores[leader].propose(b"y").unwrap();
    }
}

#[test]
fn partitioned_leader_steps_down_and_fails_reads() {
    let (mut cluster, old) = TestCluster::elect(3, 3);
    cluster.partitioned.insert(cluster.cores[old].me());
    cluster.cores[old].read_index(7).unwrap();
    cluster.run(Duration::from_secs(1));
    assert!(!cluster.cores[old].is_leader() && cluster.leader() != old);
    assert_eq!(cluster.reads, [(7, None)]);
}

#[test]
fn one_round_confirms_all_queued_reads() {
    let (mut cluster, leader) = TestCluster::elect(3, 3);
    (0..1000).for_each(|request_id| cluster.cores[leader].read_index(request_id).unwrap());
    let before = cluster.in_flight.len();
    cluster.run_once(leader);
    assert!(cluster.in_flight.len() - before <= 2, "expected at most one message per follower");
    cluster.run(STEP * 3);
    assert!(cluster.reads.len() == 1000 && cluster.reads.iter().all(|(_, index)| index.is_some()));
}

#[test]
fn leadership_transfer_needs_no_election_timeout() {
    let (mut cluster, leader) = TestCluster::elect(3, 3);
    let target = cluster.cores[(leader + 1) % 3].me();
    cluster.cores[leader].transfer_leadership(cluster.now, Some(target)).unwrap();
    assert_eq!(cluster.cores[leader].propose(b"x"), Err(Rejection::NoLeader));
    // Less than the minimum election timeout.
    cluster.run(Duration::from_millis(50));
    assert_eq!(cluster.cores[cluster.leader()].me(), target);
}

#[test]
fn voters_change_one_at_a_time() {
    let (mut cluster, leader) = TestCluster::elect(5, 3);
    let all_members = members(5).0;
    let now = cluster.now;
    cluster.cores[leader].add_voter(now, all_members[3].clone()).unwrap();
    let added = cluster.cores[leader].add_voter(now, all_members[4].clone());
    assert_eq!(added, Err(Rejection::ChangeInProgress));
    cluster.run(Duration::from_millis(200));
    cluster.cores[leader].add_voter(cluster.now, all_members[4].clone()).unwrap();
    cluster.run(Duration::from_millis(200));
    let commit_index = cluster.cores[0].commit_index();
    assert!(
        cluster.cores.iter().all(|core| core.members().0.len() == 5 && core.commit_index() == commit_index)
    );
    let me = cluster.cores[leader].me();
    assert_eq!(cluster.cores[leader].remove_voter(cluster.now, me), Err(Rejection::IsLeader));
}

#[test]
fn responsive_voter_cannot_be_replaced() {
    let (mut cluster, leader) = TestCluster::elect(3, 3);
    let other = cluster.cores[(leader + 1) % 3].me();
    assert_eq!(cluster.cores[leader].replace_voter(cluster.now, other), Err(Rejection::StillAlive));
    cluster.partitioned.insert(other);
    cluster.run(Duration::from_secs(2));
    let replacement = Member { id: NodeId(9), ..cluster.cores[leader].members().get(other).unwrap().clone() };
    let added = cluster.cores[leader].add_voter(cluster.now, replacement.clone());
    assert_eq!(added, Err(Rejection::ChangeInProgress));
    cluster.cores[leader].replace_voter(cluster.now, other).unwrap();
    cluster.run(Duration::from_millis(50));
    cluster.cores[leader].add_voter(cluster.now, replacement).unwrap();
    let voters = cluster.cores[leader].members();
    assert!(!voters.contains(other) && voters.contains(NodeId(9)));
}

#[test]
fn two_voters_can_swap_addresses() {
    let (mut cluster, leader) = TestCluster::elect(3, 3);
    let all = members(3).0;
    let [one, other] = [1, 2].map(|offset| (leader + offset) % 3);
    for (node, address_of) in [(one, other), (other, one)] {
        let moved = Member { address: all[address_of].address.clone(), ..all[node].clone() };
        cluster.cores[leader].add_voter(cluster.now, moved).unwrap();
        cluster.run(Duration::from_millis(50));
    }
    let current = cluster.cores[leader].members();
    assert_eq!(current.get(all[one].id).unwrap().address, all[other].address);
    assert_eq!(current.get(all[other].id).unwrap().address, all[one].address);
}

#[test]
fn removal_that_would_lose_quorum_is_rejected() {
    let (mut cluster, leader) = TestCluster::elect(3, 3);
    let [other, silent] = [1, 2].map(|offset| cluster.cores[(leader + offset) % 3].me());
    cluster.partitioned.insert(silent);
    cluster.run(Duration::from_secs(1));
    assert_eq!(cluster.cores[leader].remove_voter(cluster.now, other), Err(Rejection::WouldLoseQuorum));
    cluster.cores[leader].remove_voter(cluster.now, silent).unwrap();
}

#[test]
fn stale_term_rejection_does_not_echo_read_round() {
    let (mut cluster, leader) = TestCluster::elect(3, 3);
    let (old, other) = (cluster.cores[leader].me(), &mut cluster.cores[(leader + 1) % 3]);
    let (prev_log, entries) = (LogId::default(), Vec::new());
    let stale = AppendEntries { term: 0, prev_log, entries, leader_commit: 0, read_round: 57, relay: None };
    other.receive(cluster.now, old, Message::AppendEntries(stale));
    let sent = other.take_output().after_sync;
    assert!(
        matches!(
            &sent[..],
            [(_, Message::AppendEntriesResponse(AppendEntriesResponse { read_round: 0, .. }))]
        ),
        "{sent:?}"
    );
}

#[test]
fn learner_forgets_a_silent_leader() {
    let (mut cluster, leader) = TestCluster::elect(4, 3);
    let leader = cluster.cores[leader].me();
    let relay = Some(RelayInfo { leader: Some(leader), last_contact_ms: 0 });
    let (prev_log, entries) = (LogId::default(), Vec::new());
    let heartbeat = AppendEntries { term: 1, prev_log, entries, leader_commit: 0, read_round: 0, relay };
    cluster.cores[3].receive(cluster.now, leader, Message::AppendEntries(heartbeat));
    assert_eq!(cluster.cores[3].leader(), Some(leader));
    cluster.run(Timing::default().election * LEARNER_TIMEOUT_FACTOR);
    assert_eq!(cluster.cores[3].leader(), None);
}

#[test]
fn learner_receives_committed_entries_from_a_follower() {
    let (mut cluster, leader) = TestCluster::elect(4, 3);
    let upstream = (leader + 1) % 3;
    let log_id = cluster.cores[leader].propose(b"x").unwrap();
    cluster.run(Duration::from_millis(50));
    let last_log = cluster.cores[3].terms().last();
    cluster.cores[upstream].receive(cluster.now, NodeId(4), Message::Follow { last_log });
    // The upstream responds with an ordinary AppendEntries, marked as going to a learner.
    let Some(Outgoing::AppendEntries { to, prev_log, limit, is_learner, .. }) =
        cluster.cores[upstream].next_outgoing(cluster.now)
    else {
        panic!("expected an AppendEntries for the learner")
    };
    assert_eq!((to, prev_log, limit, is_learner), (NodeId(4), LogId::default(), log_id.index, true));
}

#[test]
fn learner_ahead_of_its_upstream_gets_no_snapshot() {
    let (mut cluster, leader) = TestCluster::elect(4, 3);
    let upstream = (leader + 1) % 3;
    let last = cluster.cores[upstream].terms().last();
    let last_log = LogId { index: last.index + 5, ..last };
    let (term, result) = (cluster.cores[upstream].term(), AppendResult::Matched(last_log.index));
    for message in [
        Message::Follow { last_log },
        Message::AppendEntriesResponse(AppendEntriesResponse { term, read_round: 0, result }),
    ] {
        cluster.cores[upstream].receive(cluster.now, NodeId(4), message);
    }
    cluster.now = cluster.now + Timing::default().heartbeat;
    let outgoing = cluster.cores[upstream].next_outgoing(cluster.now);
    assert!(
        matches!(outgoing, Some(Outgoing::AppendEntries { to: NodeId(4), limit: 0, .. })),
        "{outgoing:?}"
    );
}

#[test]
fn new_term_exceeds_every_term_in_the_log() {
    let mut terms = LogTerms::starting_after(LogId { term: 7, index: 100 });
    terms.push(9);
    let initial = initial_state(terms, 1);
    let mut core = Core::new(NodeId(1), Timing::default(), initial, 1, Mono(0));
    core.tick(Mono(0));
    assert!(core.is_leader() && core.term() == 10);
}

#[test]
fn divergence_before_log_start_triggers_a_snapshot() {
    let initial = initial_state(LogTerms::starting_after(LogId { term: 7, index: 100 }), 1);
    let timing = Timing::default();
    let mut core = Core::new(NodeId(1), timing, initial, 1, Mono(0));
    let (now, other) = (Mono(0) + timing.heartbeat, NodeId(2));
    core.tick(Mono(0));
    core.on_synced();
    core.add_voter(Mono(0), members(2).0[1].clone()).unwrap();
    core.on_synced();
    let Some(Outgoing::AppendEntries { to, prev_log, read_round, .. }) = core.next_outgoing(now) else {
        panic!("expected a probe of the new voter")
    };
    core.on_sent(now, to, prev_log.index, read_round);
    // The new voter's entry at that index was never committed.
    let result =
        AppendResult::Conflict { rejected_index: prev_log.index, hint: LogId { term: 5, index: 100 } };
    let response = AppendEntriesResponse { term: core.term(), read_round, result };
    core.receive(now, other, Message::AppendEntriesResponse(response));
    assert_eq!(core.next_outgoing(now), Some(Outgoing::Snapshot { to: other }));
}

#[test]
fn stale_leader_cannot_append_to_relayed_entries_of_a_later_term() {
    let relayed = LogId { term: 5, index: 1 };
    let initial = initial_state(LogTerms::starting_after(relayed), 3);
    let mut core = Core::new(NodeId(1), Timing::default(), initial, 1, Mono(0));

    let append = AppendEntries {
        term: 4,
        prev_log: LogId { term: 4, index: 1 },
        entries: vec![Entry::noop(4)],
        leader_commit: 0,
        read_round: 0,
        relay: None,
    };
    core.receive(Mono(0), NodeId(2), Message::AppendEntries(append));
    assert_eq!((core.terms().last(), core.leader()), (relayed, None));
}
