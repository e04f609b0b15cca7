//! Finds the actor that executes a command.

use super::actors::ActorKey;
use crate::command::{Command, CommandRequest};
use crate::error::ApiError;
use crate::id::Id;
use crate::import::Step;
use crate::storage::{ChannelLocation, Storage, Subject, hk_name};

pub(super) async fn actor_of(storage: &Storage, request: &CommandRequest) -> Result<ActorKey, ApiError> {
    Ok(match &request.command {
        Command::CreateUser { username, .. } | Command::ClaimName { username } => {
            ActorKey::Name(hk_name(username))
        }
        Command::WakeCleanup => ActorKey::Cleanup,
        Command::ResetToken { user }
        | Command::DeleteUser { user, .. }
        | Command::SetRetention { subject: Subject::User(user), .. } => ActorKey::User(*user),
        Command::UpdateUser { .. } | Command::Presence { .. } | Command::EditCommands { .. } => {
            ActorKey::User(request.requester.ok_or(ApiError::Unauthorized)?)
        }
        Command::OpenDirect { recipient } => {
            ActorKey::User(request.requester.ok_or(ApiError::Unauthorized)?.min(*recipient))
        }
        Command::CreateGroup(new) => ActorKey::User(request.requester.unwrap_or(new.owner)),
        Command::CreateGuild { owner, .. } => {
            ActorKey::User(request.requester.or(*owner).ok_or(ApiError::UnknownUser)?)
        }
        Command::UpdateGuild { guild, .. }
        | Command::DeleteGuild { guild }
        | Command::SetRetention { subject: Subject::Guild(guild), .. }
        | Command::CreateChannel { guild, .. }
        | Command::ArrangeChannels { guild, .. }
        | Command::ArrangeRoles { guild, .. }
        | Command::CreateRole { guild, .. }
        | Command::UpdateRole { guild, .. }
        | Command::DeleteRole { guild, .. }
        | Command::AddMember { guild, .. }
        | Command::UpdateMember { guild, .. }
        | Command::SetMemberRole { guild, .. }
        | Command::RemoveMember { guild, .. }
        | Command::Ban { guild, .. }
        | Command::Unban { guild, .. } => ActorKey::Guild(*guild),
        Command::UpdateChannel { channel, .. }
        | Command::DeleteChannel { channel }
        | Command::SetOverwrite { channel, .. }
        | Command::DeleteOverwrite { channel, .. }
        | Command::CreateInvite { channel, .. }
        | Command::CreateMessage { channel, .. }
        | Command::UpdateMessage { channel, .. }
        | Command::DeleteMessage { channel, .. }
        | Command::DeleteMessages { channel, .. }
        | Command::Pin { channel, .. }
        | Command::AddReaction { channel, .. }
        | Command::RemoveReactions { channel, .. }
        | Command::Bot { channel, .. }
        | Command::ChangeGroup { channel, .. }
        | Command::Thread { channel, .. }
        | Command::Typing { channel } => of_channel(storage, *channel).await?,
        Command::DeleteInvite { code } | Command::UseInvite { code } => {
            let invite = storage.invite(code).await?.ok_or(ApiError::UnknownInvite)?;
            ActorKey::Guild(invite.guild_id)
        }
        Command::Import(step) => match **step {
            Step::Role { guild, .. } | Step::Member { guild, .. } | Step::Channel { guild, .. } => {
                ActorKey::Guild(guild)
            }
            Step::Direct(one, other) => ActorKey::User(one.min(other)),
            Step::Messages { channel, .. } | Step::Finish { channel } => of_channel(storage, channel).await?,
        },
        // Sent straight to their actors, never routed.
        Command::SyncProfile | Command::Purge(_) => return Err(ApiError::Internal),
    })
}

pub(super) async fn of_channel(storage: &Storage, channel: Id) -> Result<ActorKey, ApiError> {
    Ok(match storage.channel_location(channel).await? {
        Some(ChannelLocation::Guild(guild)) => ActorKey::Guild(guild),
        Some(ChannelLocation::Direct) => ActorKey::Direct(channel),
        None => return Err(ApiError::UnknownChannel),
    })
}
