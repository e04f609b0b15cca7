//! The on-disk tantivy index, with a single writer and many readers.
//!
//! Each commit records the change stream position of every shard. One rename publishes both the documents and
//! the positions, so after a crash indexing resumes without gaps or duplicates. It also resumes after a split. After
//! a shard has started a new history, the index may hold lost messages and is rebuilt.
//!
//! A commit also names the ranges that it has completely. Documents of other ranges are left over from an unfinished
//! build, and are deleted.

use std::collections::BTreeSet;
use std::io;
use std::ops::Bound;
use std::path::{Path, PathBuf};

use seawall_cluster::ownership::{RANGES, Range};
use seawall_store::{Position, Topology};
use serde::{Deserialize, Serialize};
use tantivy::collector::sort_key::{SortBySimilarityScore, SortByStaticFastValue};
use tantivy::collector::{Count, TopDocs};
use tantivy::directory::MmapDirectory;
use tantivy::indexer::{IndexWriterOptions, LogMergePolicy};
use tantivy::query::{BooleanQuery, ConstScoreQuery, Occur, RangeQuery, TermQuery, TermSetQuery};
use tantivy::schema::IndexRecordOption;
use tantivy::{DocAddress, IndexReader, IndexWriter, Order, ReloadPolicy, Searcher, TantivyError, Term};

use super::document::{BoxedDocument, CHANNEL, Fields, ID, IndexChange, TOKENIZER};
use super::limits::{DELETED_RATIO_MAX, LIMIT_MAX, MERGE_THREADS, OFFSET_MAX, WRITER_BYTES_MAX};
use super::query::{Hit, Hits, Query, Sort};
use super::slot::Slot;
use super::tokenizer;
use crate::id::Id;
use crate::storage::hk_guild;

/// Increment when the documents change. An index in another format is rebuilt.
const FORMAT: u32 = 3;
/// The same for an index that lacks some ranges, which a release without ranges must not take for complete.
const FORMAT_PARTIAL: u32 = 4;

pub(super) type Ranges = BTreeSet<Range>;

pub(super) fn range_of(guild: Id) -> Range {
    Range::of(hk_guild(guild))
}

/// Metadata stored with each commit.
#[derive(Debug, Serialize, Deserialize)]
struct CommitPayload {
    format: u32,
    /// One for each shard.
    positions: Vec<Position>,
    /// The history that each position refers to.
    #[serde(default)]
    histories: Vec<u64>,
    /// The indexes of the ranges that it lacks.
    #[serde(default)]
    lacks: Vec<usize>,
    #[serde(default)]
    forget_count: u64,
}

/// How far an index has come.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Progress {
    /// The position applied, for each shard.
    pub(super) positions: Vec<Position>,
    /// The ranges whose messages it has.
    pub(super) ranges: Ranges,
    /// [`Storage::forget_count`](crate::storage::Storage::forget_count) when the index was empty.
    pub(super) forget_count: u64,
}

/// Why the index cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum IndexError {
    #[error("another process holds the index lock")]
    Locked,
    #[error("cannot use the index directory {dir}")]
    Io {
        dir: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("index operation failed")]
    Tantivy(#[from] TantivyError),
    #[error("index task panicked: {0}")]
    Panicked(String),
}

/// What to do with an existing index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OpenMode {
    Reuse,
    /// Delete it.
    Rebuild,
}

/// The index as of one commit. It stays usable while referenced, even if the files are deleted.
pub(super) struct Index {
    searcher: Searcher,
    ranges: Ranges,
    fields: Fields,
}

/// The write side. A file lock makes it exclusive across processes.
pub(super) struct Writer {
    // Dropped before the lock.
    writer: IndexWriter<BoxedDocument>,
    reader: IndexReader,
    directory: MmapDirectory,
    fields: Fields,
    histories: Vec<u64>,
    pub(super) slot: Slot,
}

/// Opens the index. Also returns its progress, or `None` if it is empty.
pub(super) fn open(
    slot: Slot,
    topology: &Topology,
    mode: OpenMode,
) -> Result<(Writer, Option<Progress>), IndexError> {
    let index_dir = slot.index_dir();
    let io_error = |source| IndexError::Io { dir: index_dir.clone(), source };
    if mode == OpenMode::Reuse && index_dir.exists() {
        match reopen(&index_dir, topology) {
            Ok((index, directory, progress)) => {
                let mut writer = Writer::new(&index, directory, topology, slot)?;
                writer.retain(&progress.ranges)?;
                return Ok((writer, Some(progress)));
            }
            Err(reason) => {
                tracing::warn!(reason, "rebuilding the search index; search is unavailable until it finishes")
            }
        }
    }
    match std::fs::remove_dir_all(&index_dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(io_error(error)),
        Ok(()) | Err(_) => {}
    }
    std::fs::create_dir_all(&index_dir).map_err(io_error)?;
    let directory = MmapDirectory::open(&index_dir).map_err(TantivyError::from)?;
    let index = tantivy::Index::create(directory.clone(), Fields::new().1, Default::default())?;
    Ok((Writer::new(&index, directory, topology, slot)?, None))
}

