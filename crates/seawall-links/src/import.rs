//! Imports a batch of links, keeping their original codes and creation times. [`LinkFile`] reads them from a
//! file, for the command line and the import page alike.
//!
//! An import needs no idempotency key. A link with a code is identified by it. A link without one gets a code
//! derived from a keyed hash of its URL, so importing the URL again finds the same row, however much later.

mod changes;
mod columns;
mod duplicates;
mod existing;
mod file;
mod list;
mod properties;
mod spreadsheet;

use std::collections::BTreeMap;

use futures_util::future::try_join_all;
use seawall_policy::Wall;
use seawall_policy::deadline::Deadline;
use siphasher::sip::SipHasher24;

use crate::abuse::REASON_LEN_MAX;
use crate::api::import::{CLICKS_MAX, ImportLink, ImportStatus};
use crate::caller::Caller;
use crate::codes::{self, Codes};
use crate::edit::{invalid, text};
use crate::link::{LinkId, LinkState, Review, StoredLink, Verdict};
use crate::metrics::CreateOutcome;
use crate::name::Name;
use crate::service::{LinkError, Service, ShortenRequest};
use crate::storage::StorageError;

pub use columns::ColumnChoice;
pub use file::{Entries, Entry, LinkFile, ReadOptions, Survey, split_short_link};
pub(crate) use spreadsheet::quote_cell;
pub use spreadsheet::{CSV_HEADER, csv_row};

/// Derived codes tried for one URL. With a billion links stored, one in 3,500 is taken.
const PROBES_MAX: u8 = 8;
/// Concurrent reads of a dry run. They share the store with redirects.
const LOOKUPS_MAX: usize = 8;

/// The code of a link and whether it is new, or why the link was rejected.
pub(crate) type ImportOutcome = Result<(Name, ImportStatus), LinkError>;

/// A valid link that has no row yet.
struct Pending {
    index: usize,
    link: StoredLink,
    /// The probe number of its derived code; `None` if the client chose the code.
    probe: Option<u8>,
}

/// One result per link, in order. After an error some links may be stored; repeating the call is harmless.
pub(crate) async fn import(
    service: &Service,
    links: &[ImportLink],
    dry_run: bool,
    caller: &Caller,
    deadline: Deadline,
) -> Result<Vec<ImportOutcome>, StorageError> {
    let mut results = BTreeMap::new();
    let mut pending = Vec::new();
    let mut totals = Vec::new();
    for (index, link) in links.iter().enumerate() {
        match validate(service, index, link, caller).await {
            Ok(valid) => pending.push(valid),
            Err(LinkError::Store(error)) => return Err(error),
            Err(error) => drop(results.insert(index, Err(error))),
        }
    }
    while let Some(first) = pending.first() {
        let shard = service.shard_of(&first.link.id.code);
        let batch: Vec<_> =
            pending.extract_if(.., |entry| service.shard_of(&entry.link.id.code) == shard).collect();
        let existing = match dry_run {
            true => look_up(service, &batch).await?,
            false => insert(service, shard, &batch, deadline).await?,
        };
        for (Pending { index, link, probe }, existing) in batch.into_iter().zip(existing) {
            let total =
                links[index].clicks.filter(|clicks| *clicks > 0).map(|clicks| (link.id.clone(), clicks));
            let result = match (existing, probe) {
                (None, _) => {
                    if !dry_run {
                        service.abuse.record(&link, None, caller);
                    }
                    Ok((link.id.code, ImportStatus::Created))
                }
                (Some(row), _) if row.url == link.url && caller.may_access(&row, service.clock.wall()) => {
                    match existing::differing_restriction(&row, &link, &links[index]) {
                        _ if row.deleted_at.is_some() => Err(LinkError::Deleted),
                        Some(field) => Err(LinkError::RestrictionDiffers { code: link.id.code, field }),
                        None => Ok((link.id.code, ImportStatus::Existing)),
                    }
                }
                (Some(row), None) => Err(LinkError::taken_by(&row)),
                (Some(_), Some(probe)) => match derive_code(service, &link.url, probe + 1) {
                    Ok((name, probe)) => {
                        let link = StoredLink { id: LinkId { code: name, ..link.id }, ..link };
                        pending.push(Pending { index, link, probe: Some(probe) });
                        continue;
                    }
                    Err(error) => Err(error),
                },
            };
            totals.extend(total.filter(|_| result.is_ok() && !dry_run));
            results.insert(index, result);
        }
    }
    for result in results.values().filter(|_| !dry_run) {
        service.metrics.record_create(match result {
            Ok((_, ImportStatus::Created)) => CreateOutcome::Created,
            Ok(_) => CreateOutcome::Replayed,
            Err(_) => CreateOutcome::Refused,
        });
    }

    let counted = service.analytics.import_totals(&totals).await;
    counted.map_err(|error| StorageError::Unavailable(error.to_string()))?;
    Ok(results.into_values().collect())
}

