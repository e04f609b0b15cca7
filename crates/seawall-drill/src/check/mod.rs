//! Consistency checkers: [`ledger`] verifies that acknowledged writes are durable, and [`linearizable`]
//! checks a recorded history for linearizability.

pub mod ledger;
pub mod linearizable;
