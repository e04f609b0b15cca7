//! The audit log: one JSON line per change, appended to `audit.jsonl`. A full file becomes
//! `audit.N.jsonl`, where higher numbers are newer. Entries are deleted by age only, never to make room.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use seawall_net::host::Host;
use seawall_policy::{Mono, Wall};
use seawall_store::ExpiryDelay;

use super::api::AuditEntry;
use super::directory::{Directory, if_found, replace};

const CURRENT: &str = "audit.jsonl";
/// About 30,000 entries in each file.
const BYTES_MAX: u64 = 4 * 1024 * 1024;
const DETAIL_CHARS_MAX: usize = 2_000;
const PRUNE_INTERVAL: Duration = Duration::from_secs(3600);
const DAY_MS: i64 = 86_400_000;

/// Appends an entry. The change has happened, so if the disk fails the entry goes to the process's log.
pub(crate) async fn record(directory: &Directory, time: Wall, action: &str, by: &str, detail: &str) {
    let detail: String = detail.chars().take(DETAIL_CHARS_MAX).collect();
    let entry = AuditEntry { time_ms: time.0, action: action.into(), by: by.into(), detail: detail.clone() };
    if let Err(error) = directory.change(move |dir| append(dir, &entry)).await {
        tracing::error!(action, by, detail, error, "cannot write the audit log");
    }
}

fn append(dir: &Path, entry: &AuditEntry) -> io::Result<()> {
    let path = dir.join(CURRENT);
    if if_found(path.metadata())?.is_some_and(|file| file.len() >= BYTES_MAX) {
        let number = rotated(dir)?.last().map_or(1, |newest| newest.saturating_add(1));
        fs::rename(&path, dir.join(rotated_name(number)))?;
    }
    let mut file = File::options().create(true).read(true).append(true).open(path)?;
    // A crash may have cut the last line short.
    let mut last = *b"\n";
    if let Some(at) = file.metadata()?.len().checked_sub(1) {
        file.read_exact_at(&mut last, at)?;
    }
    let start = if last == *b"\n" { "" } else { "\n" };
    file.write_all(format!("{start}{}\n", serde_json::to_string(entry)?).as_bytes())?;
    file.sync_data()
}

/// The numbers of the rotated files, oldest first.
fn rotated(dir: &Path) -> io::Result<Vec<u64>> {
    let mut numbers = Vec::new();
    for entry in if_found(fs::read_dir(dir))?.into_iter().flatten() {
        let name = entry?.file_name();
        let number = name.to_str().and_then(|name| name.strip_prefix("audit.")?.strip_suffix(".jsonl"));
        numbers.extend(number.and_then(|number| number.parse::<u64>().ok()));
    }
    numbers.sort_unstable();
    Ok(numbers)
}

fn rotated_name(number: u64) -> String {
    format!("audit.{number}.jsonl")
}

/// The names of all files, oldest first.
fn files(dir: &Path) -> io::Result<Vec<String>> {
    Ok(rotated(dir)?.into_iter().map(rotated_name).chain([CURRENT.to_owned()]).collect())
}

/// The last `limit` entries, oldest first.
pub(super) fn tail(dir: &Path, limit: usize) -> io::Result<Vec<AuditEntry>> {
    let mut entries = Vec::new();
    for name in files(dir)?.iter().rev() {
        if entries.len() == limit {
            break;
        }
        let bytes = if_found(fs::read(dir.join(name)))?.unwrap_or_default();
        let lines = bytes.rsplit(|byte| *byte == b'\n');
        let parsed = lines.filter_map(|line| serde_json::from_slice::<AuditEntry>(line).ok());
        entries.extend(parsed.take(limit - entries.len()));
    }
    entries.reverse();
    Ok(entries)
}

/// Deletes the entries older than `days` every hour, after an [`ExpiryDelay`]. With 0 it deletes none.
pub(super) async fn expire(directory: Directory, days: u32, host: Host) {
    if days == 0 {
        return;
    }
    let mut delay = ExpiryDelay::default();
    loop {
        let cutoff = Wall(host.clock.wall().0 - i64::from(days) * DAY_MS);
        if let Err(error) = prune_all(&directory, &mut delay, cutoff, host.clock.now()).await {
            tracing::warn!(error, "cannot delete old entries of the audit log");
        }
        if !host.tasks.sleep(PRUNE_INTERVAL).await {
            return;
        }
    }
}

