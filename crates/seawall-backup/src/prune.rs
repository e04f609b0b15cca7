//! Deletes what `retention` finds expired, and manages legal holds.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::catalog::{Catalog, Hold, Series};
use crate::retention::{Expired, expired};
use crate::snapshot::elapsed_of_key;
use crate::time::DAY;
use crate::{Error, Repository};

const HOLD_NAME_MAX: usize = 64;

/// What was deleted, or would be.
#[derive(Debug, Default, Serialize)]
pub struct PruneReport {
    /// Their ids.
    pub snapshots: Vec<String>,
    pub segments: usize,
    pub stored_bytes: u64,
}

impl Repository {
    /// Deletes expired backups. Needs no key. An interrupted run leaves a valid repository.
    pub fn prune(&self, dry_run: bool) -> Result<PruneReport, Error> {
        self.prune_from(&self.catalog()?, dry_run)
    }

    pub(crate) fn prune_from(&self, catalog: &Catalog, dry_run: bool) -> Result<PruneReport, Error> {
        // An unreadable object may be a hold, and a snapshot without its data must not displace an intact one.
        if let Some(problem) = catalog.unreadable.values().chain(&catalog.snapshot_problems()).next() {
            return Err(Error::Refused(format!(
                "nothing was pruned, because {problem}; replace or delete it"
            )));
        }
        let expired = expired(catalog, &self.config.keep, self.clock.wall());
        let sizes = expired.snapshots.iter().map(|snapshot| snapshot.stored_bytes);
        let report = PruneReport {
            snapshots: expired.snapshots.iter().map(|snapshot| snapshot.id.clone()).collect(),
            segments: expired.segments.len(),
            stored_bytes: sizes.chain(expired.segments.iter().map(|(_, segment)| segment.size)).sum(),
        };
        if !dry_run {
            self.check_user()?;
            self.delete_expired(catalog, &expired)?;
            self.delete_unfinished(catalog)?;
        }
        Ok(report)
    }

    /// Deletes each object before those that it depends on.
    fn delete_expired(&self, catalog: &Catalog, expired: &Expired<'_>) -> Result<(), Error> {
        let mut runs: BTreeMap<&str, Vec<(u64, u64)>> = BTreeMap::new();
        for (name, segment) in &expired.segments {
            runs.entry(name).or_default().push((segment.first, segment.last));
        }
        let is_emptied = |(name, series): &(&String, &Series)| {
            let mut snapshots = catalog.snapshots.iter().filter(|snapshot| snapshot.series == **name);
            // The listing may have missed the first snapshot of a series that has just begun.
            let is_latest = catalog.note.as_ref().is_some_and(|note| note.sequence <= Series::sequence(name));
            !is_latest
                && series.segments.len() == runs.get(name.as_str()).map_or(0, Vec::len)
                && snapshots.all(|snapshot| expired.snapshots.contains(&snapshot))
        };
        let emptied: Vec<&String> = catalog.series.iter().filter(is_emptied).map(|(name, _)| name).collect();
        for (name, runs) in &runs {
            let pruned = merge_runs([&catalog.series[*name].pruned[..], runs].concat());
            self.put(&Series::pruned_key(name), &pruned)?;
        }
        let stages: [Vec<String>; 5] = [
            expired.segments.iter().map(|(_, segment)| segment.key.clone()).collect(),
            emptied.iter().map(|name| Series::head_key(name)).collect(),
            expired.snapshots.iter().map(|snapshot| snapshot.own_key()).collect(),
            expired.snapshots.iter().map(|snapshot| snapshot.key.clone()).collect(),
            emptied.iter().map(|name| Series::pruned_key(name)).collect(),
        ];
        stages.iter().try_for_each(|keys| self.delete(keys))
    }

    /// Deletes snapshots that never got a manifest, once no upload can still be running.
    fn delete_unfinished(&self, catalog: &Catalog) -> Result<(), Error> {
        if !catalog.holds.is_empty() {
            return Ok(());
        }
        let cutoff = catalog.elapsed_ms() - (2 * DAY).as_millis() as i64;
        let is_unfinished = |key: &&String| {
            elapsed_of_key(key) < cutoff && catalog.snapshots.iter().all(|snapshot| snapshot.key != **key)
        };
        self.delete_abandoned_uploads();
        self.delete(&catalog.snapshot_objects.keys().filter(is_unfinished).cloned().collect::<Vec<_>>())
    }

    /// Places a legal hold. An existing one is not replaced, since that could shorten it.
    pub fn hold(&self, name: &str, hold: &Hold) -> Result<(), Error> {
        let key = hold_key(name)?;
        if hold.from.zip(hold.until).is_some_and(|(from, until)| from > until) {
            return Err(Error::Refused("the hold would end before it starts".to_owned()));
        }
        let oldest = self.catalog()?.snapshots.iter().map(|snapshot| snapshot.time).min();
        if let Some(oldest) = oldest.filter(|oldest| hold.until.is_some_and(|until| until < *oldest)) {
            return Err(Error::Refused(format!(
                "the hold would keep nothing: the oldest backup is from {oldest}"
            )));
        }
        self.check_user()?;
        match self.get::<Hold>(&key)? {
            Some(existing) if existing != *hold => Err(Error::Refused(format!(
                "the hold {name} exists with another period; choose another name"
            ))),
            _ => self.put(&key, hold),
        }
    }

    /// Removes a legal hold.
    pub fn release(&self, name: &str) -> Result<(), Error> {
        let key = hold_key(name)?;
        if !self.list("holds")?.iter().any(|object| object.key == key) {
            return Err(Error::Refused(format!("there is no hold {name}; see `seawall backup list`")));
        }
        self.delete(&[key])
    }
}

fn hold_key(name: &str) -> Result<String, Error> {
    if name.len() > HOLD_NAME_MAX || !crate::config::is_name(name) {
        let rule =
            format!("a hold's name has up to {HOLD_NAME_MAX} letters, digits, dots, dashes and underscores");
        return Err(Error::Refused(rule));
    }
    Ok(format!("holds/{name}.json"))
}

/// Sorts inclusive ranges, and joins those that touch.
pub(crate) fn merge_runs(mut runs: Vec<(u64, u64)>) -> Vec<(u64, u64)> {
    runs.sort_unstable();
    runs.dedup_by(|next, previous| {
        let touches = next.0 <= previous.1 + 1;
        if touches {
            previous.1 = previous.1.max(next.1);
        }
        touches
    });
    runs
}
