//! Drives the Raft core against a disk and a state machine.
//!
//! The caller supplies the time, the transport and the disk. The same code therefore runs on sockets and
//! files in production, and in the simulator, where a seed reproduces every fault.
//!
//! ## One iteration
//!
//! [`Replica::run_once`] appends new entries, sends the messages that need no sync, syncs once, sends the
//! acknowledgements and applies committed entries. Followers sync in parallel with the leader. The longer a
//! sync takes, the more entries the next one covers (group commit).
//!
//! ## Requests
//!
//! Any node accepts requests ([`Replica::submit`]); `pending` tracks them while they are forwarded to the
//! leader. The reply to a command comes from the state machine of the node that accepted it, so a client that
//! stays on one node reads its own writes.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use seawall_log::disk::Disk;
use seawall_policy::Mono;

use crate::core::{Core, InitialState, Outgoing, Timing};
use crate::entry::{Entry, EntryKind, LogId, Member, Members, NodeId};
use crate::failpoint::Failpoint;
use crate::message::{AppendEntries, Message, Rejection, RelayInfo};
use crate::recovery::skip_past;
use crate::restored::{Backup, next_generation};
use crate::wire::{APPEND_BYTES_MAX, APPEND_ENTRIES_MAX, SNAPSHOT_CHUNK_BYTES};

mod pending;
mod reopen;
mod requests;
mod snapshot_receiver;
mod snapshot_sender;
mod storage;
mod suspended;

pub use pending::Outcome;
pub use snapshot_receiver::SNAPSHOT_BYTES_MAX;
pub(crate) use storage::{RECEIVED_FILE, Result, SNAPSHOT_FILE, SnapshotHeader, Storage, parse_snapshot};
pub use storage::{ReplicaError, SavedSnapshot, SnapshotWriter};

use pending::PendingRequests;
use snapshot_receiver::IncomingSnapshot;
use snapshot_sender::SnapshotSender;
use suspended::Suspension;

/// Maximum entries applied per batch.
const APPLY_MAX: usize = 4096;
/// Maximum bytes of entries applied per batch.
const APPLY_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The replicated state machine. It must be deterministic: no clock, no randomness and no node-local input.
pub trait StateMachine: Send + 'static {
    /// The result of a command, returned to its proposer.
    type Reply: Send + 'static;

    /// Applies committed commands, each with its log index.
    ///
    /// # Errors
    /// A description of a command that cannot be decoded. The node then stops, because skipping it would
    /// diverge.
    fn apply(&mut self, commands: &[(u64, Bytes)]) -> Result<Vec<Self::Reply>, String>;

    /// Captures the current state, to be serialized later on another thread. Must be cheap.
    fn snapshot(&self) -> SnapshotWriter;

    /// Replaces the state with a snapshot.
    ///
    /// # Errors
    /// A description of why the snapshot cannot be decoded.
    fn restore(&mut self, snapshot: &[u8]) -> Result<(), String>;

    /// The index of the last applied command. A cluster bootstrapped from this state continues there.
    fn last_index(&self) -> u64;

    /// Advances the index after disaster recovery. Clients that hold an earlier index must be sent the full
    /// state.
    fn skip_to(&mut self, index: u64);

    /// Whether the node with this advertised address has a tombstone. Unless it is still a voter, it then gets neither
    /// the log nor a vote.
    fn is_removed(&self, _address: &str) -> bool {
        false
    }
}

/// Sends messages to other nodes. It may lose or delay them, but must never duplicate a [`Message::Request`],
/// so that each request executes at most once.
pub trait Transport {
    /// Sends a message. Returns false only if it was definitely not sent.
    fn send(&mut self, to: NodeId, message: Message) -> bool;
}

#[derive(Debug, Clone)]
pub struct Settings {
    pub timing: Timing,
    /// Log size in bytes that triggers a snapshot and compaction.
    pub snapshot_bytes: u64,
    /// Entries kept before a snapshot, so that slightly lagging followers do not need it.
    pub trailing_entries: u64,
    pub seed: u64,
    pub chunk_bytes: usize,
    /// Size at which a log segment is full.
    pub segment_bytes: u64,
    /// A bug to inject, for tests.
    pub failpoint: Option<Failpoint>,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            timing: Timing::default(),
            snapshot_bytes: 64 * 1024 * 1024,
            trailing_entries: 10_000,
            chunk_bytes: SNAPSHOT_CHUNK_BYTES,
            segment_bytes: 64 * 1024 * 1024,
            seed: 0,
            failpoint: None,
        }
    }
}

/// An application request to the leader. Respond with [`Replica::reply_to_call`].
#[derive(Debug, Clone)]
pub struct Call {
    pub caller: Caller,
    pub body: Bytes,
}

