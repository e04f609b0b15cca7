//! Graph clients for drills, over RESP: [`client`] sends commands, [`ledger`] models the expected state,
//! [`worker`]s write and read, and [`audit`] compares the final state with the ledger.

pub mod audit;
pub mod client;
pub mod ledger;
pub mod resp;
pub mod worker;
