//! A user's own data as a ZIP file.
//!
//! The file is written while it is downloaded. No copy is stored, so none has to be protected, backed up or erased. After
//! an error the response is aborted and the file lacks its directory, so that a part cannot pass for the whole.

mod archive;
mod contents;
mod slots;

use std::io;
use std::time::Duration;

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use futures_util::stream::try_unfold;
use http::header::{CACHE_CONTROL, CONTENT_DISPOSITION, CONTENT_TYPE};
use seawall_net::problem::Problem;
use tokio::sync::mpsc;
use tokio::time::error::Elapsed;
use tokio::time::timeout;

use self::archive::{Archive, Part};
use self::contents::Contents;
use self::slots::Slot;
pub(crate) use self::slots::Slots;
use crate::api::ApiCall;
use crate::error::FeedError;
use crate::id::Id;
use crate::model::User;

pub(crate) const MEDIA_TYPE: &str = "application/zip";
/// 9 GB at 10 Mbit/s.
const TIMEOUT: Duration = Duration::from_secs(2 * 3600);
/// The longest wait for the client, or for the storage of files.
const SILENCE_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, thiserror::Error)]
enum ExportError {
    #[error("the client has disconnected or stopped reading")]
    ClientGone,
    #[error("a time limit has passed")]
    TimedOut(#[from] Elapsed),
    #[error(transparent)]
    Feed(#[from] FeedError),
    #[error(transparent)]
    Media(#[from] seawall_media::Error),
    #[error(transparent)]
    Zip(#[from] zip::result::ZipError),
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Starts the download. It ends early if `token` is revoked.
pub(crate) async fn respond(call: &ApiCall, user: Id, token: &str) -> Result<Response, Problem> {
    let slot = call.api.exports.acquire(user)?;
    let service = call.api.service.clone();
    service.deps().graph.sync(call.deadline).await?;
    let profile = service.profile(user, Some(user), call.deadline).await?;

    let (sender, receiver) = mpsc::channel(1);
    let archive = Archive::new(sender, service.deps().clock.wall());
    let contents = Contents { service, user, token: token.to_owned() };
    let disposition = format!("attachment; filename=\"feed-{}.zip\"", profile.author.handle);
    call.api.tasks.connection("feed-export", async move {
        match write(contents, profile, archive, slot).await {
            Ok(()) => tracing::info!(%user, "account exported"),
            Err(ExportError::ClientGone) => tracing::debug!(%user, "export abandoned"),
            Err(error) => tracing::warn!(%user, ?error, "export failed"),
        }
    });

    let headers = [
        (CONTENT_TYPE, MEDIA_TYPE),
        (CONTENT_DISPOSITION, disposition.as_str()),
        (CACHE_CONTROL, "no-store"),
    ];
    Ok((headers, body(receiver)).into_response())
}

async fn write(
    contents: Contents,
    profile: User,
    mut archive: Archive,
    slot: Slot,
) -> Result<(), ExportError> {
    timeout(TIMEOUT, contents.write(&profile, &mut archive)).await??;
    // Before the last bytes, so that a client that has them can ask again.
    drop(slot);
    archive.finish().await
}

fn body(receiver: mpsc::Receiver<Part>) -> Body {
    Body::from_stream(try_unfold(receiver, |mut receiver| async move {
        match receiver.recv().await {
            Some(Part::Data(bytes)) => Ok(Some((bytes, receiver))),
            Some(Part::End) => Ok(None),
            None => Err(io::Error::other("the export failed")),
        }
    }))
}

#[cfg(test)]
mod tests {
    use seawall_policy::Wall;

    use super::*;

    #[tokio::test]
    async fn only_a_finished_archive_is_a_complete_response() {
        for is_finished in [false, true] {
            let (sender, receiver) = mpsc::channel(8);
            let mut archive = Archive::new(sender, Wall(0));
            archive.begin_list("posts.json").unwrap();
            archive.flush_list().await.unwrap();
            if is_finished {
                archive.finish().await.unwrap();
            } else {
                drop(archive);
            }

            assert_eq!(axum::body::to_bytes(body(receiver), usize::MAX).await.is_ok(), is_finished);
        }
    }
}