/// The origin of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Caller {
    /// This node, with the request id.
    Local(u64),
    /// Another node, with its request id.
    Remote(NodeId, u64),
}

/// A Raft node with its storage and state machine. It may not be in a cluster yet.
pub struct Replica<M: StateMachine, D: Disk> {
    core: Core,
    storage: Storage<D>,
    machine: M,
    applied: LogId,
    settings: Settings,
    pending: PendingRequests<M::Reply>,
    calls: Vec<Call>,
    /// Callers waiting for a read index, by the id given to the core.
    readers: BTreeMap<u64, Caller>,
    last_read_id: u64,
    /// Responses that need not wait for a sync.
    responses: Vec<(NodeId, Message)>,
    snapshot_sender: SnapshotSender<D>,
    incoming_snapshot: Option<IncomingSnapshot>,
    /// The last known leader.
    leader: Option<NodeId>,
    /// The leader before it, and until when its responses are awaited.
    previous_leader: Option<(NodeId, Mono)>,
    /// The node to replicate from as a learner.
    upstream: Option<NodeId>,
    last_follow_sent: Mono,
    /// A peer's snapshot that the state machine has and the disk may lack.
    unsaved_snapshot: Option<SnapshotHeader>,
    suspension: Option<Suspension>,
}

impl<M: StateMachine, D: Disk> Replica<M, D> {
    pub fn open(disk: D, mut machine: M, settings: Settings, now: Mono) -> Result<Self> {
        let (storage, recovered) = Storage::open(disk, settings.segment_bytes, settings.seed)?;
        let applied = recovered.snapshot;
        if let Some(state) = storage.state()? {
            machine.restore(&state).map_err(ReplicaError::machine(applied.index))?;
        }
        let initial = InitialState {
            hard_state: recovered.hard_state,
            terms: recovered.terms,
            members: recovered.members,
            commit_index: applied.index,
        };
        let core = Core::new(storage.me(), settings.timing, initial, settings.seed, now);
        Ok(Replica {
            core,
            storage,
            machine,
            applied,
            pending: PendingRequests::new(settings.seed),
            settings,
            calls: Vec::new(),
            readers: BTreeMap::new(),
            last_read_id: 0,
            responses: Vec::new(),
            snapshot_sender: SnapshotSender::default(),
            incoming_snapshot: None,
            leader: None,
            previous_leader: None,
            upstream: None,
            last_follow_sent: Mono::default(),
            unsaved_snapshot: None,
            suspension: None,
        })
    }

    /// Bootstraps a cluster with this node as the only voter, starting from its restored backup, or else from the
    /// state machine's current state. The cluster's id derives from `random`.
    pub fn bootstrap(&mut self, now: Mono, random: u64, name: &str, address: &str) -> Result<()> {
        let me = Member { id: self.core.me(), name: name.to_owned(), address: address.to_owned() };
        let members = Members(vec![me]);
        let backup = self.storage.load_restored(&mut self.machine)?;
        let cluster = backup.as_ref().map_or(random, |backup| next_generation(backup.cluster, random));
        let first = match backup {
            Some(backup) => skip_past(backup.last, &mut self.machine),
            None => LogId { term: 0, index: self.machine.last_index().max(1) },
        };

        self.storage.bootstrap(cluster, first, &members, self.machine.snapshot())?;
        self.applied = first;
        self.core.snapshot_installed(first, members);
        self.core.tick(now);
        Ok(())
    }

    pub fn receive(&mut self, now: Mono, from: NodeId, message: Message) -> Result<()> {
        if self.is_suspended() {
            return self.receive_suspended(now, from, message);
        }
        match message {
            Message::Fetch { applied } => self.on_fetch(from, applied)?,
            Message::InstallSnapshot(chunk) => self.on_install_snapshot(from, chunk),
            Message::InstallSnapshotResponse { last_included, received } => {
                self.snapshot_sender.on_ack(now, from, last_included, received)?
            }
            Message::Request { request_id, request } => {
                self.serve(now, Caller::Remote(from, request_id), request)
            }
            Message::Response { request_id, response } => self.on_response(now, from, request_id, response),
            message => self.core.receive(now, from, message),
        }
        Ok(())
    }

    pub fn disconnected(&mut self, now: Mono, node: NodeId) {
        self.core.disconnected(now, node);
        self.pending.disconnected(node);
    }

    pub fn transfer_leadership(&mut self, now: Mono, to: Option<NodeId>) -> Result<(), Rejection> {
        self.core.transfer_leadership(now, to)
    }

    /// Replicates from `upstream` while this node is a learner.
    pub fn follow(&mut self, upstream: Option<NodeId>) {
        self.upstream = upstream;
    }

