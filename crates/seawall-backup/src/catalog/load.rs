//! Reads the catalog from a repository.

use std::collections::BTreeMap;

use seawall_policy::Wall;
use seawall_store::claim;
use seawall_store::objects::Object;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{Catalog, Hold, Manifest, Segment, Series, VERIFIED};
use crate::ownership::Note;
use crate::{Error, Repository};

/// The JSON objects of the last listing, by key and ETag. Reading them all again would take hundreds of requests.
pub(crate) type DocumentCache = BTreeMap<(String, String), Value>;

impl Segment {
    pub(crate) fn key(series: &str, first: u64, last: u64, time: Wall, extension: &str) -> String {
        format!("archive/{series}/{first:012}-{last:012}-{}.{extension}", time.0)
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

    /// The highest checkpoint in a segment of `series`, or 0.
    pub(crate) fn last_checkpoint(&self, series: &str) -> Result<u64, Error> {
        let last =
            |object: &Object| Some(Segment::parse(&object.key, object.key.rsplit('/').next()?, 0)?.last);
        Ok(self.list(&format!("archive/{series}"))?.iter().filter_map(last).max().unwrap_or(0))
    }

    fn load_catalog(&self) -> Result<Catalog, Error> {
        let mut catalog = Catalog::default();
        let note = self.block_on(claim::read_note(&self.objects)).map_err(Error::from);
        let note = note.and_then(|json| json.as_ref().map(Note::parse).transpose());
        catalog.note = catalog.unless_unreadable(claim::KEY, note)?;

        // Each object is read before the listing of what it refers to, which was written before it.
        let objects = self.list("")?;
        self.documents.lock().retain(|(key, etag), _| {
            let found = objects.binary_search_by(|object| object.key.cmp(key));
            found.is_ok_and(|index| objects[index].etag.as_ref() == Some(etag))
        });
        for object in &objects {
            let key = &object.key;
            match key.strip_suffix(".json").unwrap_or_default().split('/').collect::<Vec<_>>()[..] {
                ["snapshots", _] => {
                    let manifest = self.read::<Manifest>(object, &mut catalog)?;
                    catalog.snapshots.extend(manifest);
                }
                ["holds", name] => {
                    let hold = self.read::<Hold>(object, &mut catalog)?;
                    catalog.holds.extend(hold.map(|hold| (name.to_owned(), hold)));
                }
                ["archive", name, "head"] => {
                    let head = self.read(object, &mut catalog)?;
                    catalog.series(name).head = head;
                }
                ["archive", name, "pruned"] => {
                    let pruned = self.read(object, &mut catalog)?;
                    catalog.series(name).pruned = pruned.unwrap_or_default();
                }
                _ if key == VERIFIED => catalog.verified = self.read(object, &mut catalog)?,
                _ => {}
            }
        }
        for object in self.list("")? {
            match object.key.split('/').collect::<Vec<_>>()[..] {
                ["snapshots", name] if name.contains(".zst") => {
                    catalog.snapshot_objects.insert(object.key.clone(), object.size);
                }
                ["archive", series, name] => {
                    if let Some(segment) = Segment::parse(&object.key, name, object.size) {
                        catalog.series(series).segments.push(segment);
                    }
                }
                _ => {}
            }
        }

        if let Some(Note { series, head: Some(head), .. }) = catalog.note.clone() {
            let series = catalog.series(&series);
            series.head = series.head.max(Some(head));
        }
        catalog.snapshots.sort_by_key(Manifest::order);
        Ok(catalog)
    }

    fn read<T: DeserializeOwned>(&self, object: &Object, catalog: &mut Catalog) -> Result<Option<T>, Error> {
        let parse = |json| serde_json::from_value(json).map_err(|error| Error::damaged(&object.key, error));
        let document = self.get_cached(object).and_then(|json| json.map(parse).transpose());
        catalog.unless_unreadable(&object.key, document)
    }

    fn get_cached(&self, object: &Object) -> Result<Option<Value>, Error> {
        let Some(etag) = object.etag.clone() else { return self.get(&object.key) };
        let version = (object.key.clone(), etag);
        if let Some(json) = self.documents.lock().get(&version) {
            return Ok(Some(json.clone()));
        }
        let json = self.get::<Value>(&object.key)?;
        self.documents.lock().extend(json.clone().map(|json| (version, json)));
        Ok(json)
    }
}

impl Catalog {
    /// Records a JSON object that is damaged or too new.
    fn unless_unreadable<T>(
        &mut self,
        key: &str,
        read: Result<Option<T>, Error>,
    ) -> Result<Option<T>, Error> {
        match read {
            Err(error @ (Error::Damaged { .. } | Error::TooNew { .. })) => {
                self.unreadable.insert(key.to_owned(), error.to_string());
                Ok(None)
            }
            result => result,
        }
    }

    fn series(&mut self, name: &str) -> &mut Series {
        self.series.entry(name.to_owned()).or_default()
    }
}
