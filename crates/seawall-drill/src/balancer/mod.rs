//! Both sides of a balancer under test: backends that misbehave on demand, and clients that check every
//! response against the token of its own request.

pub(crate) mod backend;
pub(crate) mod traffic;
pub(crate) mod websockets;
