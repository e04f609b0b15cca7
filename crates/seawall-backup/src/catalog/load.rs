//! Reads the catalog from a repository.

use seawall_policy::Wall;
use serde::de::DeserializeOwned;

use super::{Catalog, Generation, Hold, Manifest, Segment, VERIFIED};
use crate::ownership::{INSTALLATION, Installation};
use crate::{Error, Repository};

impl Segment {
    pub(crate) fn key(generation: &str, first: u64, last: u64, time: Wall, extension: &str) -> String {
        format!("archive/{generation}/{first:012}-{last:012}-{}.{extension}", time.0)
    }

    fn parse(key: &str, name: &str, size: u64) -> Option<Segment> {
        let stem = name.strip_suffix(".zst").or_else(|| name.strip_suffix(".zst.age"))?;
        let [first, last, time] = stem.split('-').collect::<Vec<_>>()[..] else { return None };
        let (first, last, time) = (first.parse().ok()?, last.parse().ok()?, Wall(time.parse().ok()?));
        Some(Segment { key: key.to_owned(), first, last, time, size })
    }
}

impl Repository {
    /// Lists the repository. Needs no key.
    pub fn catalog(&self) -> Result<Catalog, Error> {
        // A listing is not atomic, so one that overlaps a merge of segments or a pruning can show a false gap.
        let first = self.load_catalog()?;
        if first.problems().is_empty() { Ok(first) } else { self.load_catalog() }
    }

    fn load_catalog(&self) -> Result<Catalog, Error> {
        let mut catalog = Catalog::default();
        self.read::<Installation>(INSTALLATION, &mut catalog)?;
        catalog.verified = self.read(VERIFIED, &mut catalog)?;
        // Each object is read before the listing of what it refers to, which was written before it.
        for object in self.list("")? {
            let key = &object.key;
            match key.strip_suffix(".json").unwrap_or_default().split('/').collect::<Vec<_>>()[..] {
                ["snapshots", _] => {
                    let manifest = self.read::<Manifest>(key, &mut catalog)?;
                    catalog.snapshots.extend(manifest);
                }
                ["holds", name] => {
                    let hold = self.read::<Hold>(key, &mut catalog)?;
                    catalog.holds.extend(hold.map(|hold| (name.to_owned(), hold)));
                }
                ["archive", name, "head"] => {
                    let head = self.read(key, &mut catalog)?;
                    catalog.generation(name).head = head;
                }
                ["archive", name, "pruned"] => {
                    let pruned = self.read(key, &mut catalog)?;
                    catalog.generation(name).pruned = pruned.unwrap_or_default();
                }
                _ => {}
            }
        }
        for object in self.list("")? {
            match object.key.split('/').collect::<Vec<_>>()[..] {
                ["snapshots", name] if name.contains(".zst") => {
                    catalog.snapshot_objects.insert(object.key.clone(), object.size);
                }
                ["archive", generation, name] => {
                    if let Some(segment) = Segment::parse(&object.key, name, object.size) {
                        catalog.generation(generation).segments.push(segment);
                    }
                }
                _ => {}
            }
        }
        catalog.snapshots.sort_by_key(|snapshot| (snapshot.time, snapshot.checkpoint));
        Ok(catalog)
    }

    /// Reads a JSON object, and records it as unreadable if it is.
    fn read<T: DeserializeOwned>(&self, key: &str, catalog: &mut Catalog) -> Result<Option<T>, Error> {
        match self.get(key) {
            Err(error @ Error::TooNew { .. }) if key == INSTALLATION => Err(error),
            Err(error @ (Error::Damaged { .. } | Error::TooNew { .. })) => {
                catalog.unreadable.insert(key.to_owned(), error.to_string());
                Ok(None)
            }
            result => result,
        }
    }
}

impl Catalog {
    fn generation(&mut self, name: &str) -> &mut Generation {
        self.generations.entry(name.to_owned()).or_default()
    }
}