async fn prune_all(
    directory: &Directory,
    delay: &mut ExpiryDelay,
    cutoff: Wall,
    now: Mono,
) -> Result<(), String> {
    let oldest = directory.read(oldest_time).await?;
    let Some(cutoff) = delay.confirm(oldest, cutoff, now) else { return Ok(()) };

    for name in directory.read(files).await? {
        // Look first without the lock, and then take it for one file, so that changes never wait long.
        let seen = name.clone();
        if directory.read(move |dir| without_expired(dir, &seen, cutoff)).await?.is_some() {
            directory.change(move |dir| prune(dir, &name, cutoff)).await?;
        }
    }
    Ok(())
}

/// The earliest time of any entry. It need not be the first one's, because the clock may have stepped back.
fn oldest_time(dir: &Path) -> io::Result<Option<Wall>> {
    let mut oldest: Option<Wall> = None;
    for name in files(dir)? {
        let bytes = if_found(fs::read(dir.join(name)))?.unwrap_or_default();
        let lines = bytes.split(|byte| *byte == b'\n');
        let entries = lines.filter_map(|line| serde_json::from_slice::<AuditEntry>(line).ok());
        oldest = entries.map(|entry| Wall(entry.time_ms)).chain(oldest).min();
    }
    Ok(oldest)
}

/// Removes a file's expired entries atomically. Needs the lock.
fn prune(dir: &Path, name: &str, cutoff: Wall) -> io::Result<()> {
    match without_expired(dir, name, cutoff)? {
        None => Ok(()),
        Some(kept) if kept.is_empty() => fs::remove_file(dir.join(name)),
        Some(kept) => replace(dir, name, &kept),
    }
}

/// A file's content without the entries before `cutoff`; `None` if it has none. Each entry is judged by its own time,
/// because the clock may have stepped back. An unreadable line goes with the entry before it.
fn without_expired(dir: &Path, name: &str, cutoff: Wall) -> io::Result<Option<Vec<u8>>> {
    let bytes = if_found(fs::read(dir.join(name)))?.unwrap_or_default();
    let (mut kept, mut is_expired) = (Vec::new(), false);
    for line in bytes.split_inclusive(|byte| *byte == b'\n') {
        if let Ok(entry) = serde_json::from_slice::<AuditEntry>(line) {
            is_expired = entry.time_ms < cutoff.0;
        }
        if !is_expired {
            kept.extend_from_slice(line);
        }
    }
    Ok((kept.len() < bytes.len()).then_some(kept))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(dir: &Path, time_ms: i64, size: u64) {
        append(dir, &AuditEntry { time_ms, detail: "x".repeat(size as usize), ..AuditEntry::default() })
            .unwrap();
    }

    fn times(dir: &Path, limit: usize) -> Vec<i64> {
        tail(dir, limit).unwrap().iter().map(|entry| entry.time_ms).collect()
    }

    #[test]
    fn neither_a_torn_line_nor_rotation_loses_entries() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        fs::write(dir.join(CURRENT), "{\"time_ms\":").unwrap();
        add(dir, 1, BYTES_MAX);
        add(dir, 2, BYTES_MAX);
        add(dir, 3, 1);
        assert_eq!(files(dir).unwrap(), ["audit.1.jsonl", "audit.2.jsonl", CURRENT]);
        assert_eq!((times(dir, 9), times(dir, 1)), (vec![1, 2, 3], vec![3]));
    }

    #[tokio::test]
    async fn only_entries_older_than_the_period_are_deleted() {
        let (data, host) = (tempfile::tempdir().unwrap(), seawall_testkit::host("balancer"));
        let directory = Directory::new(data.path(), ([127, 0, 0, 1], 1).into(), host.tasks.clone());
        let dir = &directory.change(|dir| Ok(dir.to_owned())).await.unwrap();
        let now = host.clock.wall().0;
        let ago = |days| now - days * DAY_MS;
        // The clock stepped back after the entry of 89 days ago.
        for (days, size) in [(200, BYTES_MAX), (91, 1), (89, 1), (92, BYTES_MAX), (95, 1), (0, 1)] {
            add(dir, ago(days), size);
        }
        // With 0 it returns, although the system still runs.
        expire(directory.clone(), 0, host.clone()).await;
        // A stopping system still makes its first pass.
        host.tasks.stop(Duration::ZERO);
        expire(directory.clone(), 90, host).await;
        assert_eq!(times(dir, 9).len(), 6, "the wall clock alone deletes nothing");

        let mut delay = ExpiryDelay::default();
        for hours in [0, 12] {
            let uptime = Mono(0) + Duration::from_secs(hours * 3600);
            prune_all(&directory, &mut delay, Wall(ago(90)), uptime).await.unwrap();
        }
        assert_eq!(times(dir, 9), [ago(89), ago(0)]);
        assert_eq!(files(dir).unwrap(), ["audit.2.jsonl", CURRENT]);
    }
}
