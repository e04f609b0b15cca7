//! A node's persistent state: its vote, its log and its latest snapshot.
//!
//! ```text
//! vote       the node id, the current term and the vote in that term
//! snapshot   the latest snapshot taken by this node
//! received   the latest snapshot received from a peer; the newer of the two is used
//! *.log      the entries after the snapshot, and some before it
//! ```
//!
//! A node belongs to a cluster once it has a snapshot: bootstrapping writes the first one, and joining
//! receives it. So a node never has a log without knowing its cluster id.
//!
//! In a restored directory, `snapshot` is marked as a backup and makes the node a member of nothing. Bootstrapping
//! replaces that file and joining outranks it, so either decision takes effect with one rename.

use std::io::{self, Read, Write};

use bytes::Bytes;
use seawall_log::disk::{Disk, File};
use seawall_log::{Log, OpenError, Options, atomic_file};
use seawall_policy::Rng;
use serde::{Deserialize, Serialize};

use crate::core::HardState;
use crate::core::terms::LogTerms;
use crate::entry::{Entry, LogId, Members, NodeId};
use crate::restored::Backup;

use super::StateMachine;

const FORMAT_VERSION: u32 = 1;
/// Marks a snapshot as a restored backup. Older builds refuse it, where they would continue the original cluster.
const FORMAT_RESTORED: u32 = 2;
/// Free space that the disk must have before the log is opened again: enough for a new segment and many writes.
const PROBE_BYTES: usize = 64 * 1024;
/// Maximum bytes of entries per append call. One iteration rarely has more.
const WRITE_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Records per read while the log is scanned at start-up.
const SCAN_RECORDS_MAX: usize = 4096;

const PROBE_FILE: &str = "probe.tmp";
const VOTE_FILE: &str = "vote";
pub(crate) const SNAPSHOT_FILE: &str = "snapshot";
pub(crate) const RECEIVED_FILE: &str = "received";

/// Serializes a captured state into a writer.
pub type SnapshotWriter = Box<dyn FnOnce(&mut dyn Write) -> io::Result<()> + Send>;

/// An error after which the replica cannot continue as it is.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReplicaError {
    #[error("cannot use {}", path.display())]
    DataDir {
        path: std::path::PathBuf,
        /// The OS error; "busy" if another process has locked the directory.
        #[source]
        source: io::Error,
    },
    /// Another process runs on a copy of this node's data, so both would vote with one id.
    #[error(
        "the node at {address} runs on a copy of this node's data; remove the registry directory of \
             one of them and restart it"
    )]
    DuplicateId { address: String },
    /// The log or a file could not be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// A log operation failed. Reopening the log shows what was stored.
    #[error("cannot read or write the Raft log")]
    Log(#[from] seawall_log::Error),
    #[error("cannot write {file}")]
    Write {
        file: &'static str,
        #[source]
        source: io::Error,
    },
    /// A file is corrupt, or was written by a newer build or another program.
    #[error("cannot read the {file}: {reason}")]
    Corrupt { file: &'static str, reason: String },
    /// Entries are missing between the snapshot and the log.
    #[error(
        "the log starts at index {first} but the snapshot ends at {snapshot_index}; remove the data \
             directory and rejoin the cluster"
    )]
    LogGap { first: u64, snapshot_index: u64 },
    #[error("there is no state in this directory")]
    NoState,
    #[error("the directory already belongs to a cluster; restore into an empty one")]
    NotEmpty,
    #[error("the state machine rejected the data at index {index}: {reason}")]
    StateMachine {
        /// The last index of the snapshot, or the first of the batch of commands.
        index: u64,
        reason: String,
    },
}

pub(crate) type Result<T, E = ReplicaError> = std::result::Result<T, E>;

impl ReplicaError {
    /// Whether the disk is full or failing, which can pass, while the data on it may be sound.
    #[must_use]
    pub fn is_disk_error(&self) -> bool {
        matches!(
            self,
            ReplicaError::Write { .. }
                | ReplicaError::Open(OpenError::Disk { .. })
                | ReplicaError::Log(seawall_log::Error::Disk { .. })
        )
    }

