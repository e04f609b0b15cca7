use std::collections::BTreeSet;

use seawall_policy::Rng;

use super::*;

/// An installation that knows which files each backup refers to.
#[derive(Default)]
struct Model {
    ledger: Ledger,
    now: i64,
    names: u64,
    history: u64,
    served: BTreeSet<String>,
    /// The histories of each file's references.
    pool: BTreeMap<String, BTreeSet<u64>>,
    backups: Vec<Backup>,
}

struct Backup {
    period: Period,
    files: BTreeSet<String>,
}

impl Model {
    fn moment(&mut self) -> Moment {
        self.names += 1;
        self.now += 1;
        Moment { name: self.names.to_string(), time: Some(Wall(self.now)) }
    }

    fn upload(&mut self) -> String {
        let id = self.moment().name;
        self.served.insert(id.clone());
        for archive in self.backups.iter_mut().filter(|backup| backup.period.end.is_none()) {
            archive.files.insert(id.clone());
        }
        id
    }

    fn delete(&mut self, id: &str) {
        self.pool.entry(id.to_owned()).or_default().insert(self.history);
        self.served.remove(id);
    }

    fn back_up(&mut self, is_archive: bool) {
        let start = self.moment();
        let end = (!is_archive).then(|| start.clone());
        self.backups.push(Backup { period: Period { start, end }, files: self.served.clone() });
    }

    fn end_archives(&mut self) {
        let end = self.moment();
        for backup in &mut self.backups {
            backup.period.end.get_or_insert_with(|| end.clone());
        }
    }

    fn restore(&mut self, backup: usize) {
        self.round();
        self.end_archives();
        self.history += 1;
        self.served = self.backups[backup].files.clone();
    }

    fn periods(&self) -> Vec<Period> {
        self.backups.iter().map(|backup| backup.period.clone()).collect()
    }

    fn round(&mut self) {
        self.ledger.set_backups(&self.periods());
        for id in &self.served {
            self.pool.entry(id.clone()).or_insert_with(|| [0].into());
        }
        let sighting =
            |id: &str| Sighting { is_served: self.served.contains(id), references: checksum(&self.pool[id]) };
        self.ledger
            .set_files(self.pool.keys().map(|id| (id.as_str(), sighting(id))).collect(), Wall(self.now));
    }

    fn prune(&mut self) {
        let mut ledger: Ledger = serde_json::from_value(serde_json::to_value(&self.ledger).unwrap()).unwrap();
        ledger.set_backups(&self.periods());
        self.pool
            .retain(|id, found| ledger.needs(id) != Some(false) || !ledger.is_unchanged(id, checksum(found)));
    }
}

fn checksum(histories: &BTreeSet<u64>) -> i64 {
    histories.iter().map(|history| 1 << history).sum()
}

#[test]
fn a_file_stays_while_a_backup_refers_to_it_under_any_clock() {
    for seed in 0..300 {
        let mut rng = Rng::new(seed);
        let mut pick = |count: usize| rng.next_u64() as usize % count;
        let mut model = Model::default();
        for _ in 0..100 {
            match pick(16) {
                0..3 => drop(model.upload()),
                3..6 if !model.served.is_empty() => {
                    let id = model.served.iter().nth(pick(model.served.len())).unwrap().clone();
                    model.delete(&id);
                }
                6..8 => model.back_up(pick(3) == 0),
                8..10 if !model.backups.is_empty() => drop(model.backups.remove(pick(model.backups.len()))),
                10 if !model.backups.is_empty() => model.restore(pick(model.backups.len())),
                11 => model.end_archives(),
                12 => model.now += pick(2000) as i64 - 1000,
                13 if pick(5) == 0 => model.ledger = Ledger::default(),
                14 => model.round(),
                _ => model.prune(),
            }
            for id in model.backups.iter().flat_map(|backup| &backup.files) {
                assert!(
                    model.served.contains(id) || model.pool.contains_key(id),
                    "seed {seed} lost file {id}"
                );
            }
        }

        model.round();
        model.backups.clear();
        model.back_up(true);
        model.prune();
        assert!(model.pool.keys().eq(&model.served), "seed {seed} kept a file that nothing refers to");
    }
}

#[test]
fn only_a_backup_from_a_files_lifetime_keeps_it_even_if_it_completes_later() {
    let mut model = Model::default();
    model.back_up(false);
    model.round();
    let id = model.upload();
    model.back_up(false);
    let slow = model.backups.pop().unwrap();
    model.delete(&id);
    for _ in 0..3 {
        model.round();
        model.prune();
    }
    model.backups.push(slow);
    model.back_up(false);
    model.prune();
    assert!(model.pool.contains_key(&id));

    model.backups.remove(1);
    model.prune();
    assert!(model.pool.is_empty());
}
