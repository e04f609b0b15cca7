//! Tower layers for management APIs. Each layer consults a policy, then passes the request on or rejects it.

pub mod deadline;
pub mod rate;