    /// For `map_err` on the result of a state machine call at `index`.
    pub(crate) fn machine(index: u64) -> impl FnOnce(String) -> ReplicaError {
        move |reason| ReplicaError::StateMachine { index, reason }
    }
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct VoteFile {
    format: u32,
    me: NodeId,
    term: u64,
    #[serde(rename = "given")]
    voted_for: Option<NodeId>,
}

/// The metadata at the start of a snapshot.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct SnapshotHeader {
    format: u32,
    pub(crate) cluster: u64,
    /// The last entry the snapshot covers.
    pub(crate) last: LogId,
    /// The voters as of that entry.
    pub(crate) members: Members,
    /// Only in a restored backup: the addresses of the learners.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    learners: Vec<String>,
}

impl SnapshotHeader {
    pub(crate) fn new(cluster: u64, last: LogId, members: &Members) -> SnapshotHeader {
        SnapshotHeader {
            format: FORMAT_VERSION,
            cluster,
            last,
            members: members.clone(),
            learners: Vec::new(),
        }
    }
}

/// A snapshot that has been written to disk.
#[derive(Debug)]
pub struct SavedSnapshot {
    header: SnapshotHeader,
    bytes: u64,
}

/// The state loaded when storage is opened.
pub(crate) struct RecoveredState {
    pub(crate) hard_state: HardState,
    pub(crate) terms: LogTerms,
    pub(crate) members: Vec<(u64, Members)>,
    /// The last entry the snapshot covers; index 0 without a snapshot.
    pub(crate) snapshot: LogId,
}

/// The newest snapshot's last entry, and its file.
pub(super) type NewestSnapshot<D> = (LogId, atomic_file::AtomicFileReader<<D as Disk>::File>);

pub(crate) struct Storage<D: Disk> {
    disk: D,
    log: Log<D>,
    me: NodeId,
    newest: Option<(SnapshotHeader, &'static str)>,
    /// Set while the node has a backup and no cluster.
    restored: Option<Backup>,
    /// The size of the newest snapshot. The log must grow by at least this much before the next one.
    snapshot_bytes: u64,
    /// Bytes appended since the last snapshot.
    bytes_since_snapshot: u64,
    is_snapshotting: bool,
}

impl<D: Disk> Storage<D> {
    pub(crate) fn open(disk: D, segment_bytes: u64, seed: u64) -> Result<(Self, RecoveredState)> {
        let saved = match read_file(&disk, VOTE_FILE)? {
            Some(bytes) => parse_versioned::<VoteFile>(VOTE_FILE, &bytes)?,
            None => {
                let me = NodeId(Rng::new(seed).next_u64() | 1);
                let saved = VoteFile { format: FORMAT_VERSION, me, term: 0, voted_for: None };
                write_vote_file(&disk, &saved)?;
                saved
            }
        };
        let mut local = read_header(&disk, SNAPSHOT_FILE)?;
        let received = read_header(&disk, RECEIVED_FILE)?;
        let restored = local.take_if(|(header, ..)| header.format == FORMAT_RESTORED);
        let restored = restored.filter(|_| received.is_none()).map(|(header, ..)| Backup {
            cluster: header.cluster,
            last: header.last,
            voters: header.members.0.into_iter().map(|member| member.address).collect(),
            learners: header.learners,
        });

        let snapshots = [local, received].into_iter().flatten();
        let newest = snapshots.max_by_key(|(header, _, _)| header.last.index);
        let mut log = Log::open(disk.clone(), Options { segment_bytes, ..Options::default() })?;
        let snapshot = newest.as_ref().map_or(LogId::default(), |(header, _, _)| header.last);
        let (terms, mut members) = scan_log(&mut log, snapshot)?;
        if let Some((header, _, _)) = &newest {
            members.insert(0, (header.last.index, header.members.clone()));
        }
        let snapshot_bytes = newest.as_ref().map_or(0, |(_, _, bytes)| *bytes);
        let newest = newest.map(|(header, name, _)| (header, name));
        let (me, bytes_since_snapshot) = (saved.me, log.bytes());
        let hard_state = HardState { term: saved.term, voted_for: saved.voted_for };
        let storage = Storage {
            disk,
            log,
            me,
            newest,
            restored,
            snapshot_bytes,
            bytes_since_snapshot,
            is_snapshotting: false,
        };
        Ok((storage, RecoveredState { hard_state, terms, members, snapshot }))
    }

