//! A round over the segments: records them in the ledger, and copies those that the pool lacks.

use std::collections::BTreeMap;

use seawall_history::Segment;
use seawall_history::index::{POOL, backup_id, backup_key};
use seawall_net::host::chain;
use seawall_policy::Wall;
use seawall_store::installation::Identity;

use super::{HistoryBackup, Indexed, errors};
use crate::uploads::ledger::{Ledger, Sighting};
use crate::uploads::pool::{Index, Pool, checksum};
use crate::uploads::session::{Session, for_each};
use crate::uploads::{Report, backups};
use crate::{Error, Repository};

const NOT_COPIED: &str = "cannot be backed up";

impl HistoryBackup<'_> {
    pub(in crate::uploads) fn back_up(&self, repository: &Repository) -> Report {
        self.report(|indexed| self.round(repository, &indexed.marker))
    }

    pub(in crate::uploads) fn round(&self, repository: &Repository, marker: &str) -> Result<Report, Error> {
        let session = self.session()?;
        let pool = Pool::open(&session, POOL, marker)?;
        let host = session.own_backups()?;
        let mut ledger = backups::ledger_or_new(&host, &pool.path)?;

        // In this order, a segment of a listed backup is either indexed or has a reference.
        let periods = backups::list(&session, repository, &ledger);
        let indexed = self.same_index(marker)?;
        let copies = pool.index()?;

        match periods {
            Ok(periods) => {
                ledger.set_backups(&periods);
                record(&mut ledger, &indexed, &copies, self.uploads.clock.wall());
                backups::write_ledger(&host, &pool.path, &ledger)?;
            }
            Err(error) => {
                tracing::warn!(
                    error = chain(&error),
                    "cannot tell which backups refer to which history segments"
                );
            }
        }

        let lacks_copy = |segment: &Segment| !pool.has_current(&copies, &backup_key(segment));
        let wanted: Vec<Segment> = indexed.segments.iter().copied().filter(lacks_copy).collect();
        if wanted.is_empty() {
            return Ok(indexed.report(NOT_COPIED, &[]));
        }
        self.copy(&session, &pool, &indexed, &wanted)
    }

    fn copy(
        &self,
        session: &Session,
        pool: &Pool<'_>,
        indexed: &Indexed,
        wanted: &[Segment],
    ) -> Result<Report, Error> {
        let client = self.client()?;
        let mut failures = for_each(wanted, |segment| {
            let body = session.block_on(client.get(segment))?;
            pool.add(&backup_key(segment), 0, &body)
        })?;

        let copied = wanted.len() - failures.len();
        self.retain_indexed(&indexed.marker, &mut failures)?;
        Ok(Report { copied, ..indexed.report(NOT_COPIED, &errors(failures)) })
    }
}

/// Ends the ledger's round. Two kinds of segment count as in use although they are not indexed. A new one may be about
/// to be. And after a restore or a promotion that lost commits, any may have come back and left again unseen.
fn record(ledger: &mut Ledger, indexed: &Indexed, copies: &Index, now: Wall) {
    let generation = indexed.identity.as_ref().map(Identity::label);
    let is_restored = ledger.generation != generation || ledger.histories != indexed.histories;
    ledger.generation = generation;
    ledger.histories.clone_from(&indexed.histories);

    let ids: Vec<String> = indexed.segments.iter().map(backup_id).collect();
    // A lost copy stays in the ledger while a backup needs it, so that `verify` reports it.
    let lost = ledger.needed().filter(|(id, _)| !copies.references.contains_key(*id));
    let lost: Vec<(String, Sighting)> = lost.map(|(id, sighting)| (id.to_owned(), sighting)).collect();

    let mut sightings: BTreeMap<&str, Sighting> =
        lost.iter().map(|(id, sighting)| (id.as_str(), *sighting)).collect();
    for (id, references) in &copies.references {
        let is_served = is_restored || ledger.age(id) == 0;
        sightings.insert(id, Sighting { is_served, references: checksum(references) });
    }
    for id in &ids {
        sightings.entry(id).or_default().is_served = true;
    }
    ledger.set_files(sightings, now);
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::uploads::ledger::{Moment, Period};

    #[test]
    fn segment_without_a_copy_is_remembered_until_its_last_backup_expires() {
        let snapshot = |time: i64| {
            let moment = Moment { name: time.to_string(), time: Some(Wall(time)) };
            Period { start: moment.clone(), end: Some(moment) }
        };
        let mut ledger = Ledger::default();
        for (now, snapshots, segments, is_needed) in [
            (10, vec![5], vec![Segment::default()], Some(true)),
            (20, vec![5], vec![], Some(true)),
            (30, vec![5, 25], vec![], Some(true)),
            (40, vec![25], vec![], None),
        ] {
            ledger.set_backups(&Vec::from_iter(snapshots.into_iter().map(snapshot)));
            let indexed =
                Indexed { identity: None, histories: BTreeSet::new(), marker: String::new(), segments };
            record(&mut ledger, &indexed, &Index::default(), Wall(now));
            assert_eq!(ledger.needs(&backup_id(&Segment::default())), is_needed, "at {now}");
        }
    }

    #[test]
    fn unindexed_segment_gets_one_more_round_when_it_is_new_and_after_a_restore() {
        let original = Identity::first(1.into());
        let restored = original.branch("snapshot").unwrap();
        let segment = Segment { id: -1, ..Segment::default() };
        let mut ledger = Ledger::default();
        ledger.generation = Some(original.label());
        let mut copies = Index::default();
        copies.references.insert(backup_id(&segment), Vec::new());

        for (round, identity, segments, deleted) in [
            ("copied", &original, vec![], 0),
            ("indexed", &original, vec![segment], 0),
            ("recalled", &original, vec![], 1),
            ("restored", &restored, vec![], 0),
            ("settled", &restored, vec![], 1),
        ] {
            let indexed = Indexed {
                identity: Some(identity.clone()),
                histories: BTreeSet::new(),
                marker: String::new(),
                segments,
            };
            record(&mut ledger, &indexed, &copies, Wall(0));
            assert_eq!(ledger.deleted().count(), deleted, "{round}");
        }
    }

    #[test]
    fn segment_that_a_promotion_brought_back_unseen_stays_for_the_backup_of_that_time() {
        let snapshot = |time: i64| {
            let moment = Moment { name: time.to_string(), time: Some(Wall(time)) };
            Period { start: moment.clone(), end: Some(moment) }
        };
        let segment = Segment::default();
        let id = backup_id(&segment);
        let mut ledger = Ledger::default();
        let mut copies = Index::default();
        copies.references.insert(id.clone(), Vec::new());

        // The promotion comes after the round at 30, and snapshot 35 names the segment.
        for (now, snapshots, history, segments, is_needed) in [
            (10, vec![], None, vec![segment], true),
            (20, vec![], None, vec![], true),
            (30, vec![25], None, vec![], false),
            (40, vec![35], Some("7"), vec![], true),
            (50, vec![35], Some("7"), vec![], true),
            (60, vec![35, 55], Some("7"), vec![], true),
            (70, vec![55], Some("7"), vec![], false),
        ] {
            ledger = serde_json::from_value(serde_json::to_value(&ledger).unwrap()).unwrap();
            ledger.set_backups(&Vec::from_iter(snapshots.into_iter().map(snapshot)));
            let histories = history.into_iter().map(str::to_owned).collect();
            let indexed = Indexed { identity: None, histories, marker: String::new(), segments };
            record(&mut ledger, &indexed, &copies, Wall(now));
            assert_eq!(ledger.needs(&id), Some(is_needed), "at {now}");
        }
    }
}
