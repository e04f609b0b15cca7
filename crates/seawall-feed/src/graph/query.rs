//! Builds commands that read association lists. Except for [`get`], they request times in microseconds, as
//! [`edges`](super::edges) and [`edge_time`](super::edge_time) expect.

use seawall_net::resp::client::Pipeline;

use super::Edge;
use crate::id::Id;
use crate::time::Timestamp;

/// Waits until the follower has applied all earlier writes. A release with a single follower rejects the command with `ERR`,
/// which is as good.
pub(super) fn sync() -> Pipeline {
    let mut pipeline = Pipeline::new();
    pipeline.command(1).arg("GRAPH.SYNC");
    pipeline
}

/// At most `limit` associations after the `pos` newest.
pub fn range(pipeline: &mut Pipeline, from: Id, list: &str, pos: u64, limit: u64) {
    pipeline.command(6).arg("ASSOC.RANGE").number(from.get()).arg(list);
    pipeline.number(pos).number(limit).arg("MICROS");
}

/// The `limit` newest associations with a time from `low` to `high`.
pub fn time_range(
    pipeline: &mut Pipeline,
    from: Id,
    list: &str,
    high: Timestamp,
    low: Timestamp,
    limit: u64,
) {
    pipeline.command(7).arg("ASSOC.TIMERANGE").number(from.get()).arg(list);
    pipeline.number(high.as_micros()).number(low.as_micros()).number(limit).arg("MICROS");
}

/// At most `limit` associations that follow `after`, which need not exist any more. The reply begins with a cursor.
pub(crate) fn scan(pipeline: &mut Pipeline, from: Id, list: &str, after: Edge, limit: u64) {
    pipeline.command(7).arg("ASSOC.SCAN").number(from.get()).arg(list);
    pipeline.arg(format!("{}-{}", after.at.as_micros(), after.to)).arg("COUNT").number(limit).arg("MICROS");
}

/// One association.
pub fn edge(pipeline: &mut Pipeline, from: Id, list: &str, to: Id) {
    pipeline.command(5).arg("ASSOC.GET").number(from.get()).arg(list).number(to.get()).arg("MICROS");
}

/// The associations to any of `to`, with their fields and with times in seconds.
pub fn get(pipeline: &mut Pipeline, from: Id, list: &str, to: &[Id]) {
    pipeline.command(3 + to.len()).arg("ASSOC.GET").number(from.get()).arg(list);
    pipeline.numbers(to.iter().map(|id| id.get()));
}
