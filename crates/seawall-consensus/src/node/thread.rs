//! The thread that does a node's turns.

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use bytes::Bytes;
use seawall_net::host::Host;
use seawall_policy::{Clock, Mono};
use seawall_store::log::Folder;
use tokio::sync::{oneshot, watch};

use crate::entry::{Member, NodeId};
use crate::formation::{self, Neighbour, Seen, Step};
use crate::message::Request;
use crate::peers::{Hello, News, Peers, Queues};
use crate::replica::{Broken, Call, Caller, Machine, Outcome, Replica};

use super::{Asked, Gauges, INPUTS_MAX, Inbox, Input, Part, Status, new_cluster};

/// How often a node that is not where it wants to be looks what to do about it.
const SEEK_EVERY: Duration = Duration::from_millis(50);
/// A node without a vote that was told nothing for so long follows somebody else.
const UPSTREAM_SILENCE: Duration = Duration::from_secs(1);
/// How long a question for membership is given before it is asked again.
const SEEK_AGAIN: Duration = Duration::from_secs(1);

/// What ties the thread to the rest of the process.
pub(super) struct Wires {
    pub(super) peers: Arc<Peers>,
    /// Who this node says it is.
    pub(super) say: watch::Sender<Hello>,
    pub(super) gauges: Arc<Gauges>,
    /// Questions to the application.
    pub(super) calls: tokio::sync::mpsc::Sender<Asked>,
    /// How it answers them.
    pub(super) answer: Arc<dyn Fn(Caller, Bytes) + Send + Sync>,
}

/// All that the thread owns.
pub(super) struct Thread<M: Machine> {
    replica: Replica<M, Folder>,
    part: Part,
    wires: Wires,
    queues: Queues,
    status: watch::Sender<Status>,
    clock: Arc<dyn Clock>,
    /// Who waits, by ticket.
    waiting: HashMap<u64, oneshot::Sender<Outcome<M::Reply>>>,
    tickets: u64,
    /// Who answers at which address.
    known: BTreeMap<String, Seen>,
    seeks_at: Mono,
    /// It was a member. Who took its vote away meant it: it only comes back when it is started again.
    has_voted: bool,
    /// Whom this node follows while it has no vote, and the leader it has tried to spare.
    upstream: Option<NodeId>,
    spared: Option<NodeId>,
    upstream_until: Mono,
    upstream_turn: usize,
}

impl<M: Machine> Thread<M> {
    pub(super) fn new(replica: Replica<M, Folder>, part: Part, wires: Wires, host: &Host) -> Thread<M> {
        let core = replica.core();
        // Also those it only knows from before: it may have been told of one node, and that one may be gone.
        let members = core.members().0.iter().map(|member| &member.address);
        part.others.iter().chain(members).for_each(|address| wires.peers.call(address));
        let status = watch::Sender::new(Status {
            me: core.me(),
            cluster: replica.cluster(),
            leader: None,
            leads: false,
            term: core.term(),
            members: Arc::new(core.members().clone()),
            unreachable: Vec::new(),
        });
        Thread {
            replica,
            part,
            wires,
            queues: Queues::default(),
            status,
            clock: host.clock.clone(),
            waiting: HashMap::new(),
            // Another beginning at each start: answers to the life before this one must not fit.
            tickets: RandomState::new().hash_one("tickets") >> 2,
            known: BTreeMap::new(),
            seeks_at: Mono::default(),
            has_voted: false,
            upstream: None,
            spared: None,
            upstream_until: Mono::default(),
            // The first one tried is at the front.
            upstream_turn: usize::MAX,
        }
    }

    pub(super) fn status(&self) -> watch::Receiver<Status> {
        self.status.subscribe()
    }

    /// Runs until the application is gone, or the disk fails.
    pub(super) fn run(
        mut self,
        inputs: mpsc::Receiver<Input<M::Reply>>,
        inbox: Inbox<M::Reply>,
    ) -> oneshot::Receiver<Result<(), Broken>> {
        let (end, ended) = oneshot::channel();
        let started = std::thread::Builder::new().name("registry-log".into()).spawn(move || {
            drop(end.send(self.turns(&inputs, &inbox)));
        });
        if let Err(error) = started {
            tracing::error!(%error, "cannot start a thread for the registry's log");
        }
        ended
    }

