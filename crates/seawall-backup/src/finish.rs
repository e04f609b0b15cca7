//! Verifies a rebuilt data directory and prepares it for `seawall up`. The registry's part is in its own crate.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, thread};

use seawall_net::host::chain;
use seawall_policy::{Clock, Rng};
use seawall_store::archive::restored::{self, Summary};
use seawall_store::installation::{Engine, InstallationError, Record};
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
    /// The sets that cannot be used, each with the cause.
    pub damaged: BTreeMap<&'static str, String>,
    /// The sets whose rows are in PostgreSQL, each with the least number of shards that it has there.
    pub in_postgres: BTreeMap<&'static str, usize>,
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

/// Why a directory, or one of its sets, cannot be used.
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
    #[error("its shards are missing")]
    Missing,
    #[error(transparent)]
    Record(#[from] InstallationError),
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

struct SoundSet {
    files: Vec<ShardFile>,
    tables: Vec<TableChecksum>,
}

/// A shard set's name and migrations.
pub type Set = (&'static str, &'static [Migration]);

/// Verifies the shards of `sets` in `dir`, and starts a new history in each sound set. `seed` must be random. Blocks.
pub fn finish(dir: &Path, sets: &[Set], clock: Arc<dyn Clock>, seed: u64) -> Result<Report, FinishError> {
    check_format(dir)?;
    let record = Record::read(dir)?;

    let checked: Vec<_> = thread::scope(|scope| {
        let threads = sets.iter().map(|set| scope.spawn(|| check_set(dir, set, record.as_ref(), &clock)));
        let results = threads.collect::<Vec<_>>().into_iter().map(thread::ScopedJoinHandle::join);
        results.map(|result| result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))).collect()
    });

    let mut report = Report::default();
    let mut rng = Rng::new(seed);
    for ((set, _), checked) in sets.iter().zip(checked) {
        let SoundSet { files, tables } = match checked {
            Ok(sound) => sound,
            Err(error @ FinishError::Shard(OpenError::TooNew { .. })) => return Err(error),
            Err(error) => {
                // The store's own errors advise a restore.
                let cause = find_corruption(dir, set).ok().flatten().unwrap_or_else(|| chain(&error));
                report.damaged.insert(set, cause);
                continue;
            }
        };

        // One for the set, because a split that was under way must leave it unchanged.
        let history = (rng.next_u64() >> 1).max(1).cast_signed();
        for file in files.iter().filter(|file| file.summary.moved_to.is_none()) {
            restored::start_history(&file.path, history)?;
        }

        for files in files.chunk_by(|a, b| a.shard == b.shard) {
            report.shards.extend(shard_report(files, &tables)?);
        }
        report.in_postgres.extend(count_in_postgres(set, &files, record.as_ref()).map(|count| (*set, count)));
    }
    Ok(report)
}

/// Finds the sets that a backup of `dir` would not give back. Changes nothing, so the systems may run. Lists no shards.
pub fn survey(dir: &Path, sets: &[Set]) -> Result<Report, FinishError> {
    let record = Record::read(dir)?;
    let mut report = Report::default();
    for set @ (name, _) in sets {
        if let Some(cause) = find_corruption(dir, name)? {
            report.damaged.insert(name, cause);
            continue;
        }

        let files = inspect_files(dir, set)?;
        let recorded = recorded_shards(record.as_ref(), name, Engine::Sqlite);
        if recorded.is_some_and(|recorded| files.len() < recorded) {
            report.damaged.insert(name, FinishError::Missing.to_string());
        }
        report
            .in_postgres
            .extend(count_in_postgres(name, &files, record.as_ref()).map(|count| (*name, count)));
    }
    Ok(report)
}

/// The files of a set in `dir`, each after the name of its shard, in the order of these names.
pub fn shard_files(dir: &Path, set: &str) -> Result<Vec<(String, PathBuf)>, FinishError> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir).map_err(file_error(dir))? {
        let entry = entry.map_err(file_error(dir))?;
        let index = entry.file_name().to_str().and_then(|name| shard_index(name, set));
        files.extend(index.map(|index| (format!("{set}-{index}"), entry.path())));
    }
    files.sort();
    Ok(files)
}

