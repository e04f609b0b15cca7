//! The stored form of a claim.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{ClaimError, DataDir, KEY, Process};
use crate::installation::{GenerationId, Identity, Relation};
use crate::objects::{Objects, Version};

const FORMAT: u64 = 1;
/// The length of each list. Beyond it, the oldest entry is forgotten.
const ENTRIES_MAX: usize = 256;

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Document {
    format: u64,
    /// With `written_by`, makes the contents of each write unique, as a conditional put requires.
    pub(super) revision: u64,
    written_by: String,
    pub(super) identity: Identity,
    /// Empty once all have released the claim.
    pub(super) holders: Vec<Holder>,
    /// Where the holders run. They stay after a release, since a stopped installation may start again.
    #[serde(default)]
    pub(super) directories: Vec<DataDir>,
    /// The generations that have lost the claim. Lineage alone does not order two restores of one backup.
    pub(super) superseded: Vec<GenerationId>,
    /// The take-over requests that are used up.
    pub(super) take_overs: Vec<String>,
    /// Whether a former holder was replaced only for its silence, and no take-over has been requested since.
    #[serde(default)]
    pub(super) is_provisional: bool,
    pub(super) note: Value,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Holder {
    pub(super) id: String,
    /// For messages.
    pub(super) name: String,
    pub(super) process: Option<Process>,
    /// The revision of its last renewal.
    renewed: u64,
}

impl Holder {
    /// This process, under a new id.
    pub(super) fn new() -> Result<Holder, ClaimError> {
        let id = seawall_net::random::hex_id().map_err(|fault| ClaimError::Random(fault.to_string()))?;
        let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
        let name = format!("process {} on {:?}", std::process::id(), host.trim());
        Ok(Holder { id, name, process: Process::current(), renewed: 0 })
    }

    pub(super) fn renewal(&self) -> (String, u64) {
        (self.id.clone(), self.renewed)
    }
}

impl Document {
    pub(super) fn new(identity: Identity) -> Document {
        Document {
            format: FORMAT,
            revision: 0,
            written_by: String::new(),
            identity,
            holders: Vec::new(),
            directories: Vec::new(),
            superseded: Vec::new(),
            take_overs: Vec::new(),
            is_provisional: false,
            note: Value::Null,
        }
    }

    pub(super) async fn read(objects: &Objects) -> Result<Option<(Document, Version)>, ClaimError> {
        let Some(found) = objects.get_versioned(KEY).await? else { return Ok(None) };
        let unreadable = |reason| ClaimError::Damaged { location: objects.location().to_string(), reason };
        let damaged =
            |error| unreadable(format!("{error}; make sure that only one copy runs, and delete it"));

        let json: Value = serde_json::from_slice(&found.contents).map_err(damaged)?;
        if json["format"].as_u64() > Some(FORMAT) {
            return Err(unreadable(format!("it has format {}; use a newer seawall", json["format"])));
        }
        Ok(Some((serde_json::from_value(json).map_err(damaged)?, found.version)))
    }

    pub(super) fn encode(&self) -> Bytes {
        serde_json::to_vec(self).expect("its maps have only text keys").into()
    }

    /// Adds a holder, in place of those of another generation.
    pub(super) fn admit(&mut self, identity: &Identity, holder: Holder, directory: DataDir) {
        if identity.relation_to(&self.identity) != Relation::Same {
            push(&mut self.superseded, self.identity.generation().id);
            self.superseded.retain(|id| *id != identity.generation().id);
            self.identity = identity.clone();
            self.holders.clear();
            self.directories.clear();
        }
        push(&mut self.holders, holder);
        self.directories.retain(|known| known.id() != directory.id());
        push(&mut self.directories, directory);
    }

    /// Prepares a write by the holder `id`. A take-over request is used up even if it was not needed, so that it
    /// cannot undo a later restore.
    pub(super) fn revise(&mut self, id: &str, take_over: Option<String>) {
        self.revision += 1;
        self.written_by = id.to_owned();
        if let Some(holder) = self.holders.iter_mut().find(|holder| holder.id == id) {
            holder.renewed = self.revision;
        }
        if let Some(request) = take_over.filter(|request| !self.take_overs.contains(request)) {
            push(&mut self.take_overs, request);
            self.is_provisional = false;
        }
    }
}

fn push<T>(list: &mut Vec<T>, entry: T) {
    list.push(entry);
    list.drain(..list.len().saturating_sub(ENTRIES_MAX));
}
