//! Notices a disk that no longer completes writes.
//!
//! Nothing else does so reliably: reads and `statvfs` are served from memory, and a breaker opens only after enough
//! requests have failed. The probe counts polls instead of time, so a clock step or a paused process cannot trip it.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Receiver, Sender};
use std::{io, thread};

/// At one poll per second, this is when clients' writes begin to time out.
const FAILING_POLLS: u32 = 2;

/// Has one write in flight at a time, on a thread that ends after the probe is dropped.
pub(super) struct DiskProbe {
    requests: Sender<()>,
    results: Receiver<io::Result<()>>,
    polls_without_success: u32,
}

impl DiskProbe {
    pub(super) fn start(dir: PathBuf) -> io::Result<DiskProbe> {
        let (requests, pending) = mpsc::channel();
        let (completed, results) = mpsc::channel();
        // So that the first poll starts the first write.
        let _ = completed.send(Ok(()));

        thread::Builder::new().name("disk-probe".to_owned()).spawn(move || {
            let mut file = None;
            while pending.recv().is_ok() {
                let _ = completed.send(write(&dir, &mut file));
            }
        })?;
        Ok(DiskProbe { requests, results, polls_without_success: 0 })
    }

    /// Returns whether the disk is failing, and starts the next write if the last one has ended. Never blocks.
    pub(super) fn poll(&mut self) -> bool {
        self.polls_without_success = self.polls_without_success.saturating_add(1);
        if let Ok(result) = self.results.try_recv() {
            // A full disk has a finding of its own.
            if result.err().is_none_or(|error| error.kind() == io::ErrorKind::StorageFull) {
                self.polls_without_success = 0;
            }
            let _ = self.requests.send(());
        }
        self.polls_without_success >= FAILING_POLLS
    }
}

/// The file has no name, so no backup sees it and no crash leaves it behind. Overwriting it needs no journal commit.
fn write(dir: &Path, file: &mut Option<File>) -> io::Result<()> {
    if file.is_none() {
        // The systems report a directory that is missing or not writable when they start.
        *file = tempfile::tempfile_in(dir).ok();
    }
    let Some(file) = file else { return Ok(()) };
    file.write_all_at(&[1], 0)?;
    file.sync_data()
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind::{ReadOnlyFilesystem, StorageFull};

    use super::*;

    #[test]
    fn disk_is_failing_while_writes_block_or_fail() {
        let (requests, pending) = mpsc::channel();
        let (completed, results) = mpsc::channel();
        let mut probe = DiskProbe { requests, results, polls_without_success: 0 };

        // `None` is a write that still blocks.
        let polls = [
            (Some(Ok(())), false),
            (None, false),
            (None, true),
            (None, true),
            (Some(Ok(())), false),
            (Some(Err(ReadOnlyFilesystem)), false),
            (Some(Err(ReadOnlyFilesystem)), true),
            (Some(Err(StorageFull)), false),
        ];
        for (index, (result, is_failing)) in polls.into_iter().enumerate() {
            if let Some(result) = result {
                completed.send(result.map_err(io::Error::from)).unwrap();
            }
            assert_eq!(probe.poll(), is_failing, "poll {index}");
            assert_eq!(pending.try_recv().is_ok(), result.is_some(), "poll {index}");
        }
    }

    #[test]
    fn writes_reuse_one_byte_of_an_unnamed_file() {
        let dir = tempfile::tempdir().unwrap();
        let mut file = None;
        write(dir.path(), &mut file).unwrap();
        write(dir.path(), &mut file).unwrap();

        assert_eq!(dir.path().read_dir().unwrap().count(), 0);
        assert_eq!(file.unwrap().metadata().unwrap().len(), 1);
    }
}
