//! The actor's side of clean-up: reads what a decision needs, and plans it.

use serde_json::json;

use crate::command::Purge;
use crate::error::ApiError;
use crate::id::Id;
use crate::owner::decide::purge::{self, UserRows};
use crate::owner::decide::{Caller, Plan, PlanResult, RowChange, groups, require_in_guild, threads};
use crate::owner::guild_actor::{ActorState, GuildActor};
use crate::owner::limits::INVITES_PER_STEP_MAX;
use crate::permissions::Permissions;

impl GuildActor {
    /// Needs ADMINISTRATOR, because a policy also deletes messages in channels that the caller cannot see.
    pub(in crate::owner) fn plan_retention(&self, user: Option<Id>, days: Option<u32>) -> PlanResult {
        let ActorState::Guild(state) = &self.state else { return Err(ApiError::UnknownGuild) };
        require_in_guild(state, Caller { user, now: self.term.clock.wall() }, Permissions::ADMINISTRATOR)?;
        let row = RowChange::Retention(state.guild.id, days, self.term.next_id());
        Ok(Plan::new(vec![row], Vec::new(), &json!({ "days": days })))
    }

    pub(in crate::owner) async fn plan_purge(&self, request: &Purge) -> PlanResult {
        let (storage, location) = (&self.term.storage, self.target.location);
        let existing = |channel| {
            let channel_ref = self.channel_ref(channel)?;
            channel_ref.permissions(Caller { user: None, now: self.term.clock.wall() }).map(|_| channel_ref)
        };
        match (request, &self.state) {
            (Purge::Messages { channel, ids }, _) => {
                let pins = storage.pin_times(location, *channel).await?;
                Ok(purge::messages(existing(*channel)?, ids, &pins))
            }
            (Purge::Reactions { channel, keys }, _) => Ok(purge::reactions(existing(*channel)?, keys)),
            (Purge::Mentions { channel, message, users }, _) => {
                let found = storage.message(location, *channel, *message, Id(0)).await?;
                Ok(purge::mentions(existing(*channel)?, found, users))
            }
            (Purge::IdleThread(id), _) => {
                let thread = existing(*id)?.thread().ok_or(ApiError::UnknownChannel)?;
                Ok(self.decide(None, |cx| threads::archive_if_idle(cx, thread)))
            }
            (Purge::Recipient(user), ActorState::Direct(group)) => Ok(groups::erase(group, *user)),
            (Purge::Recipient(_), ActorState::Guild(_)) => Err(ApiError::WrongChannelType),
            (Purge::User(user), ActorState::Direct(channel)) => {
                let remaining = match channel.recipients.iter().find(|other| other.id != *user) {
                    Some(other) if storage.deletion(other.id).await?.is_none() => Some(other),
                    _ => None,
                };
                Ok(purge::direct(channel, *user, remaining))
            }
            (Purge::User(user), ActorState::Guild(state)) => {
                let guild = state.guild.id;
                let rows = UserRows {
                    is_banned: storage.is_banned(guild, *user).await?,
                    has_timeout: storage.timeout(guild, *user).await?.is_some(),
                    invites: storage.invites_by(guild, *user, INVITES_PER_STEP_MAX).await?,
                };
                self.decide(None, |cx| purge::member(state, cx, *user, rows))
            }
        }
    }
}
