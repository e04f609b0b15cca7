//! Finds a set's current layout by reading all its files or schemas, and finishes an interrupted cutover.

use std::collections::HashMap;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use seawall_policy::Clock;

use super::control::{Control, set_meta_sql};
use super::{Entry, LAYOUT, Layout, ShardId, address};
use crate::error::OpenError;
use crate::limits;
use crate::sql::location::ShardLocation;
use crate::sql::postgres::{self, RemotePools, SchemaLocation, Server};
use crate::sql::schema::{self, FileKind, PENDING, RETIRED, ShardMeta};
use crate::sql::sqlite;
use crate::sql::sqlite::locked::retry_while_locked;

/// Further surveys by which a process in another region waits for a cutover to end, before it finishes that itself.
/// Together they take about as long as the login for doing so.
const REMOTE_WAITS_MAX: u32 = 5;
/// Through a pooler, a survey takes a round trip for each shard.
const REMOTE_WAIT_TIME_MAX: Duration = Duration::from_secs(1);

/// Where a set's shards are.
#[derive(Clone, Copy)]
pub(crate) enum Storage<'a> {
    Directory(&'a Path),
    Databases(&'a [Server]),
}

impl Storage<'_> {
    /// The place for a shard. `database` is an index, and is ignored for a directory.
    pub(crate) fn location(&self, set: &str, id: ShardId, database: usize) -> ShardLocation {
        match self {
            Storage::Directory(data) => ShardLocation::File(data.join(id.file_name(set))),
            Storage::Databases(all) => ShardLocation::Schema(SchemaLocation {
                server: all[database].clone(),
                schema: id.schema_name(set),
            }),
        }
    }
}

/// A file or schema that is named like a shard of the set.
pub(crate) struct Found {
    pub(crate) id: ShardId,
    pub(crate) location: ShardLocation,
    /// The index of its database; 0 for a file.
    pub(crate) database: usize,
    /// Empty, like `tables`, if the file is empty or unreadable.
    pub(crate) meta: ShardMeta,
    pub(crate) tables: Vec<String>,
    /// False for a damaged or foreign file, which matters only if the layout needs it.
    pub(crate) is_readable: bool,
}

impl Found {
    pub(crate) fn is_active(&self) -> bool {
        self.tables.iter().any(|table| table == "sw_shard") && self.retired().is_none()
    }

    /// Whether it has left for the other engine.
    pub(crate) fn has_moved(&self) -> bool {
        self.meta.0.contains_key(address::URL)
    }

    pub(crate) fn retired(&self) -> Option<&str> {
        self.meta.0.get(RETIRED).map(String::as_str)
    }
}

pub(crate) struct Survey {
    set: String,
    /// Ordered by id.
    pub(crate) found: Vec<Found>,
    /// The highest layout, and the index in `found` of a shard that has it. `None` before the first cutover.
    latest: Option<(Layout, usize)>,
}

impl Survey {
    /// Reads the shards one after another, so a cutover may fall between two of them. Changes nothing.
    pub(crate) fn take(
        storage: &Storage<'_>,
        set: &str,
        clock: &Arc<dyn Clock>,
    ) -> Result<Survey, OpenError> {
        Survey::take_with(storage, set, clock, None)
    }

    fn take_with(
        storage: &Storage<'_>,
        set: &str,
        clock: &Arc<dyn Clock>,
        pools: Option<RemotePools<'_>>,
    ) -> Result<Survey, OpenError> {
        let mut found = Vec::new();
        match storage {
            Storage::Directory(data) => found = files(data, set)?,
            Storage::Databases(all) => {
                for (database, server) in all.iter().enumerate() {
                    for (id, tables, meta) in postgres::schemas(server, clock, set, pools)? {
                        let location = storage.location(set, id, database);
                        found.push(Found { id, location, database, meta, tables, is_readable: true });
                    }
                }
            }
        }
        found.sort_by_key(|shard| shard.id);
        let mut latest: Option<(Layout, usize)> = None;
        for (at, shard) in found.iter().enumerate() {
            let Some(text) = shard.meta.0.get(LAYOUT) else { continue };
            let place = || shard.location.to_string();
            schema::check_version(&place(), "format", shard.meta.number("format"), schema::FORMAT)?;
            let layout = Layout::parse(text).ok_or_else(|| OpenError::Layout { place: place() })?;
            // Prefer the retired shard, whose commit decided the cutover.
            let rank = |layout: &Layout, at: usize| (layout.generation, found[at].retired().is_some());
            if latest.as_ref().is_none_or(|(best, holder)| rank(&layout, at) > rank(best, *holder)) {
                latest = Some((layout, at));
            }
        }
        let survey = Survey { set: set.to_owned(), found, latest };
        survey.ensure_one_set()?;
        Ok(survey)
    }

