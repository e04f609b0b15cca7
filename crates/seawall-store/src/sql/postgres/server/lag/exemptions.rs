//! The regions for which no writes are held, because they have not followed the primary since it changed its region.
//!
//! A failover would otherwise bring no writes back. The list is in the database: a process that starts while a region is
//! silent cannot tell whether that region was lost in the failover, or has returned and stalled since.

use std::convert::Infallible;

use seawall_net::host::chain;
use tokio::time::sleep;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::Type;

use super::{INTERVAL_MAX, Lag};
use crate::sql::postgres::server::ServerError;
use crate::sql::postgres::server::region_tables::RegionTables;

const READ: &str = "SELECT primary_region, regions FROM seawall_regions.exemptions";
/// A late write can bring an exemption back. Its writer ends it again when it sees the region follow.
const WRITE: &str = "INSERT INTO seawall_regions.exemptions VALUES (1, $1, $2)
    ON CONFLICT (id) DO UPDATE SET primary_region = $1, regions = $2";

#[derive(Debug, Clone, PartialEq)]
pub(super) struct Exemptions {
    primary_region: String,
    regions: Vec<String>,
}

impl Exemptions {
    /// Whether `region` is exempt while the primary is in `primary_region`.
    pub(super) fn includes(&self, region: &str, primary_region: &str) -> bool {
        self.primary_region != primary_region || self.regions.iter().any(|exempt| exempt == region)
    }
}

impl Lag {
    /// Keeps the list up to date. It has a connection only from a promotion until no region is exempt.
    pub(super) async fn watch_exemptions(&self) -> Infallible {
        let mut tables = None;
        let mut settled_on = None;
        let mut has_warned = false;
        loop {
            let timeline = self.server.primary.timeline();
            let primary = self.server.primary_region();
            let is_due = self.bound.borrow().holds_writes && settled_on != Some((timeline, primary));
            if let Some(region) = primary.filter(|_| is_due) {
                match self.sync_exemptions(&mut tables, region, timeline).await {
                    Ok(is_settled) => settled_on = is_settled.then_some((timeline, primary)),
                    // A role whose schemas were created for it keeps working, with a list that a restart forgets.
                    Err(error) if is_forbidden(&error) => {
                        let known = self.lock().exemptions.clone();
                        let next = self.next_exemptions(known, region);
                        settled_on = next.regions.is_empty().then_some((timeline, primary));
                        self.lock().exemptions = Some(next);
                        if !std::mem::replace(&mut has_warned, true) {
                            tracing::warn!(error = chain(&error), "cannot use the schema seawall_regions");
                        }
                    }
                    Err(error) => tracing::debug!(error = chain(&error), "cannot read the exempt regions"),
                }
            } else {
                tables = None;
            }
            sleep(INTERVAL_MAX).await;
        }
    }

    /// Returns whether no region is exempt any more. After an error `kept` is empty.
    async fn sync_exemptions<'a>(
        &'a self,
        kept: &mut Option<RegionTables<'a>>,
        primary_region: &str,
        timeline: i64,
    ) -> Result<bool, ServerError> {
        let mut tables = match kept.take() {
            Some(tables) => tables,
            None => RegionTables::open(&self.server, &*self.clock).await?,
        };
        if tables.timeline != timeline {
            return Ok(false);
        }

        let rows = tables.query(READ, &[]).await?;
        let stored = rows.first().and_then(|row| {
            Some(Exemptions { primary_region: row.try_get(0).ok()?, regions: row.try_get(1).ok()? })
        });
        let next = self.next_exemptions(stored.clone(), primary_region);
        if stored.as_ref() != Some(&next) {
            tables
                .query(WRITE, &[(&next.primary_region, Type::TEXT), (&next.regions, Type::TEXT_ARRAY)])
                .await?;
        }

        let is_settled = next.regions.is_empty();
        self.lock().exemptions = Some(next);
        *kept = Some(tables);
        Ok(is_settled)
    }

    fn next_exemptions(&self, last: Option<Exemptions>, primary_region: &str) -> Exemptions {
        let last = last.unwrap_or_else(|| Exemptions {
            primary_region: self.server.home().unwrap_or(primary_region).to_owned(),
            regions: Vec::new(),
        });
        let is_exempt = |region: &&str| {
            *region != primary_region && last.includes(region, primary_region) && !self.is_following(region)
        };
        let regions = self.all_regions().into_iter().filter(is_exempt).map(str::to_owned).collect();
        Exemptions { primary_region: primary_region.to_owned(), regions }
    }
}

fn is_forbidden(error: &ServerError) -> bool {
    let code = error.source.downcast_ref().and_then(tokio_postgres::Error::code);
    code == Some(&SqlState::INSUFFICIENT_PRIVILEGE)
}