    /// Opens the same disk again. This storage must not be written afterwards.
    pub(super) fn reopen(&self, segment_bytes: u64) -> Result<(Self, RecoveredState)> {
        let (storage, recovered) = Storage::open(self.disk.clone(), segment_bytes, self.me.0)?;
        if storage.me != self.me {
            return Err(ReplicaError::Corrupt {
                file: VOTE_FILE,
                reason: "it was removed while in use".into(),
            });
        }
        Ok((storage, recovered))
    }

    /// Checks that the disk accepts writes, which costs far less than opening the log.
    pub(super) fn probe(&self) -> Result<()> {
        let write = |file: D::File| file.write_at(&vec![1; PROBE_BYTES], 0).and_then(|()| file.sync());
        let written = self.disk.create(PROBE_FILE).and_then(write);
        let removed = self.disk.remove(PROBE_FILE);
        written.and(removed).map_err(|source| ReplicaError::Write { file: PROBE_FILE, source })
    }

    pub(crate) fn restored(&self) -> Option<&Backup> {
        self.restored.as_ref()
    }

    /// Loads the restored backup into `machine`. `None` without one.
    pub(crate) fn load_restored(&self, machine: &mut impl StateMachine) -> Result<Option<SnapshotHeader>> {
        if self.restored.is_none() {
            return Ok(None);
        }

        let bytes = read_file(&self.disk, SNAPSHOT_FILE)?.unwrap_or_default();
        let (header, state) = parse_snapshot(SNAPSHOT_FILE, &bytes)?;
        machine.restore(state).map_err(ReplicaError::machine(header.last.index))?;
        Ok(Some(header))
    }

    /// Leaves only a restored backup, for a node with the id `me`. Not atomic: for a directory that is discarded
    /// after a crash.
    pub(crate) fn replace_with_restored(
        mut self,
        me: NodeId,
        header: SnapshotHeader,
        learners: Vec<String>,
        state: SnapshotWriter,
    ) -> Result<()> {
        write_vote_file(&self.disk, &VoteFile { format: FORMAT_VERSION, me, term: 0, voted_for: None })?;
        save_snapshot(&self.disk, SnapshotHeader { format: FORMAT_RESTORED, learners, ..header }, state)?;
        self.remove(RECEIVED_FILE)?;
        Ok(self.log.reset(1)?)
    }

    fn remove(&self, file: &'static str) -> Result<()> {
        match self.disk.remove(file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => {
                removed.and_then(|()| self.disk.sync()).map_err(|source| ReplicaError::Write { file, source })
            }
        }
    }

    /// Describes this cluster's state as of `last`. `None` without a cluster.
    pub(crate) fn header(&self, last: LogId, members: &Members) -> Option<SnapshotHeader> {
        Some(SnapshotHeader::new(self.cluster()?, last, members))
    }

    pub(super) fn is_snapshotting(&self) -> bool {
        self.is_snapshotting
    }

    /// Notes the end of a snapshot job without touching the log. Reopening finds the snapshot.
    pub(super) fn abandon_snapshot(&mut self) {
        self.is_snapshotting = false;
    }

    pub(crate) fn me(&self) -> NodeId {
        self.me
    }

    pub(crate) fn cluster(&self) -> Option<u64> {
        self.newest.as_ref().map(|(header, _)| header.cluster)
    }

    pub(super) fn log_bytes(&self) -> u64 {
        self.log.bytes()
    }

    /// The serialized state machine from the newest snapshot.
    pub(crate) fn state(&self) -> Result<Option<Vec<u8>>> {
        let Some((_, name)) = &self.newest else { return Ok(None) };
        let bytes = read_file(&self.disk, name)?.unwrap_or_default();
        Ok(Some(parse_snapshot(name, &bytes)?.1.to_vec()))
    }

