//! Uploads a series' checkpoints as segments, in order, so that a crash leaves no hole.

use std::path::Path;
use std::sync::mpsc::Receiver;
use std::time::Duration;

use super::spool::Entry;
use super::{FailureLog, Stop};
use crate::catalog::Segment;
use crate::format::{Checkpoint, RecordWriter};
use crate::metrics::SourceMetrics;
use crate::ownership::Term;
use crate::{Error, Repository};

const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// A segment takes no further checkpoint once it has this size.
const SEGMENT_BYTES: u64 = 16 << 20;
/// This many small segments are replaced by one. Steady writes would otherwise leave a million objects
/// a week, and a restore would spend its time on requests.
const MERGE_AFTER: usize = 120;

/// A tick of the capture: the current checkpoint, and its changes if it is new.
pub(super) type Tick = (Checkpoint, Option<Entry>);

pub(super) struct Uploader<'a> {
    repository: &'a Repository,
    metrics: &'a SourceMetrics,
    term: &'a Term,
    ended: &'a Stop,
    /// The segments since the last merge, and their contents.
    small: Vec<String>,
    small_entries: Vec<(Checkpoint, Entry)>,
    failures: FailureLog,
}

impl<'a> Uploader<'a> {
    pub(super) fn new(
        repository: &'a Repository,
        metrics: &'a SourceMetrics,
        term: &'a Term,
        ended: &'a Stop,
    ) -> Uploader<'a> {
        let failures = FailureLog::new("cannot upload; changes wait on the local disk");
        Uploader { repository, metrics, term, ended, small: Vec::new(), small_entries: Vec::new(), failures }
    }

    /// Returns when the queue is closed and everything is uploaded, or when the series has ended.
    pub(super) fn run(mut self, queue: &Receiver<Tick>, on_uploaded: &dyn Fn(&Checkpoint)) {
        while let Ok(first) = queue.recv() {
            let mut last = first.0.clone();
            let mut entries = Vec::new();
            let mut bytes = 0;
            for (checkpoint, entry) in std::iter::once(first).chain(queue.try_iter()) {
                last = checkpoint.clone();
                bytes += entry.as_ref().map_or(0, |entry| entry.len);
                entries.extend(entry.map(|entry| (checkpoint, entry)));
                if bytes >= SEGMENT_BYTES {
                    break;
                }
            }

            if !entries.is_empty() {
                let Some(key) = self.put_with_retries(&entries) else { return };
                self.metrics.spooled_bytes.dec_by(bytes as i64);
                self.small.push(key);
                self.small_entries.append(&mut entries);
                self.merge();
            }
            on_uploaded(&last);
        }
    }

    /// Tries until it succeeds or the series has ended. The spool's limit bounds what collects meanwhile.
    fn put_with_retries(&mut self, entries: &[(Checkpoint, Entry)]) -> Option<String> {
        while !self.ended.is_requested() {
            match self.term.sync().and_then(|()| self.put_segment(entries)) {
                Ok(key) => {
                    if self.failures.clear() {
                        tracing::info!("backup uploads recovered");
                    }
                    return Some(key);
                }
                Err(error) => self.failures.record(&error, &*self.repository.clock),
            }
            self.metrics.archive_failures.inc();
            self.ended.sleep(RETRY_PAUSE);
        }
        None
    }

    fn put_segment(&self, entries: &[(Checkpoint, Entry)]) -> Result<String, Error> {
        let (first, last) = (&entries[0].0, &entries[entries.len() - 1].0);
        let key =
            Segment::key(&first.series, first.number, last.number, last.time, self.repository.extension());
        let bytes = entries.iter().map(|(_, entry)| entry.len).sum();
        self.repository.write_frames(&key, bytes, None, |output| {
            let write = |(checkpoint, entry): &(Checkpoint, Entry)| {
                let mut header = RecordWriter::new(&mut *output)?;
                header.checkpoint(checkpoint)?;
                entry.copy_to(header.finish()?)
            };
            let failed = |error| Error::from_io(error, Error::file("read the spool for", Path::new(&key)));
            entries.iter().try_for_each(write).map_err(failed)
        })?;
        Ok(key)
    }

    fn merge(&mut self) {
        // Large segments stay as they are: merging them would delay the next upload by more than it saves.
        let is_large =
            self.small_entries.iter().map(|(_, entry)| entry.len).sum::<u64>() >= SEGMENT_BYTES / 4;
        if !is_large && self.small.len() < MERGE_AFTER {
            return;
        }
        // A host that does not prune may have no permission to delete.
        if !is_large && self.repository.config.prune {
            let merged =
                self.put_segment(&self.small_entries).and_then(|_| self.repository.delete(&self.small));
            if let Err(error) = merged {
                tracing::debug!(%error, "cannot merge segments; the small ones stay");
            }
        }
        self.small.clear();
        self.small_entries.clear();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, mpsc};
    use std::thread;

    use seawall_net::clock::SystemClock;
    use seawall_policy::Wall;
    use seawall_testkit::wait::eventually_blocking;

    use super::super::spool::Spool;
    use super::*;
    use crate::capture::CaptureError;
    use crate::catalog::Target;
    use crate::ownership::Writer;
    use crate::restore::Finished;
    use crate::snapshot::Source;
    use crate::{Config, Metrics};

    #[test]
    fn small_segments_are_merged_and_a_planned_restore_follows() {
        let dir = tempfile::tempdir().unwrap();
        let (data, url) = (dir.path().join("data"), dir.path().join("backups").display().to_string());
        let repository =
            Repository::claim(&Config { url, ..Config::default() }, &data, Arc::new(SystemClock::new()));
        let (repository, metrics) = (repository.unwrap(), Metrics::default().of("data"));
        let base =
            repository.back_up(&Source { data: data.clone(), config_files: Vec::new() }, &|_, _| ()).unwrap();
        let at = |number| Checkpoint {
            series: base.series.clone(),
            number,
            time: Wall(base.time.0 + number as i64),
        };
        let mut writer = Writer::new(&repository, &data).unwrap();
        let term = writer.reserve(&repository).unwrap().unwrap().term.unwrap();
        let ended = Stop::default();
        let (mut spool, (queue, queued)) = (Spool::new(data, metrics.spooled_bytes.clone()), mpsc::channel());
        let uploader = Uploader::new(&repository, &metrics, &term, &ended);
        let plan = thread::scope(|scope| {
            scope.spawn(move || uploader.run(&queued, &|_| ()));
            let (queue, mut plan) = (queue, None);
            for number in 1..=MERGE_AFTER as u64 {
                if number == 11 {
                    plan = repository.catalog().unwrap().plan(&Target::default()).ok();
                }
                let entry =
                    spool.append(|sink| sink.write("log", number - 1, b"x").map_err(CaptureError::Sink));
                queue.send((at(number), entry.unwrap().1)).unwrap();
                eventually_blocking("it is uploaded", || metrics.spooled_bytes.get() == 0);
            }
            plan.unwrap()
        });
        assert_eq!(repository.catalog().unwrap().series[&base.series].segments.len(), 1);
        let length = |dir: &Path, _: &str| {
            Ok(Finished {
                contents: std::fs::read(dir.join("log")).unwrap().len().into(),
                ..Finished::default()
            })
        };
        assert_eq!(plan.segments.len(), 10);
        let restored = repository.rehearse(plan, &dir.path().join("scratch"), &length, &|_, _| ()).unwrap();
        assert_eq!(restored.finished.contents, 10);
    }
}
