//! The audit log: one JSON line per change, appended to `audit.jsonl`, which is rotated once.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;

use seawall_policy::Wall;

use super::api::AuditEntry;
use super::directory::{Directory, if_found};

const CURRENT: &str = "audit.jsonl";
const ROTATED: &str = "audit.1.jsonl";
/// About 30,000 entries in each of the two files.
const BYTES_MAX: u64 = 4 * 1024 * 1024;
const DETAIL_CHARS_MAX: usize = 2_000;

/// Appends an entry. The change has happened, so if the disk fails the entry goes to the process's log.
pub(super) async fn record(directory: &Directory, time: Wall, action: &str, by: &str, detail: &str) {
    let detail: String = detail.chars().take(DETAIL_CHARS_MAX).collect();
    let entry = AuditEntry { time_ms: time.0, action: action.into(), by: by.into(), detail: detail.clone() };
    if let Err(error) = directory.change(move |dir| append(dir, &entry)).await {
        tracing::error!(action, by, detail, error, "cannot write the audit log");
    }
}

fn append(dir: &Path, entry: &AuditEntry) -> io::Result<()> {
    let path = dir.join(CURRENT);
    if if_found(path.metadata())?.is_some_and(|file| file.len() >= BYTES_MAX) {
        fs::rename(&path, dir.join(ROTATED))?;
    }
    let mut file = File::options().create(true).read(true).append(true).open(path)?;
    // A crash may have cut the last line short.
    let mut last = [b'\n'];
    if let Some(at) = file.metadata()?.len().checked_sub(1) {
        file.read_exact_at(&mut last, at)?;
    }
    let start = if last == [b'\n'] { "" } else { "\n" };
    file.write_all(format!("{start}{}\n", serde_json::to_string(entry)?).as_bytes())?;
    file.sync_data()
}

/// The last `limit` entries, oldest first.
pub(super) fn tail(dir: &Path, limit: usize) -> io::Result<Vec<AuditEntry>> {
    let mut entries = Vec::new();
    for name in [CURRENT, ROTATED] {
        let bytes = if_found(fs::read(dir.join(name)))?.unwrap_or_default();
        let lines = bytes.rsplit(|byte| *byte == b'\n');
        let parsed = lines.filter_map(|line| serde_json::from_slice::<AuditEntry>(line).ok());
        entries.extend(parsed.take(limit - entries.len()));
    }
    entries.reverse();
    Ok(entries)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_survives_a_torn_line_and_is_rotated() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        fs::write(dir.join(CURRENT), "{\"time_ms\":").unwrap();
        let add = |time_ms, size| {
            append(dir, &AuditEntry { time_ms, detail: "x".repeat(size), ..AuditEntry::default() }).unwrap();
        };
        let times = |limit| tail(dir, limit).unwrap().iter().map(|entry| entry.time_ms).collect::<Vec<_>>();
        add(1, BYTES_MAX as usize);
        add(2, BYTES_MAX as usize);
        assert_eq!(times(9), [1, 2]);
        add(3, 1);
        assert_eq!((times(9), times(1)), (vec![2, 3], vec![3]));
    }
}
