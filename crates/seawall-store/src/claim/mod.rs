//! Decides who may write to an object location: a backup location, or a file store. Not a stable API.
//!
//! The claim is one object that names a generation and its processes, the *holders*. It changes only by conditional
//! put, so a holder that has been replaced finds out at its next renewal. Another copy takes the location once
//! every holder has released it, is provably dead, or was watched not to renew, and their `directory` is gone or has
//! been silent for as long. No wall clock is involved.
//!
//! A silent machine may only be switched off, so a claim that was won by waiting is [provisional](Claim::is_provisional).

mod directory;
mod document;
mod probation;
mod process;
mod state;
mod take_over;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use seawall_policy::{Clock, Mono};
use serde_json::Value;

use crate::installation::{Identity, Refusal, Relation};
use crate::objects::{Location, ObjectError, Objects, PutOutcome, Version};
use directory::Presence;
use document::{Document, Holder};

pub use directory::DataDir;
pub use probation::Probation;
pub use process::{Process, boot_id};
pub use take_over::request_take_over;

/// The claim's key in its location.
pub const KEY: &str = "claim.json";
/// Renewals are most of what an idle installation costs, and three hosts with two file stores have five claims.
pub const RENEW_INTERVAL: Duration = Duration::from_secs(480);
/// Leaves a holder two minutes to retry a renewal.
const EXPIRY: Duration = Duration::from_secs(600);
/// Conditional puts in one call. Each conflict means that another process has made progress.
const ATTEMPTS_MAX: usize = 16;

/// On what grounds a process asks for a location.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Beside the other processes of its generation.
    Shared,
    /// Beside the other processes on its data directory. A clone has the same generation, but rows of its own.
    Directory,
    /// As the only holder.
    Exclusive,
    /// As the only holder, whatever its identity: the caller knows that it stands in for a lost host.
    Replace,
    /// As the only holder, at once: the caller knows that the last holder has ended.
    Resume,
}

