//! Per-connection state.

use std::sync::Arc;

use seawall_policy::Mono;
use seawall_resp::clients::ClientInfo;
use seawall_resp::context::BuiltinContext;
use seawall_resp::encoder::Protocol;
use seawall_resp::port::Port;
use seawall_resp::service::Commands;
use seawall_resp::transaction::Block;

use super::access::{Identity, PortAccess};
use super::trace::Announced;

/// The state of one connection.
#[derive(Debug)]
pub struct Session {
    /// Its entry in the client list, which other connections can read.
    pub(super) client: Arc<ClientInfo>,
    /// The protocol version in use.
    pub protocol: Protocol,
    pub(super) identity: Identity,
    /// Set between `MULTI` and `EXEC` or `DISCARD`.
    pub(super) block: Option<Box<Block>>,
    pub(super) announced: Option<Box<Announced>>,
}

impl Session {
    /// Lends the state to a built-in command.
    pub(super) fn context<'h, P: Port<Access = PortAccess>>(
        &'h mut self,
        port: &'h P,
        state: &'h mut <P::Commands as Commands>::Memory,
        now: Mono,
    ) -> BuiltinContext<'h, P> {
        let Session { client, protocol, identity, block, .. } = self;
        BuiltinContext { port, client, protocol, identity, block, state, now }
    }
}
