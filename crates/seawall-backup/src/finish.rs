//! Verifies a rebuilt data directory and prepares it for `seawall up`. The registry's part is in its own crate.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, thread};

use seawall_policy::{Clock, Rng};
use seawall_store::archive::restored::{self, Summary};
use seawall_store::moving::{self, MoveError, TableChecksum, VerifyReport};
use seawall_store::{Migration, OpenError};
use serde::Serialize;

/// The version of the data directory's layout, in its file `format`.
pub const DIRECTORY_FORMAT: u32 = 1;

/// The problems that an error's message lists.
const PROBLEMS_SHOWN_MAX: usize = 5;

/// What a restored directory contains.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Report {
    pub shards: Vec<ShardReport>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ShardReport {
    /// For example `links-0`.
    pub name: String,
    /// Rows of the system's tables, without the store's own.
    pub rows: u64,
    /// The size of its files.
    pub bytes: u64,
    /// The PostgreSQL database that the shard has moved to. Its rows are then not in this backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub moved_to: Option<String>,
}

/// Why a directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum FinishError {
    #[error(
        "the backup has format {found}, and this build reads up to {DIRECTORY_FORMAT}; use a newer seawall"
    )]
    TooNew { found: u32 },
    /// A shard is unreadable, or from a newer build.
    #[error(transparent)]
    Shard(#[from] OpenError),
    #[error("cannot verify the shards")]
    Verify(#[from] MoveError),
    #[error("the shards are corrupt: {}", .problems[..problems.len().min(PROBLEMS_SHOWN_MAX)].join("; "))]
    Corrupt { problems: Vec<String> },
    #[error("cannot use {}", path.display())]
    File {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
}

/// The file of a current or retired shard, or of an unfinished copy.
struct ShardFile {
    shard: String,
    path: PathBuf,
    summary: Summary,
}

type Set = (&'static str, &'static [Migration]);

/// Verifies the shards of `sets` in `dir`, and starts a new history in each. `seed` must be random. Blocks.
pub fn finish(dir: &Path, sets: &[Set], clock: Arc<dyn Clock>, seed: u64) -> Result<Report, FinishError> {
    check_format(dir)?;
    let found = sets.iter().map(|set| find_files(dir, set)).collect::<Result<Vec<_>, _>>()?;
    let clock = &clock;
    let verified = thread::scope(|scope| {
        let threads =
            sets.iter().zip(&found).map(|(set, files)| scope.spawn(move || verify(dir, set, files, clock)));
        let results = threads.collect::<Vec<_>>().into_iter().map(thread::ScopedJoinHandle::join);
        results
            .map(|result| result.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
            .collect::<Result<Vec<_>, _>>()
    })?;
    let problems: Vec<String> = verified.iter().flat_map(|report| report.wrong.clone()).collect();
    if !problems.is_empty() {
        return Err(FinishError::Corrupt { problems });
    }
    let (mut report, mut rng) = (Report::default(), Rng::new(seed));
    for (files, verified) in found.iter().zip(&verified) {
        // One for the set, because a split that was under way must leave it unchanged.
        let history = (rng.next_u64() >> 1).max(1).cast_signed();
        for file in files.iter().filter(|file| file.summary.moved_to.is_none()) {
            restored::start_history(&file.path, history)?;
        }
        for tables in verified.tables.chunk_by(|a, b| a.shard == b.shard) {
            report.shards.push(shard_report(tables, files)?);
        }
    }
    Ok(report)
}

/// Describes the shard that has `tables`.
fn shard_report(tables: &[TableChecksum], files: &[ShardFile]) -> Result<ShardReport, FinishError> {
    let rows = tables.iter().filter(|sum| !sum.table.starts_with("sw_")).map(|sum| sum.rows).sum();
    let mut report = ShardReport { name: tables[0].shard.clone(), rows, bytes: 0, moved_to: None };
    for file in files.iter().filter(|file| file.shard == tables[0].shard) {
        report.bytes += fs::metadata(&file.path).map_err(file_error(&file.path))?.len();
        if let Some(url) = &file.summary.moved_to {
            (report.rows, report.moved_to) = (0, Some(url.clone()));
        }
    }
    Ok(report)
}

fn check_format(dir: &Path) -> Result<(), FinishError> {
    let path = dir.join("format");
    let text = match fs::read_to_string(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        text => text.map_err(file_error(&path))?,
    };
    let found =
        text.trim().parse().map_err(|_| file_error(&path)(io::Error::other("it must contain a number")))?;
    if found > DIRECTORY_FORMAT { Err(FinishError::TooNew { found }) } else { Ok(()) }
}

/// The files of a set. Removes those whose creation had only begun.
fn find_files(dir: &Path, (set, migrations): &Set) -> Result<Vec<ShardFile>, FinishError> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir).map_err(file_error(dir))? {
        let entry = entry.map_err(file_error(dir))?;
        let Some(index) = entry.file_name().to_str().and_then(|name| shard_index(name, set)) else {
            continue;
        };
        let path = entry.path();
        match restored::inspect(&path, migrations)? {
            Some(summary) => files.push(ShardFile { shard: format!("{set}-{index}"), path, summary }),
            None => fs::remove_file(&path).map_err(file_error(&path))?,
        }
    }
    Ok(files)
}

/// Parses `links-0.db`, or `links-0-g1.db` after a split.
fn shard_index(file_name: &str, set: &str) -> Option<u32> {
    let rest = file_name.strip_prefix(set)?.strip_prefix('-')?.strip_suffix(".db")?;
    let (index, generation) = rest.split_once("-g").unwrap_or((rest, "0"));
    generation.parse::<u32>().and(index.parse()).ok()
}

fn verify(
    dir: &Path,
    set: &Set,
    files: &[ShardFile],
    clock: &Arc<dyn Clock>,
) -> Result<VerifyReport, FinishError> {
    if files.is_empty() {
        return Ok(VerifyReport::default());
    }
    let text = dir.to_str().ok_or_else(|| file_error(dir)(io::Error::other("the path is not UTF-8")))?;
    let mut report = moving::verify(&format!("sqlite://{text}"), None, &[*set], clock)?;
    // The set was being created, one shard after another. The next start creates the rest.
    if files.iter().all(|file| file.summary.is_new) {
        report.wrong.retain(|problem| !problem.ends_with(" is missing"));
    }
    Ok(report)
}

fn file_error(path: &Path) -> impl FnOnce(io::Error) -> FinishError {
    move |source| FinishError::File { path: path.to_owned(), source }
}
