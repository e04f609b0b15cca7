//! Sends snapshots to nodes that need entries that were compacted.

use std::collections::BTreeMap;
use std::io::{self, Read};

use bytes::Bytes;
use seawall_log::atomic_file::AtomicFileReader;
use seawall_log::disk::Disk;
use seawall_policy::Mono;

use crate::core::Core;
use crate::entry::{LogId, NodeId};
use crate::message::{InstallSnapshot, Message};

use super::storage::{ReplicaError, Result, Storage};
use super::{Settings, Transport};

/// A chunk is resent after this many election timeouts without an acknowledgement.
const RESEND_TIMEOUT_FACTOR: u32 = 4;
/// A transfer is abandoned after this many election timeouts without a response, and probing resumes.
const ABORT_TIMEOUT_FACTOR: u32 = 40;

/// The snapshot transfers in progress, at most one per node.
pub(super) struct SnapshotSender<D: Disk>(BTreeMap<NodeId, Transfer<D>>);

struct Transfer<D: Disk> {
    snapshot: Option<OpenSnapshot<D>>,
    last_ack: Mono,
    /// The receiver has the whole snapshot.
    is_complete: bool,
    /// When the current chunk was last sent.
    last_sent: Option<Mono>,
}

/// The open file stays valid even if a newer snapshot replaces it on disk.
struct OpenSnapshot<D: Disk> {
    last_included: LogId,
    total: u64,
    file: AtomicFileReader<D::File>,
    offset: u64,
    chunk: Bytes,
}

impl<D: Disk> Default for SnapshotSender<D> {
    fn default() -> SnapshotSender<D> {
        SnapshotSender(BTreeMap::new())
    }
}

impl<D: Disk> SnapshotSender<D> {
    pub(super) fn start(&mut self, now: Mono, to: NodeId) {
        let transfer = Transfer { snapshot: None, last_ack: now, is_complete: false, last_sent: None };
        self.0.entry(to).or_insert(transfer);
    }

    /// Handles an acknowledgement: `from` has `received` bytes of the snapshot ending at `last_included`.
    pub(super) fn on_ack(
        &mut self,
        now: Mono,
        from: NodeId,
        last_included: LogId,
        received: u64,
    ) -> Result<()> {
        let Some(transfer) = self.0.get_mut(&from) else { return Ok(()) };
        let Some(snapshot) =
            transfer.snapshot.as_mut().filter(|snapshot| snapshot.last_included == last_included)
        else {
            return Ok(());
        };
        transfer.last_ack = now;
        let next = snapshot.offset + snapshot.chunk.len() as u64;
        if received >= snapshot.total {
            transfer.is_complete = true;
        } else if received >= next {
            // The receiver may be further ahead from an earlier attempt, and accepts only the next offset.
            skip(&mut snapshot.file, received - next)?;
            snapshot.offset = received;
            snapshot.chunk = read_chunk(&mut snapshot.file, snapshot.chunk.len())?;
            transfer.last_sent = None;
        } else if received == 0 {
            // The receiver lost its partial snapshot, so restart. Any other offset is a stale
            // acknowledgement.
            (transfer.snapshot, transfer.last_sent) = (None, None);
        }
        Ok(())
    }