    pub(super) fn open_newest_snapshot(&self) -> Result<Option<NewestSnapshot<D>>> {
        let Some((header, name)) = &self.newest else { return Ok(None) };
        Ok(atomic_file::open_unchecked(&self.disk, name)?.map(|file| (header.last, file)))
    }

    /// Deletes the entries after `truncate_after`, then appends `entries`, which must end at index `last`.
    /// Durable after [`Storage::sync`].
    ///
    /// # Panics
    /// If they would not end at `last`: entries stored at the wrong index would break Log Matching.
    pub(super) fn write(&mut self, truncate_after: Option<u64>, entries: &[Entry], last: u64) -> Result<()> {
        if let Some(after) = truncate_after {
            self.log.cut_after(after)?;
        }
        let next = self.log.next() + entries.len() as u64;
        assert!(next == last + 1, "the log would end at index {}, expected {last}", next - 1);
        let mut rest = entries;
        while !rest.is_empty() {
            let mut bytes = 0;
            let fits = |entry: &&Entry| {
                bytes += entry.as_bytes().len();
                bytes <= WRITE_BYTES_MAX
            };
            let count = rest.iter().take_while(fits).count().max(1);
            let (batch, remaining) = rest.split_at(count);
            self.log.append(batch.iter().map(Entry::as_bytes))?;
            self.bytes_since_snapshot += batch.iter().map(|entry| entry.as_bytes().len() as u64).sum::<u64>();
            rest = remaining;
        }
        Ok(())
    }

    pub(super) fn sync(&mut self, hard_state: Option<HardState>) -> Result<()> {
        if let Some(HardState { term, voted_for }) = hard_state {
            write_vote_file(&self.disk, &VoteFile { format: FORMAT_VERSION, me: self.me, term, voted_for })?;
        }
        Ok(self.log.sync()?)
    }

    /// Reads up to `count` entries starting at `from`. The first one is returned even if it exceeds
    /// `bytes_max`.
    pub(crate) fn read(&self, from: u64, count: usize, bytes_max: usize) -> Result<Vec<Entry>> {
        if count == 0 {
            return Ok(Vec::new());
        }
        self.log.read(from, count, bytes_max)?.into_iter().map(decode_entry).collect()
    }

    /// Writes a snapshot and starts an empty log after it.
    pub(crate) fn bootstrap(
        &mut self,
        cluster: u64,
        last: LogId,
        members: &Members,
        state: SnapshotWriter,
    ) -> Result<()> {
        let saved = save_snapshot(&self.disk, SnapshotHeader::new(cluster, last, members), state)?;
        self.log.reset(last.index + 1)?;
        self.restored = None;
        (self.newest, self.snapshot_bytes, self.bytes_since_snapshot) =
            (Some((saved.header, SNAPSHOT_FILE)), saved.bytes, 0);
        Ok(())
    }

    pub(super) fn is_snapshot_due(&self, threshold: u64, applied: LogId) -> bool {
        let is_newer = self.newest.as_ref().is_some_and(|(header, _)| header.last.index < applied.index);
        !self.is_snapshotting && is_newer && self.bytes_since_snapshot >= threshold.max(self.snapshot_bytes)
    }

    /// Wraps `state` in the snapshot format without touching the disk. `None` without a cluster.
    pub(super) fn backup(
        &self,
        last: LogId,
        members: &Members,
        state: SnapshotWriter,
    ) -> Option<SnapshotWriter> {
        let header = self.header(last, members)?;
        Some(Box::new(move |out| encode_snapshot(out, &header, state).map(drop)))
    }

    /// Returns the job that writes a snapshot to disk.
    pub(super) fn start_snapshot(
        &mut self,
        last: LogId,
        members: &Members,
        state: SnapshotWriter,
    ) -> impl FnOnce() -> Result<SavedSnapshot> + Send + use<D> {
        (self.is_snapshotting, self.bytes_since_snapshot) = (true, 0);
        let cluster = self.cluster().unwrap_or(0);
        let header = SnapshotHeader::new(cluster, last, members);
        let disk = self.disk.clone();
        move || save_snapshot(&disk, header, state)
    }

