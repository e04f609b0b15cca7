//! Opens a set: checks it against the directory's record, finds its shards, and hands out their handles.

use std::ops::Range;
use std::panic::resume_unwind;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;

use seawall_policy::placement::spread::Spread;

use super::{Inner, ShardSet, create_dir_durably, prepare, sync_dir};
use crate::error::OpenError;
use crate::installation::{self, Engine, Installation, Opening};
use crate::layout::located::Located;
use crate::layout::{Layout, Placement, Storage};
use crate::outdated::{Outdated, OutdatedFlag};
use crate::shard::{RunningShard, Shard};
use crate::sql::location::ShardLocation;
use crate::sql::postgres::{self, RemotePools};
use crate::sql::schema::{Identity, Migration};
use crate::{limits, read_only};

pub(super) struct OpenSet {
    spread: Spread,
    layout: Layout,
    identity: Option<installation::Identity>,
    shards: Vec<OpenShard>,
}

impl OpenSet {
    pub(super) fn outdated(&self) -> &OutdatedFlag {
        &self.shards[0].running.core.outdated
    }
}

struct OpenShard {
    location: ShardLocation,
    running: Arc<RunningShard>,
}

impl Inner {
    pub(super) fn slot(&self, set: &str) -> Arc<Mutex<Option<OpenSet>>> {
        self.sets.lock().unwrap_or_else(PoisonError::into_inner).entry(set.to_owned()).or_default().clone()
    }

    pub(super) fn open(
        &self,
        set: &'static str,
        spread: Spread,
        shards: u32,
        schema: &'static [Migration],
        installation: Option<&Installation>,
    ) -> Result<ShardSet, OpenError> {
        // Held while opening: two systems must not both open a file for the first time.
        let slot = self.slot(set);
        let mut open = slot.lock().unwrap_or_else(PoisonError::into_inner);
        let outdated = open.take_if(|open| open.outdated().get().is_some());
        let resharded = outdated.as_ref().filter(|old| old.outdated().get() == Some(Outdated::Resharded));
        let kept_identity = resharded.and_then(|old| old.identity.clone());
        let uses_pools = self.servers.is_some() && !self.is_read_only;
        let pools = uses_pools.then_some(RemotePools { databases: &self.databases, set });
        // After a change of history, pooled connections may lead to a former primary until the shards are admitted.
        let cutover_pools = resharded.and(pools);
        let _outdated = CloseInBackground(outdated.map(|old| old.shards));
        let OpenSet { spread: found, layout, identity, shards: open_shards } = match &*open {
            Some(open) => open,
            None => {
                let opening = installation.map(|installation| self.check(installation, set, kept_identity));
                let located =
                    self.locate(set, spread, shards, schema, opening.transpose()?, cutover_pools)?;
                open.insert(self.start_all(set, spread, located, cutover_pools.is_some())?)
            }
        };
        let place = || open_shards[0].running.core.location.clone();
        if layout.generation > 0 {
            layout.check_count(set, shards)?;
        } else if open_shards.len() != shards as usize {
            return Err(OpenError::Shards { place: place(), found: open_shards.len() as i64, asked: shards });
        }
        if *found != spread {
            let found = found.as_str().to_owned();
            return Err(OpenError::Spread { place: place(), found, asked: spread.as_str() });
        }
        let placement = Arc::new(Placement::new(spread, layout));
        let mut epochs = postgres::Epochs::new(pools);
        epochs.prefetch(open_shards.iter().map(|shard| &shard.location), &self.options.clock);
        let handles = (0..).zip(open_shards).map(|(index, OpenShard { location, running })| {
            let epoch = prepare::epoch(&self.options, location, self.is_read_only, &mut epochs);
            let epoch = epoch.inspect_err(|error| {
                if matches!(error, OpenError::Retired { .. }) {
                    running.core.record_retired();
                }
            })?;
            running.core.epoch.store(epoch.0, Ordering::Release);
            let (running, placement) = (running.clone(), placement.clone());
            Ok(Shard { running, epoch, index, hk_min: placement.hk_min(index), placement })
        });
        Ok(ShardSet {
            shards: handles.collect::<Result<_, OpenError>>()?,
            placement,
            data: self.options.data.as_path().into(),
            created: layout.created,
            identity: identity.clone().map(Arc::new),
        })
    }

