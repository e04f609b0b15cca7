//! What the built-in commands need from the server.

use seawall_policy::{Mono, Wall};

use crate::clients::ClientList;
use crate::encoder::Reply;
use crate::service::Commands;

/// The state that the connections of a port share.
pub trait Port {
    type Commands: Commands;
    type Access: Access;

    fn commands(&self) -> &Self::Commands;
    fn access(&self) -> &Self::Access;
    fn clients(&self) -> &ClientList;
    /// The size limit of a command or a transaction, in bytes.
    fn request_max(&self) -> usize;
    /// The value of `TIME`.
    fn wall(&self) -> Wall;
    /// The `INFO` sections, built-in ones first.
    fn sections(&self, now: Mono) -> Vec<(&'static str, String)>;
}

/// Who may do what on a port.
pub trait Access {
    /// Who a connection is.
    type Identity;

    /// Whether every client may do everything.
    fn is_open(&self) -> bool;
    /// A connection before `AUTH`.
    fn anonymous(&self) -> Self::Identity;
    /// Checks the arguments of `AUTH`. The error is the reply.
    fn authenticate(&self, user: Option<&[u8]>, password: &[u8]) -> Result<Self::Identity, String>;
    /// Whether `HELLO` is refused until the connection authenticates.
    fn must_authenticate(&self, identity: &Self::Identity) -> bool;
    /// Whether it may list other clients. Returns false after writing an error reply.
    fn authorize_client_list(&self, identity: &Self::Identity, reply: &mut Reply<'_>) -> bool;
}