    /// Adopts a finished snapshot and compacts the log, keeping `trailing` entries before it. Returns the
    /// last compacted index.
    pub(super) fn finish_snapshot(
        &mut self,
        result: Result<SavedSnapshot>,
        trailing: u64,
    ) -> Result<Option<u64>> {
        self.is_snapshotting = false;
        let saved = match result {
            Ok(saved) => saved,
            Err(error) => {
                // The log still has everything. The next attempt comes when it has grown as much again.
                tracing::warn!(
                    ?error,
                    "cannot write a registry snapshot; the log keeps growing until one succeeds"
                );
                return Ok(None);
            }
        };
        let last = saved.header.last.index;
        if self.newest.as_ref().is_some_and(|(header, _)| header.last.index >= last) {
            return Ok(None);
        }
        (self.newest, self.snapshot_bytes) = (Some((saved.header, SNAPSHOT_FILE)), saved.bytes);
        let compacted = last.saturating_sub(trailing).max(self.log.first().saturating_sub(1));
        self.log.cut_before(compacted + 1)?;
        Ok(Some(compacted))
    }

    /// Compacts the log before a snapshot covers it. Only for [`Failpoint`](crate::Failpoint) tests.
    pub(super) fn compact_early(&mut self, last: LogId) {
        drop(self.log.cut_before(last.index + 1));
    }

    /// Saves a snapshot from a peer. The log is cleared unless it contains the snapshot's last entry.
    pub(super) fn install(&mut self, header: SnapshotHeader, content: &[u8]) -> Result<()> {
        let written = atomic_file::replace(&self.disk, RECEIVED_FILE, |out| out.write_all(content));
        written.map_err(|source| ReplicaError::Write { file: RECEIVED_FILE, source })?;
        if self.restored.take().is_some() {
            self.remove(SNAPSHOT_FILE)?;
            tracing::warn!("the registry's cluster is running; discarded the restored state and joined it");
        }
        let last = header.last;
        let is_in_log = last.index >= self.log.first() && last.index < self.log.next();
        let is_match =
            is_in_log && self.read(last.index, 1, 0)?.first().is_some_and(|e| e.term() == last.term);
        if !is_match {
            self.log.reset(last.index + 1)?;
        }
        (self.newest, self.snapshot_bytes, self.bytes_since_snapshot) =
            (Some((header, RECEIVED_FILE)), content.len() as u64, 0);
        Ok(())
    }
}

/// Scans the log for its terms and for the membership changes after the snapshot.
fn scan_log<D: Disk>(log: &mut Log<D>, snapshot: LogId) -> Result<(LogTerms, Vec<(u64, Members)>)> {
    let (first, next) = (log.first(), log.next());
    if first > snapshot.index + 1 {
        return Err(ReplicaError::LogGap { first, snapshot_index: snapshot.index });
    }
    let (mut terms, mut members) = (LogTerms::starting_after(snapshot), Vec::new());
    let mut from = first;
    while from < next {
        for record in log.read(from, SCAN_RECORDS_MAX, WRITE_BYTES_MAX)? {
            let entry = decode_entry(record)?;
            if from == first && from <= snapshot.index {
                // The term before the first entry is unknown, so that entry becomes the base.
                terms = LogTerms::starting_after(LogId { index: from, term: entry.term() });
            } else {
                terms.push(entry.term());
            }
            if from > snapshot.index {
                members.extend(entry.as_members().map(|members| (from, members)));
            }
            from += 1;
        }
    }
    // The node crashed after it saved a received snapshot and before it cleared the log.
    if !terms.contains(snapshot) || next <= snapshot.index {
        log.reset(snapshot.index + 1)?;
        return Ok((LogTerms::starting_after(snapshot), Vec::new()));
    }
    Ok((terms, members))
}

fn decode_entry(record: Bytes) -> Result<Entry> {
    Entry::decode(record).map_err(|error| ReplicaError::Corrupt { file: "log", reason: error.to_string() })
}

/// Writes a snapshot file: the length-prefixed header, the state, and a checksum of both. The checksum is
/// sent with the snapshot, so a receiver detects corruption on the sender's disk.
fn save_snapshot<D: Disk>(disk: &D, header: SnapshotHeader, state: SnapshotWriter) -> Result<SavedSnapshot> {
    let mut bytes = 0;
    let written = atomic_file::replace(disk, SNAPSHOT_FILE, |out| {
        bytes = encode_snapshot(out, &header, state)?;
        Ok(())
    });
    written.map_err(|source| ReplicaError::Write { file: SNAPSHOT_FILE, source })?;
    Ok(SavedSnapshot { header, bytes })
}

/// Encodes a snapshot and returns its size in bytes.
fn encode_snapshot(out: &mut dyn Write, header: &SnapshotHeader, state: SnapshotWriter) -> io::Result<u64> {
    let header = serde_json::to_vec(header).map_err(io::Error::other)?;
    let mut writer = ChecksumWriter { out, bytes: 0, checksum: 0 };
    writer.write_all(&(header.len() as u32).to_le_bytes())?;
    writer.write_all(&header)?;
    state(&mut writer)?;
    let checksum = writer.checksum.to_le_bytes();
    writer.write_all(&checksum)?;
    Ok(writer.bytes)
}

struct ChecksumWriter<'a> {
    out: &'a mut dyn Write,
    bytes: u64,
    checksum: u32,
}