fn check_set(
    dir: &Path,
    set: &Set,
    record: Option<&Record>,
    clock: &Arc<dyn Clock>,
) -> Result<SoundSet, FinishError> {
    let files = inspect_files(dir, set)?;
    for (_, path) in shard_files(dir, set.0)? {
        // Its creation had only begun.
        if !files.iter().any(|file| file.path == path) {
            fs::remove_file(&path).map_err(file_error(&path))?;
        }
    }
    if recorded_shards(record, set.0, Engine::Sqlite).is_some() && files.is_empty() {
        return Err(FinishError::Missing);
    }

    let verified = verify(dir, set, &files, clock)?;
    if !verified.wrong.is_empty() {
        return Err(FinishError::Corrupt { problems: verified.wrong });
    }
    Ok(SoundSet { files, tables: verified.tables })
}

fn find_corruption(dir: &Path, set: &str) -> Result<Option<String>, FinishError> {
    for (_, path) in shard_files(dir, set)? {
        if let Some(cause) = restored::find_corruption(&path)? {
            let name = path.file_name().unwrap_or_default().display();
            return Ok(Some(format!("{name} is corrupt: {cause}")));
        }
    }
    Ok(None)
}

fn recorded_shards(record: Option<&Record>, set: &str, engine: Engine) -> Option<usize> {
    let recorded = record?.sets.get(set)?;
    (recorded.engine == engine).then_some(recorded.split_into.unwrap_or(recorded.shards) as usize)
}

/// The files decide where there is no record yet, and while a move is half done.
fn count_in_postgres(set: &str, files: &[ShardFile], record: Option<&Record>) -> Option<usize> {
    let moved = files.iter().filter(|file| file.summary.moved_to.is_some()).count();
    recorded_shards(record, set, Engine::Postgres).or((moved > 0).then_some(moved))
}

/// Describes the shard that has `files`. Returns `None` if they are all retired shards or copies.
fn shard_report(files: &[ShardFile], tables: &[TableChecksum]) -> Result<Option<ShardReport>, FinishError> {
    let name = files[0].shard.clone();
    let moved_to = files.iter().find_map(|file| file.summary.moved_to.clone());
    let tables: Vec<_> = tables.iter().filter(|table| table.shard == name && moved_to.is_none()).collect();
    if tables.is_empty() && moved_to.is_none() {
        return Ok(None);
    }

    let rows = tables.iter().filter(|sum| !sum.table.starts_with("sw_")).map(|sum| sum.rows).sum();
    let mut bytes = 0;
    for file in files {
        bytes += fs::metadata(&file.path).map_err(file_error(&file.path))?.len();
    }
    Ok(Some(ShardReport { name, rows, bytes, moved_to }))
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

/// Leaves out empty files.
fn inspect_files(dir: &Path, (set, migrations): &Set) -> Result<Vec<ShardFile>, FinishError> {
    let mut files = Vec::new();
    for (shard, path) in shard_files(dir, set)? {
        let summary = restored::inspect(&path, migrations)?;
        files.extend(summary.map(|summary| ShardFile { shard, path, summary }));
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
    let mut report = match moving::verify(&format!("sqlite://{text}"), None, &[*set], clock) {
        // A completed move leaves files without tables.
        Err(MoveError::Nothing { .. }) if files.iter().any(|file| file.summary.moved_to.is_some()) => {
            VerifyReport::default()
        }
        report => report?,
    };
    // The set was being created, one shard after another. The next start creates the rest.
    if files.iter().all(|file| file.summary.is_new) {
        report.wrong.retain(|problem| !problem.ends_with(" is missing"));
    }
    Ok(report)
}

fn file_error(path: &Path) -> impl FnOnce(io::Error) -> FinishError {
    move |source| FinishError::File { path: path.to_owned(), source }
}
