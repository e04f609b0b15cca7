//! What to do about the regions, as pure functions of an [`Observation`] and the [`Record`].
//!
//! The caller stores the changed record before it makes any of the returned writes, and all of them follow from that
//! record. So any operator can continue at any point.
//!
//! One rule keeps a database from having two writable homes, and only [`fence::open`] applies it: a cluster loses
//! its `standby_cluster` setting only when every other cluster has that setting and no primary holds its leader key.
//! Where a cluster's registry cannot be read, a person's approval stands in for that.

mod assess;
mod copies;
mod drains;
mod fence;
mod maintain;
mod plan;
mod request;
mod steps;
#[cfg(test)]
mod tests;

pub(super) use self::assess::{Verdict, assess};
pub(super) use self::copies::adopts;
pub(super) use self::request::{Request, accept};
use super::observation::Observation;
use super::patroni::Write;
use super::record::{Record, StepName};

/// One round of the lease holder.
pub(super) fn round(seen: &Observation, record: &mut Record) -> Vec<Write> {
    let mut writes = Vec::new();
    if leads(seen, record) {
        if record.running().is_none_or(|running| running.next_step() >= Some(StepName::Verify)) {
            let verdicts = seen.topology.regions.iter().map(|region| assess(seen, record, &region.name));
            let failovers = verdicts.filter_map(|verdict| match verdict {
                Verdict::FailOver(operation) => Some(operation),
                _ => None,
            });
            // Databases without a primary come first, and only they interrupt another operation's last checks.
            let next = failovers.min_by_key(|operation| operation.moves.is_empty());
            if let Some(operation) = next.filter(|next| record.running().is_none() || !next.moves.is_empty())
            {
                record.begin(operation);
            }
        }
        drains::note_applied(seen, record);
        steps::advance(seen, record, &mut writes);
        drains::follow_losses(seen, record);
    }
    maintain::clusters(seen, record, &mut writes);
    writes
}

/// Whether this operator's region may change the record. Without a global registry each region has a lease holder,
/// and the record belongs to the region that started the newest operation.
pub(super) fn leads(seen: &Observation, record: &Record) -> bool {
    seen.topology.has_global_registry()
        || record.operations.first().is_none_or(|newest| newest.site == seen.site)
}