    fn turns(
        &mut self,
        inputs: &mpsc::Receiver<Input<M::Reply>>,
        inbox: &Inbox<M::Reply>,
    ) -> Result<(), Broken> {
        // Whoever takes the leader's questions is the application; without it there is nothing to agree on.
        while !self.wires.calls.is_closed() {
            let now = self.clock.now();
            let first = inputs.recv_timeout(self.replica.wakes_at(now).since(now)).ok();
            let now = self.clock.now();
            let mut taken = 0;
            for input in first.into_iter().chain(inputs.try_iter().take(INPUTS_MAX)) {
                taken += 1;
                self.take(now, input)?;
            }
            self.wires.gauges.waiting.fetch_sub(taken, Ordering::Relaxed);
            let waiting = &mut self.waiting;
            self.replica.turn(now, &mut self.queues, &mut |ticket, outcome| {
                if let Some(done) = waiting.remove(&ticket) {
                    // Whoever left does not want to know.
                    drop(done.send(outcome));
                }
            })?;
            self.seek_membership(now)?;
            // Before the application is asked anything: it will want to know whether this node leads.
            self.tell();
            self.pass_on_calls();
            if let Some(work) = self.replica.snapshot_due() {
                let inbox = inbox.clone();
                let write = move || {
                    inbox.put(Input::Taken(work()));
                };
                if let Err(source) = std::thread::Builder::new().name("registry-snapshot".into()).spawn(write)
                {
                    self.replica.snapshot_taken(Err(Broken::Write { what: "snapshot", source }))?;
                }
            }
        }
        Ok(())
    }

    fn take(&mut self, now: Mono, input: Input<M::Reply>) -> Result<(), Broken> {
        match input {
            Input::News(News::Message { from, message }) => self.replica.receive(now, from, message)?,
            Input::News(News::Known { at, hello, queue }) => {
                self.queues.open(hello.id, queue);
                // Where it was before, nobody needs to call any more.
                self.known.retain(|_, seen| seen.id != hello.id || seen.address == hello.address);
                self.known.insert(
                    at,
                    Seen { id: hello.id, address: hello.address, cluster: hello.cluster, votes: hello.votes },
                );
            }
            Input::News(News::Same { at, is_copy }) => {
                if is_copy {
                    return Err(Broken::Copied { at });
                }
                // Its own address, as somebody else would spell it.
                self.part.others.retain(|other| *other != at);
            }
            Input::News(News::Gone(node)) => {
                self.queues.close(node);
                self.replica.disconnected(now, node);
                if self.wires.peers.is_crowded() {
                    self.forget_addresses();
                }
            }
            Input::Ask(request, done) => {
                self.tickets += 1;
                self.waiting.insert(self.tickets, done);
                self.replica.ask(now, self.tickets, request);
            }
            Input::Decide { command, term, done } => {
                self.tickets += 1;
                self.waiting.insert(self.tickets, done);
                self.replica.decide(now, self.tickets, command, term);
            }
            Input::Answer(caller, body) => self.replica.answer(now, caller, body),
            Input::HandOver(to, done) => drop(done.send(self.replica.hand_over(now, to))),
            Input::Backup(done) => drop(done.send(self.replica.backup())),
            Input::Join(address) => {
                if !self.part.others.contains(&address) {
                    self.wires.peers.call(&address);
                    self.part.others.push(address);
                }
            }
            Input::Taken(taken) => {
                self.wires.gauges.snapshots.fetch_add(u64::from(taken.is_ok()), Ordering::Relaxed);
                self.replica.snapshot_taken(taken)?;
            }
        }
        Ok(())
    }

    /// Tells the application what it is asked.
    fn pass_on_calls(&mut self) {
        for Call { caller, body } in self.replica.calls() {
            // A full queue leaves the question unanswered, and its caller with an unknown outcome.
            drop(self.wires.calls.try_send(Asked { body, caller, answer: self.wires.answer.clone() }));
        }
    }

    /// Does what is to be done to be part of a cluster.
    fn seek_membership(&mut self, now: Mono) -> Result<(), Broken> {
        if now < self.seeks_at {
            return Ok(());
        }
        self.seeks_at = now + SEEK_EVERY;
        let (core, cluster) = (self.replica.core(), self.replica.cluster());
        let is_voter = core.members().has(core.me());
        // Only who is led knows that its vote counts: it may have been taken away while this node was off.
        self.has_voted |= core.leader().is_some() && core.members_at(core.commit()).has(core.me());
        self.choose_upstream(now);
        let core = self.replica.core();
        let Part { name, address, others, votes, .. } = &self.part;
        let me = Member { id: core.me(), name: name.clone(), address: address.clone() };
        let wants_vote = *votes && (is_voter || !self.has_voted);
        // What was true of a node that has gone may not be when it comes back.
        let seen =
            |address: &String| self.known.get(address).filter(|seen| self.queues.is_open(seen.id)).cloned();
        let neighbour = |address: &String| Neighbour { address: address.clone(), seen: seen(address) };
        let neighbours: Vec<_> = others.iter().map(neighbour).collect();
        let request = match formation::next(&me, wants_vote, cluster, core.members(), &neighbours) {
            Step::Rest => return Ok(()),
            Step::Found => {
                let cluster = new_cluster(&me.address);
                tracing::info!(cluster = format!("{cluster:016x}"), "founded a cluster of registry nodes");
                return self.replica.found(now, cluster, &me.name, &me.address);
            }
            // Anybody who has the log will do; see `choose_upstream`.
            Step::Follow(_) => return Ok(()),
            Step::Replace(former) => Request::Replace(former),
            Step::Join => Request::Join(me),
        };
        self.seeks_at = now + SEEK_AGAIN;
        self.tickets += 1;
        self.replica.ask(now, self.tickets, request);
        Ok(())
    }