/// Opens the existing index, or returns why it is incompatible or damaged.
fn reopen(
    index_dir: &Path,
    topology: &Topology,
) -> Result<(tantivy::Index, MmapDirectory, Progress), String> {
    let failed = |error: TantivyError| format!("cannot read the index: {error}");
    let directory = MmapDirectory::open(index_dir).map_err(|error| failed(error.into()))?;
    let index = tantivy::Index::open(directory.clone()).map_err(failed)?;
    if index.schema() != Fields::new().1 {
        return Err("the index has a different schema".to_owned());
    }
    let payload = index.load_metas().map_err(failed)?.payload;
    let payload = payload.ok_or_else(|| "the initial build did not finish".to_owned())?;
    let payload = serde_json::from_str::<CommitPayload>(&payload)
        .map_err(|e| format!("invalid commit metadata: {e}"))?;
    if ![FORMAT, FORMAT_PARTIAL].contains(&payload.format) {
        return Err(format!("the index has format {}; this build uses {FORMAT}", payload.format));
    }
    let positions = topology.carry_over(&payload.positions, &payload.histories);
    let positions = positions.ok_or_else(|| "the store may lack changes that the index has".to_owned())?;
    let ranges = Range::all().filter(|range| !payload.lacks.contains(&range.index())).collect();
    let damaged = index.validate_checksum().map_err(failed)?;
    match damaged.iter().next() {
        Some(file) => Err(format!("{} index files are damaged, such as {}", damaged.len(), file.display())),
        None => Ok((index, directory, Progress { positions, ranges, forget_count: payload.forget_count })),
    }
}

impl Writer {
    fn new(
        index: &tantivy::Index,
        directory: MmapDirectory,
        topology: &Topology,
        slot: Slot,
    ) -> Result<Writer, IndexError> {
        index.tokenizers().register(TOKENIZER, tokenizer::document_analyzer());
        let options = IndexWriterOptions::builder()
            .num_worker_threads(1)
            .num_merge_threads(MERGE_THREADS)
            .memory_budget_per_thread(WRITER_BYTES_MAX)
            .build();
        let writer = index.writer_with_options(options)?;
        let mut merges = LogMergePolicy::default();
        merges.set_del_docs_ratio_before_merge(DELETED_RATIO_MAX);
        writer.set_merge_policy(Box::new(merges));
        let reader = index.reader_builder().reload_policy(ReloadPolicy::Manual).try_into()?;
        let histories = topology.histories().to_vec();
        Ok(Writer { writer, reader, directory, fields: Fields::new().0, histories, slot })
    }

    /// Deletes the committed guilds that are not in `ranges`.
    pub(super) fn retain(&mut self, ranges: &Ranges) -> Result<(), IndexError> {
        for segment in self.reader.searcher().segment_readers() {
            let guilds = segment.inverted_index(self.fields.guild)?;
            let mut terms = guilds.terms().stream().map_err(TantivyError::from)?;
            while let Some((term, _)) = terms.next() {
                let guild = term.try_into().map(|bytes| Id(u64::from_be_bytes(bytes)));
                if let Some(guild) = guild.ok().filter(|guild| !ranges.contains(&range_of(*guild))) {
                    self.writer.delete_term(Fields::id_term(self.fields.guild, guild));
                }
            }
        }
        Ok(())
    }

    /// Applies changes in order. Searches see them only after [`Writer::commit`].
    pub(super) fn apply(&mut self, changes: &[IndexChange]) -> Result<(), IndexError> {
        let fields = self.fields;
        let delete = |field, id: Id| _ = self.writer.delete_term(Fields::id_term(field, id));
        for change in changes {
            match change {
                IndexChange::Put(guild, message) => {
                    delete(fields.id, message.id);
                    self.writer.add_document(fields.document(*guild, message))?;
                }
                IndexChange::DeleteMessages(ids) => ids.iter().for_each(|id| delete(fields.id, *id)),
                IndexChange::DeleteChannel(id) => delete(fields.channel, *id),
                IndexChange::DeleteChannels(ids) => ids.iter().for_each(|id| delete(fields.channel, *id)),
                IndexChange::DeleteGuild(id) => delete(fields.guild, *id),
            }
        }
        Ok(())
    }

    /// Persists the changes together with `progress`, and returns the result for searching.
    pub(super) fn commit(&mut self, progress: Progress) -> Result<Index, IndexError> {
        let Progress { positions, ranges, forget_count } = progress;
        let histories = self.histories.clone();
        let lacks = Range::all().filter(|range| !ranges.contains(range)).map(Range::index).collect();
        let format = if ranges.len() == RANGES { FORMAT } else { FORMAT_PARTIAL };
        let payload =
            serde_json::to_string(&CommitPayload { format, positions, histories, lacks, forget_count });
        let payload = payload.map_err(TantivyError::from)?;
        let mut prepared = self.writer.prepare_commit()?;
        prepared.set_payload(&payload);
        prepared.commit()?;
        self.reader.reload()?;
        // tantivy remembers the path of every file that it has mapped. Only this call drops those no longer in use.
        self.directory.get_cache_info();
        Ok(Index { searcher: self.reader.searcher(), ranges, fields: self.fields })
    }
}

