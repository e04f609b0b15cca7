//! Gives messages their users' present profiles. A stored message has those from when it was sent.

use std::collections::BTreeMap;

use super::context::{ChannelAccess, GuildAccess, RequestContext};
use crate::id::Id;
use crate::model::{Message, User};

/// Former members that one request looks up. Each takes a read, unlike a present member.
const LOOKUPS_MAX: usize = 100;

/// The profiles that are still to be replaced, by user.
#[derive(Default)]
pub(super) struct Profiles<'a>(BTreeMap<Id, Vec<&'a mut User>>);

impl<'a> Profiles<'a> {
    pub(super) fn of(messages: impl IntoIterator<Item = &'a mut Message>) -> Profiles<'a> {
        let mut profiles = Profiles::default();
        for profile in messages.into_iter().flat_map(Message::profiles_mut) {
            profiles.0.entry(profile.id).or_default().push(profile);
        }
        profiles
    }

    /// Replaces those of a channel's members.
    pub(super) fn in_channel(self, access: &ChannelAccess) -> Profiles<'a> {
        match access {
            ChannelAccess::Guild { guild, .. } => self.in_guild(guild),
            ChannelAccess::Direct(channel) => self.replace(|id| channel.recipient(id)),
        }
    }

    /// Replaces those of a guild's members.
    pub(super) fn in_guild(self, guild: &GuildAccess) -> Profiles<'a> {
        guild.read(|state| self.replace(|id| state.members.get(&id).map(|member| &member.user)))
    }

    /// Reads the rest from the store. If a user's shard is down, the history is still served, with the stored names.
    pub(super) async fn look_up(self, ctx: &RequestContext) {
        let ids = Vec::from_iter(self.0.keys().copied().take(LOOKUPS_MAX));
        if !ids.is_empty()
            && let Ok(users) = Box::pin(ctx.api.storage.users(&ids)).await
        {
            self.replace(|id| users.iter().find(|user| user.id == id));
        }
    }

    fn replace<'u>(mut self, find: impl Fn(Id) -> Option<&'u User>) -> Profiles<'a> {
        self.0.retain(|id, profiles| {
            let Some(present) = find(*id) else { return true };
            for profile in profiles {
                if **profile != *present {
                    User::clone_from(profile, present);
                }
            }
            false
        });
        self
    }
}
