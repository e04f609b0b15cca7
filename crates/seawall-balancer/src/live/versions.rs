//! The applied configurations on disk: `versions/N.jsonl`, with a header line and a content line, so that a
//! listing does not read the contents.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};

use super::api::{Snapshot, Version};
use super::directory::{if_found, replace};

const VERSIONS_MAX: usize = 200;
const AGE_MAX_MS: i64 = 30 * 24 * 60 * 60 * 1000;
const SUBDIRECTORY: &str = "versions";

fn name(number: u64) -> String {
    format!("{number}.jsonl")
}

fn path(dir: &Path, number: u64) -> PathBuf {
    dir.join(SUBDIRECTORY).join(name(number))
}

/// In ascending order.
fn numbers(dir: &Path) -> io::Result<Vec<u64>> {
    let entries = if_found(fs::read_dir(dir.join(SUBDIRECTORY)))?.into_iter().flatten();
    let number = |entry: fs::DirEntry| entry.file_name().to_str()?.strip_suffix(".jsonl")?.parse().ok();
    let mut numbers: Vec<u64> = entries.flatten().filter_map(number).collect();
    numbers.sort_unstable();
    Ok(numbers)
}

fn header(dir: &Path, number: u64) -> Option<Version> {
    let line = BufReader::new(File::open(path(dir, number)).ok()?).lines().next()?.ok()?;
    serde_json::from_str(&line).ok()
}

/// The readable versions, oldest first.
pub(super) fn list(dir: &Path) -> io::Result<Vec<Version>> {
    Ok(numbers(dir)?.into_iter().filter_map(|number| header(dir, number)).collect())
}

pub(super) fn get(dir: &Path, number: u64) -> io::Result<Option<Snapshot>> {
    let Some(text) = if_found(fs::read_to_string(path(dir, number)))? else { return Ok(None) };
    let (header, content) = text.split_once('\n').unwrap_or_default();
    let (config, document) = serde_json::from_str(content)?;
    Ok(Some(Snapshot { version: serde_json::from_str(header)?, config, document }))
}

/// Stores `next` under its own number or the next free one, and returns its header. Returns the newest header
/// and `false` if that has the same content, as after a restart or when two processes apply one change. Needs
/// the lock.
pub(super) fn record(dir: &Path, next: &Snapshot) -> io::Result<(Version, bool)> {
    let numbers = numbers(dir)?;
    let newest = numbers.last().copied().unwrap_or(0);
    let same = get(dir, newest).ok().flatten().filter(|last| last.has_same_content(next));
    let is_new = same.is_none();
    let version = match same {
        Some(last) => last.version,
        None => {
            let number = next.version.number.max(newest.saturating_add(1));
            let version = Version { number, ..next.version.clone() };
            let content = serde_json::to_string(&(&next.config, &next.document))?;
            let text = format!("{}\n{content}\n", serde_json::to_string(&version)?);
            fs::create_dir_all(dir.join(SUBDIRECTORY))?;
            replace(&dir.join(SUBDIRECTORY), &name(number), text.as_bytes())?;
            version
        }
    };
    // Age counts from when a version was replaced, so that the predecessor of a change is there to roll back to.
    let excess = (numbers.len() + usize::from(is_new)).saturating_sub(VERSIONS_MAX);
    for (i, (old, successor)) in numbers.iter().zip(numbers.iter().skip(1)).enumerate() {
        let is_expired = |successor: Version| successor.time_ms < next.version.time_ms - AGE_MAX_MS;
        if i >= excess && !header(dir, *successor).is_some_and(is_expired) {
            break;
        }
        if_found(fs::remove_file(path(dir, *old)))?;
    }
    Ok((version, is_new))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn store(dir: &Path, config: usize, time_ms: i64) -> (u64, bool) {
        let version = Version { time_ms, ..Version::default() };
        let (version, is_new) =
            record(dir, &Snapshot { version, config: config.to_string(), document: None }).unwrap();
        (version.number, is_new)
    }

    #[test]
    fn versions_are_numbered_deduplicated_and_bounded() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        for i in 1..=VERSIONS_MAX + 2 {
            assert_eq!(store(dir, i, 0), (i as u64, true));
        }
        assert_eq!(store(dir, VERSIONS_MAX + 2, 1), (202, false));
        assert_eq!(numbers(dir).unwrap(), (3..=202).collect::<Vec<_>>());
        fs::write(path(dir, 202), "damaged").unwrap();
        assert_eq!(store(dir, 1, AGE_MAX_MS + 1), (203, true));
        let kept: Vec<u64> = list(dir).unwrap().iter().map(|version| version.number).collect();
        assert_eq!(kept, [201, 203]);
    }
}