impl Write for ChecksumWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.out.write(bytes)?;
        self.bytes += written as u64;
        self.checksum = crc32c::crc32c_append(self.checksum, &bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// Verifies a snapshot's checksum and splits it into header and state.
pub(crate) fn parse_snapshot<'a>(file: &'static str, bytes: &'a [u8]) -> Result<(SnapshotHeader, &'a [u8])> {
    let truncated = || ReplicaError::Corrupt { file, reason: "it is truncated".into() };
    let (bytes, checksum) = bytes.split_last_chunk::<4>().ok_or_else(truncated)?;
    if crc32c::crc32c(bytes) != u32::from_le_bytes(*checksum) {
        return Err(ReplicaError::Corrupt { file, reason: "its checksum is wrong".into() });
    }
    let (length, rest) = bytes.split_first_chunk::<4>().ok_or_else(truncated)?;
    let length = u32::from_le_bytes(*length) as usize;
    let (header, state) = rest.split_at_checked(length).ok_or_else(truncated)?;
    Ok((parse_versioned(file, header)?, state))
}

fn read_header<D: Disk>(disk: &D, name: &'static str) -> Result<Option<(SnapshotHeader, &'static str, u64)>> {
    let Some(bytes) = read_file(disk, name)? else { return Ok(None) };
    let (header, _) = parse_snapshot(name, &bytes)?;
    Ok(Some((header, name, bytes.len() as u64)))
}

fn read_file<D: Disk>(disk: &D, name: &'static str) -> Result<Option<Vec<u8>>> {
    let Some(mut reader) = atomic_file::open(disk, name)? else { return Ok(None) };
    let mut bytes = Vec::with_capacity(usize::try_from(reader.length()).unwrap_or(0));
    let read = reader.read_to_end(&mut bytes);
    read.map_err(|error| ReplicaError::Corrupt { file: name, reason: error.to_string() })?;
    Ok(Some(bytes))
}

/// Parses JSON after checking its `format` version.
fn parse_versioned<T: serde::de::DeserializeOwned>(file: &'static str, bytes: &[u8]) -> Result<T> {
    #[derive(Deserialize)]
    struct Versioned {
        format: u32,
    }
    let corrupt = |error: serde_json::Error| ReplicaError::Corrupt { file, reason: error.to_string() };
    let Versioned { format } = serde_json::from_slice(bytes).map_err(corrupt)?;
    if format > FORMAT_RESTORED {
        let reason = format!(
            "it has format {format}, this build reads up to {FORMAT_RESTORED}; start the newer build"
        );
        return Err(ReplicaError::Corrupt { file, reason });
    }
    serde_json::from_slice(bytes).map_err(corrupt)
}

fn write_vote_file<D: Disk>(disk: &D, saved: &VoteFile) -> Result<()> {
    let written = atomic_file::replace(disk, VOTE_FILE, |out| Ok(serde_json::to_writer(out, saved)?));
    written.map_err(|source| ReplicaError::Write { file: VOTE_FILE, source })
}