    /// Like [`Survey::take`], but first activates the shards of the current layout and retires all others.
    pub(crate) fn settle(
        storage: &Storage<'_>,
        set: &str,
        clock: &Arc<dyn Clock>,
    ) -> Result<Survey, OpenError> {
        Survey::settle_with(storage, set, clock, None)
    }

    /// Like [`Survey::settle`], but reads through `pools` where it can.
    pub(crate) fn settle_with(
        storage: &Storage<'_>,
        set: &str,
        clock: &Arc<dyn Clock>,
        pools: Option<RemotePools<'_>>,
    ) -> Result<Survey, OpenError> {
        let mut place = String::new();
        let mut waits_left = if pools.is_some() { REMOTE_WAITS_MAX } else { 0 };
        let waits_end = clock.now() + REMOTE_WAIT_TIME_MAX;
        for _ in 0..limits::SURVEYS_MAX {
            let mut survey = Survey::take_with(storage, set, clock, pools)?;
            while waits_left > 0 && clock.now() < waits_end && survey.has_inactive_remote_shard() {
                waits_left -= 1;
                survey = Survey::take_with(storage, set, clock, pools)?;
            }
            match survey.repair(clock)? {
                None => return Ok(survey),
                Some(unsettled) => place = unsettled,
            }
        }
        Err(OpenError::Incomplete { place })
    }

    /// The current layout; `None` before the first cutover.
    pub(crate) fn layout(&self) -> Option<&Layout> {
        self.latest.as_ref().map(|(layout, _)| layout)
    }

    /// The current layout, also before the first cutover; `None` if there is no readable shard.
    pub(crate) fn layout_or_original(&self) -> Option<Layout> {
        self.layout().cloned().or_else(|| self.found.iter().find_map(|shard| Layout::of(&shard.meta)))
    }

    /// The set's id. Shards in files have none until they are first moved or split.
    pub(crate) fn set_id(&self) -> Option<i64> {
        self.found.iter().map(|shard| shard.meta.number("id")).find(|id| *id >= 0)
    }

    pub(crate) fn all(&self, id: ShardId) -> &[Found] {
        let start = self.found.partition_point(|shard| shard.id < id);
        &self.found[start..self.found.partition_point(|shard| shard.id <= id)]
    }

    /// A shard that must exist, and only once.
    pub(crate) fn get(&self, id: ShardId) -> Result<&Found, OpenError> {
        match self.all(id) {
            [shard] => Ok(shard),
            [] => Err(match self.found.first().map(|shard| &shard.location) {
                Some(ShardLocation::File(path)) => {
                    OpenError::MissingFile { path: path.with_file_name(id.file_name(&self.set)) }
                }
                _ => OpenError::MissingSchema { schema: id.schema_name(&self.set) },
            }),
            [first, second, ..] => Err(OpenError::Duplicate {
                first: first.location.to_string(),
                second: second.location.to_string(),
            }),
        }
    }

    /// A layout from another installation's database must never decide about this one's shards.
    fn ensure_one_set(&self) -> Result<(), OpenError> {
        let Some(holder) = self.latest.as_ref().map(|(_, at)| &self.found[*at]) else { return Ok(()) };
        let is_foreign = |shard: &&Found| ![-1, holder.meta.number("id")].contains(&shard.meta.number("id"));
        self.found.iter().find(is_foreign).map_or(Ok(()), |other| {
            Err(OpenError::OtherSet {
                place: other.location.to_string(),
                database: holder.location.to_string(),
            })
        })
    }

    /// Whether the layout has a shard in another region that its cutover has yet to activate.
    fn has_inactive_remote_shard(&self) -> bool {
        let entries = self.layout().into_iter().flat_map(|layout| &layout.entries);
        let mut shards = entries.flat_map(|entry| self.all(entry.id));
        shards.any(|shard| shard.location.is_remote() && !shard.is_active() && !shard.has_moved())
    }