    /// Compares a set with the data directory's record, unless it has kept its identity through a cutover.
    fn check<'a>(
        &self,
        installation: &'a Installation,
        set: &'a str,
        kept_identity: Option<installation::Identity>,
    ) -> Result<Opening<'a>, OpenError> {
        let databases = self.servers.as_ref().map_or(&[][..], |servers| &servers.all);
        let engine = if databases.is_empty() { Engine::Sqlite } else { Engine::Postgres };
        match kept_identity {
            Some(identity) => Ok(Opening::resume(installation, set, engine, identity)),
            None => Ok(Opening::check(installation, set, databases)?),
        }
    }

    fn locate(
        &self,
        set: &'static str,
        spread: Spread,
        shards: u32,
        schema: &'static [Migration],
        opening: Option<Opening<'_>>,
        pools: Option<RemotePools<'_>>,
    ) -> Result<Located, OpenError> {
        let data = &self.options.data;
        create_dir_durably(data).map_err(|source| OpenError::Directory { path: data.clone(), source })?;
        let (layout, locations) = match &self.servers {
            servers if self.is_read_only => {
                let storage =
                    servers.as_ref().map_or(Storage::Directory(data), |s| Storage::Databases(&s.all));
                let identity = Identity { set, index: 0, shards, spread };
                return read_only::locate(&storage, &identity, schema, &self.options.clock);
            }
            None => prepare::open_files(&self.options, set, spread, shards, schema)?,
            Some(servers) => {
                let generation = opening.as_ref().and_then(Opening::restored_generation);
                let restored = generation.map(|generation| servers.of_generation(generation));
                let (layout, schema_locations) = restored.as_ref().unwrap_or(servers).open_set(
                    &self.options,
                    set,
                    spread,
                    shards,
                    schema,
                    pools,
                )?;
                (layout, schema_locations.into_iter().map(ShardLocation::Schema).collect())
            }
        };
        let identity = opening.map(|opening| opening.finish(&layout, &locations)).transpose()?;
        Ok(Located { layout, locations, identity })
    }

    fn start_all(
        &self,
        set: &'static str,
        spread: Spread,
        located: Located,
        is_cutover: bool,
    ) -> Result<OpenSet, OpenError> {
        let data = &self.options.data;
        let Located { layout, locations, identity } = located;
        let outdated = OutdatedFlag::default();
        let start = |at: usize| {
            let entry = &layout.entries[at];
            self.start(set, entry.id.index, entry.parent, &locations[at], &outdated, is_cutover).map(Arc::new)
        };

        // Each start takes three round trips, which clients wait for. More at once would need new connections.
        let overlaps = is_cutover && locations.iter().any(ShardLocation::is_remote);
        let at_once = if overlaps { limits::IDLE_CONNECTIONS_KEPT } else { 1 };
        let mut started = Vec::new();
        for first in (0..locations.len()).step_by(at_once) {
            started.extend(in_parallel(first..locations.len().min(first + at_once), &start)?);
        }

        let open_shards = locations
            .into_iter()
            .zip(started)
            .map(|(location, running)| OpenShard { location, running })
            .collect();
        // Sync the directory, so that new files survive a power loss.
        sync_dir(data).map_err(|source| OpenError::Directory { path: data.clone(), source })?;
        Ok(OpenSet { spread, layout, identity, shards: open_shards })
    }
}

/// Returns the results in order. The calling thread takes the first index, and any for which no thread can be started.
fn in_parallel<T: Send>(
    indexes: Range<usize>,
    work: &(impl Fn(usize) -> Result<T, OpenError> + Sync),
) -> Result<Vec<T>, OpenError> {
    thread::scope(|scope| {
        let spawn = |at| (at, thread::Builder::new().spawn_scoped(scope, move || work(at)));
        let others = Vec::from_iter(indexes.clone().skip(1).map(spawn));

        let mut results = vec![work(indexes.start)?];
        for (at, thread) in others {
            results.push(match thread {
                Ok(thread) => thread.join().unwrap_or_else(|panic| resume_unwind(panic))?,
                Err(_) => work(at)?,
            });
        }
        Ok(results)
    })
}

/// The shards of an outdated set. Closing them waits for their threads and for checkpoints, which the clients of
/// the new set should not.
struct CloseInBackground(Option<Vec<OpenShard>>);

impl Drop for CloseInBackground {
    fn drop(&mut self) {
        if let Some(shards) = self.0.take() {
            // Without a thread they are closed here.
            drop(thread::Builder::new().name("store-close".to_owned()).spawn(|| drop(shards)));
        }
    }
}
