//! Reads of association lists. All ask for times in microseconds, as [`edges`](super::edges) and
//! [`edge_time`](super::edge_time) expect them.

use seawall_net::resp::client::Pipeline;

use crate::id::Id;
use crate::time::Timestamp;

/// At most `limit` associations after the `pos` newest.
pub fn range(ask: &mut Pipeline, from: Id, list: &str, pos: u64, limit: u64) {
    ask.command(6).word("ASSOC.RANGE").number(from.get()).word(list).number(pos).number(limit).word("MICROS");
}

/// The `limit` newest associations with a time from `low` to `high`.
pub fn time_range(ask: &mut Pipeline, from: Id, list: &str, high: Timestamp, low: Timestamp, limit: u64) {
    ask.command(7).word("ASSOC.TIMERANGE").number(from.get()).word(list);
    ask.number(high.as_micros()).number(low.as_micros()).number(limit).word("MICROS");
}

/// One association.
pub fn edge(ask: &mut Pipeline, from: Id, list: &str, to: Id) {
    ask.command(5).word("ASSOC.GET").number(from.get()).word(list).number(to.get()).word("MICROS");
}
