//! The output of the processes: a file for each instance of an application. Every function blocks.
//!
//! A process writes straight to its file, because a pipe would break when Seawall restarts. So the file cannot be
//! rotated by renaming, and copying and truncating it would lose lines. Instead its old part becomes a hole, which frees
//! the disk space and keeps the offsets that readers follow.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File, Metadata, Permissions};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{FallocateFlags, fallocate};

/// What is left of a log once it takes twice as much disk space.
const KEPT_BYTES: u64 = 8 << 20;
/// Logs of ended instances that are kept for each group.
const ENDED_MAX: usize = 10;
/// The most that one read of one log returns.
const READ_BYTES_MAX: u64 = 256 << 10;
/// Lets a process of another user open its `/dev/stdout`. The directory keeps everyone else out.
const MODE: u32 = 0o622;
/// Starts the id of a log that several processes write.
const SHARED_PREFIX: &str = "shared-";

/// The logs in the process table's directory.
pub(super) struct Logs<'a>(pub(super) &'a Path);

pub(super) struct Log {
    /// The instance's id.
    pub(super) id: String,
    path: PathBuf,
    metadata: Metadata,
}

pub(super) struct Chunk {
    pub(super) lines: Vec<String>,
    /// The offset after the last line.
    pub(super) end: u64,
}

impl Logs<'_> {
    /// Written by all processes of one of Seawall's systems, and by those that release 0.2.0 started.
    pub(super) fn shared_file(&self, group: &str) -> PathBuf {
        self.0.join(format!("{group}.log"))
    }

    fn dir(&self, group: &str) -> PathBuf {
        self.0.join("logs").join(group)
    }

    pub(super) fn open_shared(&self, group: &str) -> io::Result<File> {
        fs::create_dir_all(self.0)?;
        File::options().create(true).append(true).open(self.shared_file(group))
    }

    pub(super) fn create(&self, group: &str, id: &str) -> io::Result<File> {
        let dir = self.dir(group);
        DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;

        let file = File::options().create(true).append(true).open(dir.join(format!("{id}.log")))?;
        file.set_permissions(Permissions::from_mode(MODE))?;
        Ok(file)
    }

    /// The oldest first.
    pub(super) fn list(&self, group: &str) -> Vec<Log> {
        let mut logs = self.of_instances(group);
        logs.sort_by_key(|log| log.metadata.created().or(log.metadata.modified()).ok());

        if let Some(shared) = Log::at(self.shared_file(group)) {
            // Other hosts have a file of the same name.
            logs.insert(0, Log { id: format!("{SHARED_PREFIX}{:x}", shared.metadata.ino()), ..shared });
        }
        logs
    }

    fn of_instances(&self, group: &str) -> Vec<Log> {
        let files = fs::read_dir(self.dir(group)).into_iter().flatten().flatten();
        files.filter_map(|file| Log::at(file.path())).collect()
    }

    /// Applies the limits to a group's logs. `running` has the ids of the instances that have not ended.
    /// A file that fails does not keep the others from being trimmed.
    pub(super) fn trim(&self, group: &str, running: &BTreeSet<&str>) -> io::Result<()> {
        let (open, mut ended): (Vec<Log>, Vec<Log>) =
            self.of_instances(group).into_iter().partition(|log| running.contains(log.id.as_str()));

        let mut result = Ok(());
        // Each start of Seawall makes all its files private.
        for log in open.iter().filter(|log| log.metadata.mode() & MODE != MODE) {
            result = result.and(fs::set_permissions(&log.path, Permissions::from_mode(MODE)));
        }

        ended.sort_by_key(|log| log.metadata.modified().ok());
        for log in ended.iter().rev().skip(ENDED_MAX) {
            result = result.and(fs::remove_file(&log.path));
        }

        for log in self.list(group) {
            result = result.and(log.trim());
        }
        result
    }
}

impl Log {
    fn at(path: PathBuf) -> Option<Log> {
        Some(Log { id: path.file_stem()?.to_str()?.to_owned(), metadata: path.metadata().ok()?, path })
    }

    pub(super) fn is_shared(&self) -> bool {
        self.id.starts_with(SHARED_PREFIX)
    }

    fn trim(&self) -> io::Result<()> {
        let len = self.metadata.len();
        if len.min(self.metadata.blocks() * 512) <= 2 * KEPT_BYTES {
            return Ok(());
        }

        let file = File::options().write(true).open(&self.path)?;
        let hole = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        // On a file system without holes, the log starts again.
        fallocate(&file, hole, 0, len - KEPT_BYTES).or_else(|_| file.set_len(0))
    }

