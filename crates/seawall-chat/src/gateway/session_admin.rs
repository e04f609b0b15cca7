//! The operator's requests to the gateway: list its sessions, or end one.

use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};

use crate::error::ApiError;
use crate::id::Id;

/// Capacity of the request channel to the gateway.
const SESSION_REQUESTS_MAX: usize = 16;

/// A gateway session, as listed by the admin API.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionInfo {
    pub id: String,
    pub user: Id,
    /// Whether a client is currently connected.
    pub connected: bool,
    pub seq: u64,
    /// Number of guilds it receives events from.
    pub guilds: usize,
    pub intents: u64,
    /// The gateway process that holds the session.
    pub gateway: String,
}

/// How to end a session or its connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KickMode {
    /// Abort the connection without a close frame, like a network failure. The session survives.
    Tcp,
    /// Send Reconnect (op 7, close 4000). The session survives.
    Reconnect,
    /// Send Invalid Session (op 9, not resumable). The session ends.
    Invalid,
}

#[derive(Debug)]
pub enum SessionRequest {
    List(oneshot::Sender<Vec<SessionInfo>>),
    Kick {
        session: String,
        /// How to end it.
        mode: KickMode,
        /// Receives whether the session existed.
        reply: oneshot::Sender<bool>,
    },
}

/// Sends [`SessionRequest`]s to the gateway. A channel lets the API and the gateway be constructed
/// independently.
#[derive(Debug, Clone)]
pub struct SessionsHandle(mpsc::Sender<SessionRequest>);

impl SessionsHandle {
    #[must_use]
    pub fn new() -> (SessionsHandle, mpsc::Receiver<SessionRequest>) {
        let (sender, receiver) = mpsc::channel(SESSION_REQUESTS_MAX);
        (SessionsHandle(sender), receiver)
    }

    pub(crate) async fn request<T>(
        &self,
        build_request: impl FnOnce(oneshot::Sender<T>) -> SessionRequest,
    ) -> Result<T, ApiError> {
        let (reply, receiver) = oneshot::channel();
        // The channel closes when the gateway shuts down.
        self.0.send(build_request(reply)).await.map_err(|_| ApiError::Overloaded)?;
        receiver.await.map_err(|_| ApiError::Overloaded)
    }
}