impl Index {
    pub(super) fn document_count(&self) -> u64 {
        self.searcher.num_docs()
    }

    pub(super) fn covers(&self, guild: Id) -> bool {
        self.ranges.contains(&range_of(guild))
    }

    pub(super) fn search(&self, query: &Query) -> Result<Hits, TantivyError> {
        let Some(search) = self.build_query(query) else { return Ok(Hits::default()) };
        let searcher = &self.searcher;
        // Clamp again, because the query may come from another process.
        let page =
            TopDocs::with_limit(query.limit.clamp(1, LIMIT_MAX)).and_offset(query.offset.min(OFFSET_MAX));
        let by_id = |order| (SortByStaticFastValue::<u64>::for_field(ID), order);
        let (total, found) = match query.sort {
            Sort::Newest => addresses(searcher.search(&search, &(Count, page.order_by(by_id(Order::Desc))))?),
            Sort::Oldest => addresses(searcher.search(&search, &(Count, page.order_by(by_id(Order::Asc))))?),
            Sort::Relevance => {
                let best = ((SortBySimilarityScore, Order::Desc), by_id(Order::Desc));
                addresses(searcher.search(&search, &(Count, page.order_by(best)))?)
            }
        };
        let page = found.into_iter().map(|at| hit(searcher, at)).collect::<Result<Vec<_>, _>>()?;
        Ok(Hits { total, page: page.into_iter().flatten().collect() })
    }

    /// Translates `query` for tantivy. `None` if it cannot match anything.
    fn build_query(&self, query: &Query) -> Option<BooleanQuery> {
        let fields = self.fields;
        let ids = |field, ids: &[Id]| TermSetQuery::new(ids.iter().map(|id| Fields::id_term(field, *id)));
        let values = |field, values: Vec<u64>| {
            TermSetQuery::new(values.into_iter().map(|value| Term::from_field_u64(field, value)))
        };
        let mut clauses = Clauses(Vec::new());
        for word in tokenizer::query_tokens(&query.content) {
            let term = Term::from_field_text(fields.content, &word);
            clauses.0.push((Occur::Must, Box::new(TermQuery::new(term, IndexRecordOption::WithFreqs))));
        }
        let is_wordless = clauses.0.is_empty() && !query.content.trim().is_empty();
        if is_wordless || query.channels.is_empty() {
            return None;
        }
        clauses.filter(ids(fields.guild, &[query.guild]));
        clauses.filter(ids(fields.channel, &query.channels));
        if !query.authors.is_empty() {
            clauses.filter(ids(fields.author, &query.authors));
        }
        if !query.mentions.is_empty() {
            clauses.filter(ids(fields.mentions, &query.mentions));
        }
        if !query.author_types.is_empty() {
            clauses
                .filter(values(fields.author_type, query.author_types.iter().map(|t| *t as u64).collect()));
        }
        if !query.author_types_not.is_empty() {
            let types = query.author_types_not.iter().map(|t| *t as u64).collect();
            clauses.must_not(values(fields.author_type, types));
        }
        for has in &query.has {
            clauses.filter(values(fields.has, vec![*has as u64]));
        }
        if !query.has_not.is_empty() {
            clauses.must_not(values(fields.has, query.has_not.iter().map(|h| *h as u64).collect()));
        }
        if let Some(pinned) = query.pinned {
            clauses.filter(TermSetQuery::new([Term::from_field_bool(fields.pinned, pinned)]));
        }
        if query.min_id.is_some() || query.max_id.is_some() {
            let bound = |id: Option<Id>| {
                id.map_or(Bound::Unbounded, |id| Bound::Excluded(Fields::id_term(fields.id, id)))
            };
            clauses.filter(RangeQuery::new(bound(query.min_id), bound(query.max_id)));
        }
        Some(BooleanQuery::new(clauses.0))
    }
}

struct Clauses(Vec<(Occur, Box<dyn tantivy::query::Query>)>);

impl Clauses {
    /// Adds a filter that does not affect the relevance score.
    fn filter(&mut self, query: impl tantivy::query::Query) {
        self.0.push((Occur::Must, Box::new(ConstScoreQuery::new(Box::new(query), 0.0))));
    }

    fn must_not(&mut self, query: impl tantivy::query::Query) {
        self.0.push((Occur::MustNot, Box::new(query)));
    }
}

/// Drops the sort keys from a count and its page.
fn addresses<T>((total, found): (usize, Vec<(T, DocAddress)>)) -> (usize, Vec<DocAddress>) {
    (total, found.into_iter().map(|(_, at)| at).collect())
}

fn hit(searcher: &Searcher, at: DocAddress) -> Result<Option<Hit>, TantivyError> {
    let columns = searcher.segment_reader(at.segment_ord).fast_fields();
    let value = |name| Ok::<_, TantivyError>(columns.u64(name)?.first(at.doc_id).map(Id));
    let (channel, message) = (value(CHANNEL)?, value(ID)?);
    Ok(channel.zip(message).map(|(channel, message)| Hit { channel, message }))
}