/// Why a process does not hold a claim.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe them")]
pub enum ClaimError {
    #[error(
        "{location} is in use by {holder}; {data} gets it 10 minutes after that is lost; \
         to take it now, run `seawall installation take-over --data {data}`"
    )]
    Held { location: String, holder: String, data: String },
    #[error(
        "{location} belongs to {original}, which is running or only stopped; if {data} replaces it, run \
         `seawall installation take-over --data {data}`"
    )]
    Reserved { location: String, original: String, data: String },
    #[error("cannot use {}", path.display())]
    DataDir {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    #[error(transparent)]
    Superseded(Refusal),
    #[error(transparent)]
    Foreign(Refusal),
    #[error("cannot read {location}/{KEY}: {reason}")]
    Damaged { location: String, reason: String },
    #[error("other processes keep changing {location}/{KEY}")]
    Contended { location: String },
    #[error(transparent)]
    Storage(#[from] ObjectError),
    #[error("{0}")]
    Random(String),
}

impl ClaimError {
    /// Whether the location is known to be another's. After any other error that is unknown.
    #[must_use]
    pub fn is_refusal(&self) -> bool {
        matches!(
            self,
            ClaimError::Held { .. }
                | ClaimError::Reserved { .. }
                | ClaimError::Superseded(_)
                | ClaimError::Foreign(_)
        )
    }
}

/// One process's view of the claim on one location. Keep it between attempts: it times the other holders.
#[derive(Clone)]
pub struct Claim {
    objects: Objects,
    identity: Identity,
    data: PathBuf,
    directory: DataDir,
    clock: Arc<dyn Clock>,
    me: Holder,
    /// As last read or written.
    current: Option<(Document, Version)>,
    /// When each holder's latest renewal was first seen.
    first_seen: BTreeMap<(String, u64), Mono>,
    /// The revision that was last read, and when it was first seen.
    revision_seen: Option<(u64, Mono)>,
    has_seen_live_holder: bool,
}

impl Claim {
    /// For a process of `identity` that runs on the data directory `data`. Makes no request.
    pub fn new(
        objects: Objects,
        identity: Identity,
        data: &Path,
        clock: Arc<dyn Clock>,
    ) -> Result<Claim, ClaimError> {
        let me = Holder::new()?;
        let directory =
            DataDir::of(data).map_err(|source| ClaimError::DataDir { path: data.to_owned(), source })?;
        Ok(Claim {
            objects,
            identity,
            data: data.to_owned(),
            directory,
            clock,
            me,
            current: None,
            first_seen: BTreeMap::new(),
            revision_seen: None,
            has_seen_live_holder: false,
        })
    }

    /// The pause before another attempt. Requests to a bucket cost money.
    #[must_use]
    pub fn poll_interval(&self) -> Duration {
        let is_directory = matches!(self.objects.location(), Location::Directory(_));
        Duration::from_secs(if is_directory { 1 } else { 30 })
    }

    /// Acquires or renews a claim without a note.
    pub async fn renew(&mut self, access: Access) -> Result<(), ClaimError> {
        if !self.is_held() {
            self.read().await?;
        }
        for _ in 0..ATTEMPTS_MAX {
            if self.acquire(access, Value::Null).await? {
                return Ok(());
            }
            self.read().await?;
        }
        Err(self.contended())
    }

    /// Gives the claim up, if this process holds it.
    pub async fn release(&mut self) -> Result<(), ClaimError> {
        let id = self.me.id.clone();
        self.change_if_held(|document| document.holders.retain(|holder| holder.id != id)).await.map(drop)
    }

    /// Renews the claim and replaces its note. Returns false, and never acquires it again, if it was taken or deleted.
    pub async fn update(&mut self, note: Value) -> Result<bool, ClaimError> {
        self.change_if_held(|document| document.note = note.clone()).await
    }

    /// Reads the claim. The methods below go by what was last read or written.
    pub async fn read(&mut self) -> Result<(), ClaimError> {
        self.current = Document::read(&self.objects).await?;

        let now = self.clock.now();
        let renewals = self.holders().map(Holder::renewal);
        let since = |renewal: &(String, u64)| self.first_seen.get(renewal).copied().unwrap_or(now);
        self.first_seen = renewals.map(|renewal| (renewal.clone(), since(&renewal))).collect();
        let has_live_holder = self.other_live_holders().next().is_some();
        self.has_seen_live_holder |= has_live_holder;

        let revision = self.document().map(|found| found.revision);
        if revision != self.revision_seen.map(|(seen, _)| seen) {
            self.revision_seen = revision.map(|revision| (revision, now));
        }
        Ok(())
    }

    /// The identity that the location belongs to.
    #[must_use]
    pub fn identity(&self) -> Option<&Identity> {
        self.document().map(|found| &found.identity)
    }

    /// What the last holder has stored with the claim.
    #[must_use]
    pub fn note(&self) -> Option<&Value> {
        self.document().map(|found| &found.note)
    }

    /// Whether this process is a holder.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.holders().any(|holder| holder.id == self.me.id)
    }

    /// Whether the copy that had the location may still exist, and need what is stored there.
    #[must_use]
    pub fn is_provisional(&self) -> bool {
        self.document().is_some_and(|found| found.is_provisional)
    }

    /// Whether the user has [asked](request_take_over) for a take-over that this location has not honoured yet.
    #[must_use]
    pub fn is_take_over_requested(&self) -> bool {
        take_over::requested(&self.data)
            .is_some_and(|request| self.document().is_none_or(|found| !found.take_overs.contains(&request)))
    }

    /// Refuses unless [`Claim::acquire`] may go ahead.
    pub fn check(&self, access: Access) -> Result<(), ClaimError> {
        let Some(found) = self.document() else { return Ok(()) };
        let location = self.objects.location();
        let data = self.data.display();
        let refusal = |remedy: &str| Refusal::new(&data, &self.identity, location, &found.identity, remedy);

        let relation = self.identity.relation_to(&found.identity);
        let checks_identity = access != Access::Replace;
        if checks_identity && relation == Relation::Foreign {
            let remedy = "bring that one back with `seawall restore`, or give this one its own location";
            return Err(ClaimError::Foreign(refusal(remedy)));
        }
        if self.is_take_over_requested() {
            return Ok(());
        }
        let is_superseded =
            relation == Relation::Ancestor || found.superseded.contains(&self.identity.generation().id);
        if checks_identity && is_superseded {
            return Err(ClaimError::Superseded(refusal(&format!(
                "that copy has taken it over; to continue with this one, stop the other and run \
                 `seawall installation take-over --data {data}`"
            ))));
        }

        if self.joins_holders(access) || (relation == Relation::Same && access == Access::Resume) {
            return Ok(());
        }
        self.check_vacant(found, access)
    }

    /// Whether this process belongs to the copy that has the location.
    fn joins_holders(&self, access: Access) -> bool {
        let is_same = self.identity().is_some_and(|found| self.identity.relation_to(found) == Relation::Same);
        is_same && (access == Access::Shared || (access == Access::Directory && self.is_own_directory()))
    }

    fn is_own_directory(&self) -> bool {
        let is_own = |known: &DataDir| known.id() == self.directory.id();
        self.document().is_some_and(|found| found.directories.iter().any(is_own))
    }

    /// Refuses while the copy that has the location runs, or may start again.
    fn check_vacant(&self, found: &Document, access: Access) -> Result<(), ClaimError> {
        let location = self.objects.location().to_string();
        let data = self.data.display().to_string();
        let is_clone =
            access == Access::Directory && self.identity.relation_to(&found.identity) == Relation::Same;

        let is_successor =
            self.is_own_directory() || (access == Access::Replace && !self.has_seen_live_holder);
        let presence = if is_successor { Presence::Gone } else { Presence::of(&found.directories) };
        let may_return = match presence {
            Presence::Present(original) => return Err(ClaimError::Reserved { location, original, data }),
            // No restore says that a clone is meant to replace anything, so waiting proves nothing.
            Presence::Unknown if is_clone => {
                let original = "a data directory on another machine".to_owned();
                return Err(ClaimError::Reserved { location, original, data });
            }
            Presence::Unknown => self.revision_seen.is_none_or(|(_, at)| self.clock.now().since(at) < EXPIRY),
            Presence::Gone => false,
        };

        let holder = match self.other_live_holders().next() {
            Some(holder) => format!("{} of {}", holder.name, found.identity),
            None if may_return => found.identity.to_string(),
            None => return Ok(()),
        };
        Err(ClaimError::Held { location, holder, data })
    }

    /// Becomes a holder. Returns false if the claim has changed since it was read.
    pub async fn acquire(&mut self, access: Access, note: Value) -> Result<bool, ClaimError> {
        self.check(access)?;

        let mut next = self.document().cloned().unwrap_or_else(|| Document::new(self.identity.clone()));
        let is_from_other =
            self.document().is_some() && !self.is_own_directory() && !self.joins_holders(access);
        let presumes_loss = is_from_other
            && access != Access::Replace
            && Presence::of(&next.directories) == Presence::Unknown;
        next.is_provisional |= presumes_loss;

        next.holders = self.other_live_holders().cloned().collect();
        if !self.joins_holders(access) {
            next.holders.clear();
            next.directories.clear();
        }
        next.admit(&self.identity, self.me.clone(), self.directory.clone());
        next.note = note;

        let is_acquired = self.write(next).await?;
        if is_acquired && presumes_loss && self.is_provisional() {
            tracing::warn!(
                location = %self.objects.location(),
                "took the location of a silent original; run `seawall installation take-over` on the copy to keep"
            );
        }
        if is_acquired
            && is_from_other
            && let Err(error) = Probation::end(&self.data)
        {
            tracing::warn!(%error, "cannot record that this copy has replaced its original");
        }
        Ok(is_acquired)
    }

    async fn change_if_held(&mut self, change: impl Fn(&mut Document)) -> Result<bool, ClaimError> {
        for _ in 0..ATTEMPTS_MAX {
            let Some(mut next) = self.document().filter(|_| self.is_held()).cloned() else {
                return Ok(false);
            };
            change(&mut next);
            if self.write(next).await? {
                return Ok(true);
            }
            self.read().await?;
        }
        Err(self.contended())
    }

    async fn write(&mut self, mut next: Document) -> Result<bool, ClaimError> {
        next.revise(&self.me.id, take_over::requested(&self.data));
        let expected = self.current.as_ref().map(|(_, version)| version);
        let PutOutcome::Written(version) = self.objects.put_if(KEY, next.encode(), expected).await? else {
            return Ok(false);
        };
        self.current = Some((next, version));
        Ok(true)
    }

    fn document(&self) -> Option<&Document> {
        self.current.as_ref().map(|(document, _)| document)
    }

    fn holders(&self) -> impl Iterator<Item = &Holder> {
        self.document().into_iter().flat_map(|found| &found.holders)
    }

    fn other_live_holders(&self) -> impl Iterator<Item = &Holder> {
        self.holders().filter(|holder| {
            holder.id != self.me.id
                && !self.is_expired(holder)
                && !holder.process.as_ref().is_some_and(Process::is_dead)
        })
    }

    fn is_expired(&self, holder: &Holder) -> bool {
        self.first_seen.get(&holder.renewal()).is_some_and(|since| self.clock.now().since(*since) >= EXPIRY)
    }

    fn contended(&self) -> ClaimError {
        ClaimError::Contended { location: self.objects.location().to_string() }
    }
}

/// Reads the note of the claim on `objects`, for a process that wants no claim itself.
pub async fn read_note(objects: &Objects) -> Result<Option<Value>, ClaimError> {
    Ok(Document::read(objects).await?.map(|(document, _)| document.note))
}

/// Reads which data directories the location `objects` belongs to.
pub async fn read_directories(objects: &Objects) -> Result<Vec<DataDir>, ClaimError> {
    Ok(Document::read(objects).await?.map(|(document, _)| document.directories).unwrap_or_default())
}