async fn validate(
    service: &Service,
    index: usize,
    given: &ImportLink,
    caller: &Caller,
) -> Result<Pending, LinkError> {
    let url = service.rules.check(&given.url).map_err(LinkError::Url)?;
    if given.clicks > Some(CLICKS_MAX) {
        return Err(invalid("clicks", format!("use at most {CLICKS_MAX}")));
    }

    let allows_reserved = caller.sees_all_links() || caller.is_local();
    let (code, probe) = match &given.code {
        Some(code) => (Name::imported(code, allows_reserved).map_err(LinkError::Alias)?, None),
        None => derive_code(service, &url, 0).map(|(name, probe)| (name, Some(probe)))?,
    };
    let request = ShortenRequest {
        url: &url,
        alias: Some(code.as_str()),
        domain: given.domain.as_deref(),
        key: None,
        properties: given.properties.as_deref().cloned().unwrap_or_default(),
        caller: caller.clone(),
    };
    let mut link = service.new_link(code.clone(), &request).await?;
    link.created_at = given.created_at_ms.map_or(link.created_at, Wall);
    link.visits = match (given.visits, link.settings.max_visits) {
        (Some(_), None) => return Err(invalid("visits", "only a link with max_visits counts them")),
        (visits, max) => visits.min(max).unwrap_or(0),
    };
    if let Some(Review { verdict, reason }) = &given.review {
        let reason = text("review", reason, REASON_LEN_MAX)?.to_owned();
        match verdict {
            Verdict::Approved => return Err(invalid("review", "only held and blocked can be imported")),
            _ if link.stored_state() == LinkState::Blocked => {}
            _ => link.review = Some(Review { verdict: *verdict, reason }),
        }
    }
    Ok(Pending { index, link, probe })
}

/// The first usable code for a URL from probe number `from` on, and its probe number.
fn derive_code(service: &Service, url: &str, from: u8) -> Result<(Name, u8), LinkError> {
    let hasher = SipHasher24::new_with_key(&service.secret);
    let code = |probe| {
        let id = hasher.hash(format!("import {probe} {url}").as_bytes()) % codes::SPACE;
        Some((Codes::new(&service.secret).code(id)?, probe))
    };
    (from..PROBES_MAX).find_map(code).ok_or(LinkError::Exhausted)
}

/// Stores the links; returns for each the row that already had its code.
async fn insert(
    service: &Service,
    shard: u32,
    batch: &[Pending],
    deadline: Deadline,
) -> Result<Vec<Option<StoredLink>>, StorageError> {
    let links: Vec<&StoredLink> = batch.iter().map(|entry| &entry.link).collect();
    let (position, existing) = service.storage.insert_absent(shard, &links, deadline).await?;
    for link in links {
        // The cache may hold "no such link" for it.
        service.cache.invalidate(shard, link.id.code.as_str(), position);
    }
    Ok(existing)
}

/// What [`insert`] would return, without writing.
async fn look_up(service: &Service, batch: &[Pending]) -> Result<Vec<Option<StoredLink>>, StorageError> {
    let mut existing = Vec::new();
    for entries in batch.chunks(LOOKUPS_MAX) {
        existing
            .extend(try_join_all(entries.iter().map(|entry| service.storage.find(&entry.link.id))).await?);
    }

    for (index, row) in existing.iter_mut().enumerate().filter(|(_, row)| row.is_none()) {
        let earlier = batch[..index].iter().find(|earlier| earlier.link.id == batch[index].link.id);
        *row = earlier.map(|earlier| earlier.link.clone());
    }
    Ok(existing)
}