    pub(super) fn send(
        &mut self,
        now: Mono,
        settings: &Settings,
        core: &mut Core,
        storage: &Storage<D>,
        transport: &mut impl Transport,
    ) -> Result<()> {
        // Stop after losing leadership: two senders would discard each other's chunks.
        let is_finished = |to: &NodeId, transfer: &Transfer<D>| {
            transfer.is_complete
                || !core.is_sending_snapshot(*to)
                || now >= transfer.last_ack + settings.timing.election * ABORT_TIMEOUT_FACTOR
        };
        let finished: Vec<NodeId> =
            self.0.iter().filter(|(to, transfer)| is_finished(to, transfer)).map(|(to, _)| *to).collect();
        for to in finished {
            self.0.remove(&to);
            // Received does not mean installed. The next probe shows where the receiver's log is.
            core.on_snapshot_finished(to);
        }
        for (to, transfer) in &mut self.0 {
            let resend_after = settings.timing.election * RESEND_TIMEOUT_FACTOR;
            if transfer.last_sent.is_some_and(|sent| now < sent + resend_after) {
                continue;
            }
            if transfer.snapshot.is_none() {
                let Some((last_included, mut file)) = storage.open_newest_snapshot()? else { continue };
                let (total, chunk) = (file.length(), read_chunk(&mut file, settings.chunk_bytes)?);
                transfer.snapshot = Some(OpenSnapshot { last_included, total, file, offset: 0, chunk });
            }
            if let Some(OpenSnapshot { last_included, total, offset, ref chunk, .. }) = transfer.snapshot {
                transfer.last_sent = Some(now);
                let chunk =
                    InstallSnapshot { term: core.term(), last_included, offset, total, data: chunk.clone() };
                transport.send(*to, Message::InstallSnapshot(chunk));
            }
        }
        Ok(())
    }
}

fn read_chunk(file: &mut impl Read, bytes: usize) -> Result<Bytes> {
    let mut chunk = Vec::with_capacity(bytes);
    file.take(bytes as u64).read_to_end(&mut chunk).map_err(read_error)?;
    Ok(chunk.into())
}

fn skip(file: &mut impl Read, bytes: u64) -> Result<()> {
    io::copy(&mut file.take(bytes), &mut io::sink()).map(drop).map_err(read_error)
}

fn read_error(error: io::Error) -> ReplicaError {
    ReplicaError::Corrupt { file: "snapshot", reason: error.to_string() }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use seawall_log::MemoryDisk;

    use super::*;
    use crate::{Replica, SnapshotWriter, StateMachine};

    /// A state machine with a 1,000-byte snapshot.
    struct FixedState;

    impl StateMachine for FixedState {
        type Reply = ();

        fn apply(&mut self, commands: &[(u64, Bytes)]) -> Result<Vec<()>, String> {
            Ok(vec![(); commands.len()])
        }

        fn snapshot(&self) -> SnapshotWriter {
            Box::new(|out| out.write_all(&[7; 1000]))
        }

        fn restore(&mut self, _: &[u8]) -> Result<(), String> {
            Ok(())
        }

        fn last_index(&self) -> u64 {
            100
        }

        fn skip_to(&mut self, _: u64) {}
    }

    struct Outbox(Vec<InstallSnapshot>);

    impl Transport for Outbox {
        fn send(&mut self, _: NodeId, message: Message) -> bool {
            self.0.extend(if let Message::InstallSnapshot(chunk) = message { Some(chunk) } else { None });
            true
        }
    }

    #[test]
    fn resent_snapshot_resumes_at_the_receivers_offset() {
        let (mut now, settings) = (Mono(0), Settings { chunk_bytes: 200, ..Settings::default() });
        let mut leader = Replica::open(MemoryDisk::new(), FixedState, settings, now).unwrap();
        leader.bootstrap(now, 1, "a", "a").unwrap();
        let receiver = NodeId(7);
        let mut step = |ack: Option<(LogId, u64)>| {
            now = now + Duration::from_millis(10);
            let message = match ack {
                Some((last_included, received)) => {
                    Message::InstallSnapshotResponse { last_included, received }
                }
                None => Message::Follow { last_log: LogId::default() },
            };
            leader.receive(now, receiver, message).unwrap();
            let mut outbox = Outbox(Vec::new());
            leader.run_once(now, &mut outbox, &mut |_, _| {}).unwrap();
            outbox.0.first().map(|chunk| (chunk.last_included, chunk.offset, chunk.data.len()))
        };
        let (last_included, ..) = step(None).unwrap();
        // An earlier attempt delivered more than the first chunk.
        assert_eq!(step(Some((last_included, 600))), Some((last_included, 600, 200)));
        // A stale acknowledgement is ignored.
        assert_eq!(step(Some((last_included, 200))), None);
        assert_eq!(step(Some((last_included, 800))), Some((last_included, 800, 200)));
        // A receiver that lost everything starts from the beginning.
        assert_eq!(step(Some((last_included, 0))), Some((last_included, 0, 200)));
    }
}