    /// The last `count` lines.
    pub(super) fn tail(&self, count: usize) -> io::Result<Chunk> {
        let start = self.metadata.len().saturating_sub(READ_BYTES_MAX);
        let mut chunk = Chunk::new(start, &self.read(start)?);

        let partial = usize::from(start > 0 && chunk.lines.len() > 1);
        let skipped = chunk.lines.len().saturating_sub(count).max(partial);
        chunk.lines.drain(..skipped);
        Ok(chunk)
    }

    /// The lines from `offset` on. While the instance runs, a line without its end is left for the next call.
    pub(super) fn after(&self, offset: u64, is_running: bool) -> io::Result<Chunk> {
        let len = self.metadata.len();
        // `> /dev/stdout` in a script truncates the file.
        let offset = if offset > len { 0 } else { offset };
        let start = offset.max(len.saturating_sub(KEPT_BYTES));
        let bytes = self.read(start)?;

        let complete = match bytes.iter().rposition(|byte| *byte == b'\n') {
            Some(last) => last + 1,
            None if is_running && (bytes.len() as u64) < READ_BYTES_MAX => 0,
            None => bytes.len(),
        };
        let mut chunk = Chunk::new(start, &bytes[..complete]);
        if start > offset {
            chunk.lines.insert(0, format!("[{} bytes skipped]", start - offset));
        }
        Ok(chunk)
    }

    fn read(&self, start: u64) -> io::Result<Vec<u8>> {
        let mut file = File::open(&self.path)?;
        file.seek(SeekFrom::Start(start))?;

        let mut bytes = Vec::new();
        file.take(READ_BYTES_MAX).read_to_end(&mut bytes)?;
        Ok(bytes)
    }
}

impl Chunk {
    fn new(start: u64, bytes: &[u8]) -> Chunk {
        let lines =
            String::from_utf8_lossy(bytes).trim_start_matches('\0').lines().map(str::to_owned).collect();
        Chunk { lines, end: start + bytes.len() as u64 }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn follower_gets_each_line_once_and_whole() {
        let dir = tempfile::tempdir().unwrap();
        let logs = Logs(dir.path());
        let log = || logs.list("shop").remove(0);
        let mut file = logs.create("shop", "a").unwrap();

        file.write_all(b"one\ntwo\r\n\xff\n").unwrap();
        let first = log().tail(2).unwrap();
        assert_eq!(first.lines, ["two", "\u{fffd}"]);

        file.write_all(b"four\nfi").unwrap();
        let second = log().after(first.end, true).unwrap();
        assert_eq!(second.lines, ["four"]);
        assert!(log().after(second.end, true).unwrap().lines.is_empty());
        assert_eq!(log().after(second.end, false).unwrap().lines, ["fi"]);

        file.set_len(0).unwrap();
        file.write_all(b"again\n").unwrap();
        assert_eq!(log().after(second.end, true).unwrap().lines, ["again"]);
    }

    #[test]
    fn size_and_number_of_logs_are_bounded_while_a_process_writes() {
        let dir = tempfile::tempdir().unwrap();
        let logs = Logs(dir.path());
        let mut file = logs.create("shop", "running").unwrap();
        file.write_all(&b"ab\n".repeat(KEPT_BYTES as usize)).unwrap();
        for id in 0..ENDED_MAX + 3 {
            logs.create("shop", &id.to_string()).unwrap();
        }

        file.set_permissions(Permissions::from_mode(0o600)).unwrap();
        logs.trim("shop", &BTreeSet::from(["running"])).unwrap();
        file.write_all(b"later\n").unwrap();

        let left = logs.list("shop");
        assert_eq!(left.len(), ENDED_MAX + 1);
        let log = left.iter().find(|log| log.id == "running").unwrap();
        assert!(log.metadata.blocks() * 512 <= 2 * KEPT_BYTES);
        assert_eq!(log.metadata.mode() & 0o777, MODE);
        assert_eq!(log.tail(1).unwrap().lines, ["later"]);
    }

    #[test]
    fn file_that_cannot_be_removed_does_not_stop_the_trimming() {
        let dir = tempfile::tempdir().unwrap();
        let logs = Logs(dir.path());
        let mut file = logs.create("shop", "running").unwrap();
        file.write_all(&b"ab\n".repeat(KEPT_BYTES as usize)).unwrap();
        for id in 0..=ENDED_MAX {
            fs::create_dir(logs.dir("shop").join(format!("{id}.log"))).unwrap();
        }

        assert!(logs.trim("shop", &BTreeSet::from(["running"])).is_err());
        assert!(file.metadata().unwrap().blocks() * 512 <= 2 * KEPT_BYTES);
    }
}