    /// Runs one iteration and reports finished local requests to `on_outcome` by request id. Call it after
    /// messages or requests arrive, and at [`Replica::next_deadline`].
    /// After an error the replica must be dropped or [suspended](Replica::suspend).
    pub fn run_once(
        &mut self,
        now: Mono,
        transport: &mut impl Transport,
        on_outcome: &mut impl FnMut(u64, Outcome<M::Reply>),
    ) -> Result<()> {
        if self.is_suspended() {
            self.run_suspended(now, transport);
            self.pending.report_outcomes(on_outcome);
            return Ok(());
        }

        self.core.tick(now);
        self.detect_leader_change(now);
        self.dispatch_requests(now, transport);
        let output = self.core.take_output();
        // A node without a cluster has no log to append to yet.
        if self.storage.cluster().is_some() {
            self.storage.write(output.truncate_after, &output.entries, self.core.terms().last().index)?;
        }
        self.respond_to_reads(now, output.reads);
        self.responses.drain(..).for_each(|(to, message)| _ = transport.send(to, message));
        self.send_outgoing(now, transport)?;
        // Respond for entries that others have already committed, before blocking on the local sync.
        self.apply()?;
        self.pending.report_outcomes(on_outcome);
        if self.settings.failpoint != Some(Failpoint::AckBeforeSync) || output.hard_state.is_some() {
            self.storage.sync(output.hard_state)?;
        }
        let commit_index = self.core.commit_index();
        self.core.on_synced();
        if self.core.commit_index() > commit_index {
            self.send_outgoing(now, transport)?;
        }
        output.after_sync.into_iter().for_each(|(to, message)| _ = transport.send(to, message));
        self.apply()?;
        self.maybe_install_snapshot()?;
        self.follow_upstream(now, transport);
        self.snapshot_sender.send(now, &self.settings, &mut self.core, &self.storage, transport)?;
        self.pending.expire(now);
        self.pending.report_outcomes(on_outcome);
        Ok(())
    }

    /// Starts a snapshot if the log has grown enough. Run the returned job on any thread and pass its result
    /// to [`Replica::finish_snapshot`].
    pub fn maybe_start_snapshot(
        &mut self,
    ) -> Option<impl FnOnce() -> Result<SavedSnapshot> + Send + use<M, D>> {
        if self.is_suspended() || !self.storage.is_snapshot_due(self.settings.snapshot_bytes, self.applied) {
            return None;
        }
        let members = self.core.members_at(self.applied.index).clone();
        let job = self.storage.start_snapshot(self.applied, &members, self.machine.snapshot());
        if self.settings.failpoint == Some(Failpoint::CompactBeforeSnapshot) {
            self.storage.compact_early(self.applied);
        }
        Some(job)
    }

    /// Handles the result of a snapshot job and compacts the log.
    pub fn finish_snapshot(&mut self, result: Result<SavedSnapshot>) -> Result<()> {
        if self.is_suspended() {
            self.storage.abandon_snapshot();
        } else if let Some(compacted) =
            self.storage.finish_snapshot(result, self.settings.trailing_entries)?
        {
            self.core.compact(compacted);
        }
        Ok(())
    }

    /// Captures the current state in the format that [`recovery`](crate::recovery) reads. The returned writer
    /// may run on any thread. `None` without a cluster.
    #[must_use]
    pub fn backup(&self) -> Option<SnapshotWriter> {
        self.storage.backup(self.applied, self.applied_members(), self.machine.snapshot())
    }

    /// The voters as of the last applied entry.
    pub(crate) fn applied_members(&self) -> &Members {
        match &self.suspension {
            Some(suspension) => &suspension.members,
            None => self.core.members_at(self.applied.index),
        }
    }

