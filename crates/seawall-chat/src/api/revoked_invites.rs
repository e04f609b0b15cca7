//! Deletes a user's invites once all of its tokens are revoked, because the holder of one could have created them.
//!
//! They are on their guilds' shards, so this follows the revocation's commit. After an error, repeat the revocation.

use crate::command::{Command, CommandRequest};
use crate::error::ApiError;
use crate::id::Id;
use crate::owner::Client;
use crate::storage::Storage;

/// For each invite.
const TIMEOUT_MS: u64 = 5_000;

pub(super) async fn delete(storage: &Storage, owner: &Client, user: Id) -> Result<(), ApiError> {
    for guild in storage.guilds_of(user).await? {
        let mut invites = storage.invites(guild).await?;
        invites.retain(|invite| invite.inviter.id == user);

        for invite in invites {
            let command = Command::DeleteInvite { code: invite.code };
            let key = seawall_net::random::bytes().map_err(|_| ApiError::Internal)?;
            match owner
                .submit(CommandRequest {
                    requester: None,
                    command,
                    key,
                    timeout_ms: TIMEOUT_MS,
                    reason: None,
                })
                .await
            {
                Ok(_) | Err(ApiError::UnknownInvite) => {}
                Err(error) => return Err(error),
            }
        }
    }
    Ok(())
}
