//! `consul reload` at a server. The process owns the configuration, so the request goes there.

use tokio::sync::{mpsc, oneshot};

use crate::api::error::ApiError;

/// Asks the process to reload as on SIGHUP. The reply says whether all files were valid.
pub type Request = oneshot::Sender<bool>;
pub type Sender = mpsc::Sender<Request>;

pub(crate) async fn request(process: Option<&Sender>) -> Result<(), ApiError> {
    let Some(process) = process else {
        return Err(ApiError::bad_request(
            "Only a process that runs just a Raft server reloads over HTTP, and not with agent.config_dir; \
             send SIGHUP to reload seawall.toml, or run `seawall registry register DIR` for service files",
        ));
    };

    let (reply, is_valid) = oneshot::channel();
    // A failed send drops the reply.
    drop(process.send(reply).await);
    match is_valid.await {
        Ok(true) => Ok(()),
        // The cause can quote a file, so it is only logged.
        Ok(false) => Err(ApiError::internal(
            "A file was rejected and keeps its last valid contents; the server's log has the cause",
        )),
        Err(_) => Err(ApiError::internal("The server is stopping")),
    }
}