    /// The node to which requests go.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.suspension.as_ref().map_or(self.core.leader(), |suspension| suspension.leader)
    }

    /// Returns and clears the calls waiting for the application.
    pub fn take_calls(&mut self) -> Vec<Call> {
        std::mem::take(&mut self.calls)
    }

    /// When the next iteration is due if no input arrives first.
    #[must_use]
    pub fn next_deadline(&self, now: Mono) -> Mono {
        if self.is_suspended() {
            return now + self.settings.timing.heartbeat;
        }
        let has_more = self.applied.index < self.core.commit_index()
            || self.core.has_output()
            || !self.responses.is_empty();
        if has_more { now } else { self.core.next_deadline(now).min(now + self.settings.timing.heartbeat) }
    }

    #[must_use]
    pub fn core(&self) -> &Core {
        &self.core
    }

    /// Whether this node is the leader and has applied everything from earlier terms. Until then it must not
    /// make decisions outside the log, because unapplied state would look deleted.
    #[must_use]
    pub fn is_active_leader(&self) -> bool {
        self.core.is_leader() && self.applied.term == self.core.term()
    }

    #[must_use]
    pub fn machine(&self) -> &M {
        &self.machine
    }

    /// The last entry applied to the state machine.
    #[must_use]
    pub fn applied(&self) -> LogId {
        self.applied
    }

    /// The size of the log on disk.
    #[must_use]
    pub fn log_bytes(&self) -> u64 {
        self.storage.log_bytes()
    }

    /// The cluster id; `None` until this node has bootstrapped or joined a cluster.
    #[must_use]
    pub fn cluster(&self) -> Option<u64> {
        self.storage.cluster()
    }

    /// The backup that this node holds until it has a cluster.
    pub(crate) fn restored(&self) -> Option<&Backup> {
        self.storage.restored()
    }

    /// Time since the last contact with the leader; `None` if there has been none.
    #[must_use]
    pub fn last_contact(&self, now: Mono) -> Option<Duration> {
        match &self.suspension {
            Some(suspension) => suspension.last_contact.map(|contact| now.since(contact)),
            None => self.core.last_contact(now),
        }
    }

    /// When the leader changes, stops waiting for responses from the previous one. After a transfer that node is
    /// alive and about to respond, so it gets one election timeout before the outcomes become unknown.
    fn detect_leader_change(&mut self, now: Mono) {
        let leader = self.leader();
        let has_changed = leader.is_some() && leader != self.leader;
        if let Some((node, _)) = self.previous_leader.take_if(|(_, until)| has_changed || now >= *until) {
            self.pending.disconnected(node);
        }
        if has_changed && let Some(previous) = std::mem::replace(&mut self.leader, leader) {
            self.pending.retry_reads(previous);
            self.previous_leader = Some((previous, now + self.settings.timing.election));
        }
    }

    fn send_outgoing(&mut self, now: Mono, transport: &mut impl Transport) -> Result<()> {
        while let Some(outgoing) = self.core.next_outgoing(now) {
            let (to, prev_log, limit, leader_commit, read_round, is_learner) = match outgoing {
                Outgoing::AppendEntries { to, prev_log, limit, leader_commit, read_round, is_learner } => {
                    (to, prev_log, limit, leader_commit, read_round, is_learner)
                }
                Outgoing::Snapshot { to } => {
                    self.snapshot_sender.start(now, to);
                    continue;
                }
            };
            let count = limit.saturating_sub(prev_log.index).min(APPEND_ENTRIES_MAX as u64) as usize;
            let entries = self.storage.read(prev_log.index + 1, count, APPEND_BYTES_MAX)?;
            self.core.on_sent(now, to, prev_log.index + entries.len() as u64, read_round);
            let relay = is_learner.then(|| {
                let ago = self.core.last_contact(now).unwrap_or(Duration::MAX).as_millis();
                let last_contact_ms = u32::try_from(ago).unwrap_or(u32::MAX);
                RelayInfo { leader: self.core.leader(), last_contact_ms }
            });
            let append =
                AppendEntries { term: self.core.term(), prev_log, entries, leader_commit, read_round, relay };
            transport.send(to, Message::AppendEntries(append));
        }
        Ok(())
    }

    /// Applies one batch of committed entries, so that a long backlog does not delay heartbeats.
    fn apply(&mut self) -> Result<()> {
        let from = self.applied.index + 1;
        let count =
            self.core.commit_index().saturating_sub(self.applied.index).min(APPLY_MAX as u64) as usize;
        let entries = self.storage.read(from, count, APPLY_BYTES_MAX)?;
        self.apply_entries(&entries)
    }

    /// Applies the committed entries that follow the last applied one.
    fn apply_entries(&mut self, entries: &[Entry]) -> Result<()> {
        let from = self.applied.index + 1;
        let commands: Vec<_> =
            (from..).zip(entries).filter_map(|(index, entry)| Some((index, entry.as_command()?))).collect();
        let mut replies = Vec::new().into_iter();
        if !commands.is_empty() {
            replies = self.machine.apply(&commands).map_err(ReplicaError::machine(from))?.into_iter();
        }
        for (index, entry) in (from..).zip(entries) {
            self.applied = LogId { index, term: entry.term() };
            let reply = (entry.kind() == EntryKind::Command).then(|| replies.next()).flatten();
            self.pending.on_applied(self.applied, reply);
        }
        Ok(())
    }

    fn follow_upstream(&mut self, now: Mono, transport: &mut impl Transport) {
        let interval = self.settings.timing.heartbeat;
        // A voter without a leader may have been removed, so it follows an upstream too.
        let has_leader = self.core.members().contains(self.core.me()) && self.core.leader().is_some();
        if let Some(upstream) =
            self.upstream.filter(|_| !has_leader && now >= self.last_follow_sent + interval)
        {
            self.last_follow_sent = now;
            transport.send(upstream, Message::Follow { last_log: self.core.terms().last() });
        }
    }
}