    /// Returns a shard that was not in the state that the layout requires, if there was one.
    fn repair(&self, clock: &Arc<dyn Clock>) -> Result<Option<String>, OpenError> {
        let Some((layout, holder)) = &self.latest else { return Ok(None) };
        let mut unsettled = None;
        for entry in &layout.entries {
            // The caller reports missing and duplicate shards.
            let [shard] = self.all(entry.id) else { return Ok(None) };
            if shard.is_active() || shard.has_moved() {
                continue;
            }
            match entry.parent.filter(|_| shard.retired() == Some(PENDING)) {
                Some(parent) => self.undo_pending(shard, parent.index, layout, clock)?,
                None => activate(shard, entry, layout, &self.found[*holder], clock)?,
            }
            unsettled = Some(shard.location.to_string());
        }
        if unsettled.is_none() {
            for shard in self.found.iter().filter(|shard| shard.is_active() && layout.get(shard.id).is_none())
            {
                retire_again(shard, layout, clock)?;
                unsettled = Some(shard.location.to_string());
            }
        }
        Ok(unsettled)
    }

    /// Reactivates an upper half whose rollback ended before it retired the lower half. A rollback holds the lower
    /// half from before the first step until after the second, so holding it here shows that none is in between.
    fn undo_pending(
        &self,
        upper: &Found,
        lower: u32,
        layout: &Layout,
        clock: &Arc<dyn Clock>,
    ) -> Result<(), OpenError> {
        let lower = self.get(ShardId { index: lower, generation: upper.id.generation })?;
        lower.location.control(clock, |lower| {
            if lower.hold()? {
                upper.location.control(clock, |shard| match shard.read_meta()?.0.get(RETIRED) {
                    Some(state) if state == PENDING => {
                        shard.run(&upper.location.activate_sql(upper.id, layout))
                    }
                    _ => Ok(()),
                })?;
            }
            Ok(())
        })
    }
}

/// Activates a copy if it got the last changes of the switchover that `holder` recorded.
fn activate(
    shard: &Found,
    entry: &Entry,
    layout: &Layout,
    holder: &Found,
    clock: &Arc<dyn Clock>,
) -> Result<(), OpenError> {
    if holder.database != shard.database {
        // Write there, so that the commit waits for its standby. One promoted without the record would have a
        // second active copy.
        holder
            .location
            .control(clock, |holder| holder.run("UPDATE sw_meta SET value = value WHERE name = 'set'"))?;
    }
    shard.location.control(clock, |copy| {
        let is_ready = copy.tables()?.iter().any(|table| table == "moved_sw_shard")
            && copy.read_meta()?.number(address::SWITCH) == entry.switch;
        if is_ready { copy.run(&shard.location.activate_sql(entry.id, layout)) } else { Ok(()) }
    })
}

/// Retires a shard whose successors are active. Its database has lost the commit that retired it.
fn retire_again(shard: &Found, layout: &Layout, clock: &Arc<dyn Clock>) -> Result<(), OpenError> {
    shard.location.control(clock, |stale| {
        if !stale.hold()? {
            return Ok(());
        }
        let own = Layout::of(&stale.read_meta()?).filter(|own| own.generation < layout.generation);
        let Some(entry) = own.as_ref().and_then(|own| own.get(shard.id)) else { return Ok(()) };
        tracing::warn!(location = %shard.location, "a replaced shard was active again; retiring it");
        // Its successors may have rows that it never had, so a rollback must copy everything.
        stale.run(&set_meta_sql(super::STALE, "yes"))?;
        stale.run(&shard.location.retire_sql(entry, 0, Some(layout)))
    })
}

fn files(data: &Path, set: &str) -> Result<Vec<Found>, OpenError> {
    let unusable = |source| OpenError::Directory { path: data.to_owned(), source };
    let entries = match fs::read_dir(data) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(unusable)?,
    };
    let mut found = Vec::new();
    for entry in entries {
        let path = entry.map_err(unusable)?.path();
        let stem = path.file_name().and_then(|name| name.to_str()?.strip_suffix(".db"));
        let Some(id) = stem.and_then(|stem| ShardId::parse(stem, set, '-')) else { continue };
        let empty = || (Vec::new(), ShardMeta(HashMap::new()));
        let contents = retry_while_locked(&path, 0, || {
            let connection = sqlite::connect(&path, false)?;
            connection.execute_batch("BEGIN")?;
            match schema::inspect(&connection, &path)? {
                FileKind::Empty => Ok(empty()),
                FileKind::Shard => Ok(((&connection).tables()?, schema::read_meta(&connection)?)),
            }
        });
        let (is_readable, (tables, meta)) = (contents.is_ok(), contents.unwrap_or_else(|_| empty()));
        found.push(Found { id, location: ShardLocation::File(path), database: 0, meta, tables, is_readable });
    }
    Ok(found)
}