    /// Follows somebody who has the log and time for it: the leader last, for it sends to all voters already. Who does not
    /// answer is full or gone, and the next one is asked.
    fn choose_upstream(&mut self, now: Mono) {
        let (me, leader) = (self.replica.core().me(), self.replica.core().leader());
        let is_told = self.replica.last_contact(now).is_some_and(|ago| ago < UPSTREAM_SILENCE);
        // Who leads is only known to who is told. If it is the one followed, the choice is made once more.
        let is_fed_by_leader = is_told && leader.is_some() && self.upstream == leader;
        let burdens_leader = is_fed_by_leader && !self.part.votes && self.spared != leader;
        if (is_told && !burdens_leader) || now < self.upstream_until {
            return;
        }
        if burdens_leader {
            (self.spared, self.upstream_turn) = (leader, usize::MAX);
        }
        self.upstream_until = now + UPSTREAM_SILENCE;
        self.upstream_turn = self.upstream_turn.wrapping_add(1);
        let ours = self.replica.cluster();
        let is_able = |seen: &&Seen| seen.cluster.is_some() && (ours.is_none() || seen.cluster == ours);
        let mut able: Vec<NodeId> = self.known.values().filter(is_able).map(|seen| seen.id).collect();
        able.sort_unstable_by_key(|id| (Some(*id) == leader, id.0 ^ me.0));
        self.upstream = able.get(self.upstream_turn % able.len().max(1)).copied();
        self.replica.follow(self.upstream);
    }

    /// Lets everybody else know what has changed.
    fn tell(&mut self) {
        let (core, cluster) = (self.replica.core(), self.replica.cluster());
        let now = self.clock.now();
        let heard =
            core.last_contact(now).map_or(0, |ago| now.0.saturating_sub(ago.as_nanos() as u64).max(1));
        self.wires.gauges.heard.store(heard, Ordering::Relaxed);
        self.wires.gauges.log_bytes.store(self.replica.log_bytes(), Ordering::Relaxed);
        self.wires.gauges.followers.store(core.followers(), Ordering::Relaxed);
        self.wires.gauges.applied.store(self.replica.applied().index, Ordering::Release);
        self.wires.say.send_if_modified(|hello| std::mem::replace(&mut hello.cluster, cluster) != cluster);
        let (leader, leads, term) = (core.leader(), self.replica.leads(), core.term());
        let voters = core.members().0.iter().map(|member| member.id);
        let unreachable: Vec<NodeId> =
            voters.filter(|id| *id != core.me() && !self.queues.is_open(*id)).collect();
        let mut has_new_members = false;
        self.status.send_if_modified(|status| {
            has_new_members = status.members.as_ref() != core.members();
            let known = (status.cluster, status.leader, status.leads, status.term);
            if !has_new_members
                && known == (cluster, leader, leads, term)
                && status.unreachable == unreachable
            {
                return false;
            }
            status.unreachable = unreachable;
            if has_new_members {
                core.members().0.iter().for_each(|member| self.wires.peers.call(&member.address));
                status.members = Arc::new(core.members().clone());
            }
            if leader != status.leader {
                tracing::info!(term, leader = leader.map(|id| id.to_string()), "another registry node leads");
            }
            (status.cluster, status.leader, status.leads, status.term) = (cluster, leader, leads, term);
            true
        });
        if has_new_members {
            self.forget_addresses();
        }
    }

    /// Lets go of the addresses of nodes that are neither here nor needed.
    fn forget_addresses(&self) {
        let members = self.replica.core().members().0.iter().map(|member| &member.address);
        let connected = self.known.iter().filter(|(_, seen)| self.queues.is_open(seen.id)).map(|(at, _)| at);
        let needed = members.chain(&self.part.others).chain(connected).cloned().collect();
        self.wires.peers.call_only(&needed);
    }
}
