//! Who may write to whom: both users of a DM must be in one guild, and the recipient's account must be active.
//! In a group DM, that must hold for at least one other recipient, so a ban silences a user there too.
//!
//! The store is asked each time, because a DM's actor learns nothing of guilds. Reading the history and deleting one's own
//! messages need neither.

use seawall_store::Op;

use super::guild_actor::{ActorState, GuildActor};
use crate::bots::BotRequest;
use crate::command::{Command, CommandRequest};
use crate::error::ApiError;
use crate::group::GroupChange;
use crate::id::Id;
use crate::storage::Storage;

pub(super) async fn check_can_reach(storage: &Storage, sender: Id, recipient: Id) -> Result<(), ApiError> {
    guild_that_permits(storage, sender, recipient, None).await.map(drop)
}

/// A guild through which `sender` may write to `recipient`. The `likely` one is checked first.
async fn guild_that_permits(
    storage: &Storage,
    sender: Id,
    recipient: Id,
    likely: Option<Id>,
) -> Result<Id, ApiError> {
    let (guild, active) =
        tokio::try_join!(storage.common_guild(sender, recipient, likely), storage.active_user(recipient))?;
    active.and(guild).ok_or(ApiError::CannotMessageUser)
}

/// Whether a command shows something new to the other users.
fn reaches_recipient(command: &Command, sender: Id) -> bool {
    match command {
        Command::ChangeGroup { change, .. } => {
            !matches!(change, GroupChange::Remove(user) if *user == sender)
        }
        Command::CreateMessage { .. }
        | Command::UpdateMessage { .. }
        | Command::AddReaction { .. }
        | Command::Pin { .. }
        | Command::Typing { .. } => true,
        Command::Bot { request, .. } => matches!(**request, BotRequest::Invoke { .. }),
        _ => false,
    }
}

impl GuildActor {
    /// A statement by which a message's own write makes the check, which saves a round trip. Only for a DM of two that
    /// is open, because a closed one is reopened before the write.
    pub(super) fn direct_access_op(&self, sender: Id) -> Option<Op> {
        let ActorState::Direct(channel) = &self.state else { return None };
        if !self.is_direct_open || channel.is_group() || channel.recipient(sender).is_none() {
            return None;
        }

        let recipient = channel.recipients.iter().find(|user| user.id != sender)?;
        let guild = (*self.common_guild.lock())?;
        self.term.storage.require_reachable(self.shard, guild, sender, recipient.id)
    }

    /// Accepts every request in a guild.
    pub(super) async fn check_direct_access(&self, request: &CommandRequest) -> Result<(), ApiError> {
        let ActorState::Direct(channel) = &self.state else { return Ok(()) };
        let Some(sender) = request.requester.filter(|sender| reaches_recipient(&request.command, *sender))
        else {
            return Ok(());
        };

        channel.recipient(sender).ok_or(ApiError::UnknownChannel)?;

        // The last recipient of a group reaches no one, and may do anything.
        let mut result = Ok(());
        for other in &channel.recipients {
            if other.id == sender {
                continue;
            }
            let likely = *self.common_guild.lock();
            match Box::pin(guild_that_permits(&self.term.storage, sender, other.id, likely)).await {
                Ok(guild) => {
                    *self.common_guild.lock() = Some(guild);
                    return Ok(());
                }
                // An earlier error of the store leaves the question open.
                Err(ApiError::CannotMessageUser) if result.is_err() => {}
                Err(error) => result = Err(error),
            }
        }
        result
    }
}
