//! Creates the guild with its roles, members and channels, and the DMs. What an earlier run has created is left as it is.

use std::collections::{HashMap, HashSet};

use seawall_chat::id::Id;
use seawall_chat::import::{Found, GLOBAL, Request};
use seawall_chat::model::{self, Overwrite};
use seawall_chat::owner::limits::Limits;
use seawall_chat::permissions::Permissions;

use super::accounts::user_named;
use super::api::CallError;
use super::import::{Import, PLANNED};
use super::messages::translate_mentions;
use super::outline::{Channel, Kind, Subject};
use crate::exit::Failure;

const DELETED: &str = "channel that was deleted after an earlier import";
const OWN_DIRECT: &str = "DM that was exported from this server";

/// The ids that the source's keys have here.
#[derive(Default)]
pub(super) struct Ids {
    pub(super) people: HashMap<String, Id>,
    pub(super) roles: HashMap<String, Id>,
    pub(super) channels: HashMap<String, Id>,
}

/// The guild of an earlier run, unless it was deleted.
pub(super) fn find_guild(import: &Import<'_>) -> Result<Option<Id>, Failure> {
    let Some(guild) = &import.outline.guild else { return Ok(None) };
    let found = import.api.find(GLOBAL, &import.source.key("guild", &guild.key))?;
    Ok(found.filter(|found| !found.is_deleted).map(|found| found.id))
}

pub(super) fn create(
    import: &Import<'_>,
    people: HashMap<String, Id>,
    earlier: Option<Id>,
) -> Result<Ids, Failure> {
    let guild = earlier.map_or_else(|| create_guild(import), Ok)?;
    import.report.totals().guild_id = Some(guild).filter(|id| *id != PLANNED);

    let mut builder = Builder { import, guild, ids: Ids { people, ..Ids::default() }, guild_channels: 0 };
    for role in &import.outline.roles {
        let key = import.source.key("role", &role.id.to_string());
        let id = import.create(&Request::Role { guild, key, role: role.clone() })?;
        builder.ids.roles.insert(role.id.to_string(), id);
    }
    builder.add_members()?;
    import.outline.channels.iter().try_for_each(|channel| builder.add(channel))?;
    Ok(builder.ids)
}

fn create_guild(import: &Import<'_>) -> Result<Id, Failure> {
    let (Some(guild), Some(owner)) = (&import.outline.guild, &import.args.owner) else { return Ok(PLANNED) };
    Ok(import.create(&Request::Guild {
        key: import.source.key("guild", &guild.key),
        name: import.args.name.as_ref().unwrap_or(&guild.name).clone(),
        owner: user_named(import.api, owner)?.map_or(PLANNED, |user| user.id),
        everyone: guild.everyone,
    })?)
}

fn rejected(reason: &str) -> Result<Id, CallError> {
    Err(CallError::Rejected(reason.to_owned()))
}

struct Builder<'a> {
    import: &'a Import<'a>,
    guild: Id,
    ids: Ids,
    /// So that a dry run reports those beyond the limit too.
    guild_channels: usize,
}

impl Builder<'_> {
    fn add_members(&self) -> Result<(), Failure> {
        for (key, person) in self.import.outline.people.iter().filter(|(_, person)| person.is_member) {
            let Some(&user) = self.ids.people.get(key) else { continue };
            let roles = person
                .roles
                .iter()
                .filter_map(|role| self.ids.roles.get(&role.to_string()))
                .copied()
                .collect();
            let added = self.import.create(&Request::Member {
                guild: self.guild,
                user,
                nick: person.nick.clone(),
                roles,
            });
            self.or_skip(&format!("membership of {}", person.name), added)?;
        }
        Ok(())
    }

    fn or_skip(&self, item: &str, result: Result<Id, CallError>) -> Result<Option<Id>, Failure> {
        if let Err(CallError::Rejected(reason)) = &result {
            self.import.report.skip(item, reason);
            return Ok(None);
        }
        Ok(Some(result?))
    }

    fn add(&mut self, channel: &Channel) -> Result<(), Failure> {
        let result = match channel.kind {
            Kind::Direct | Kind::Group if channel.messages == 0 => return Ok(()),
            Kind::Direct => self.direct(channel),
            Kind::Group => self.group(channel),
            Kind::Text => self.guild_channel(channel, model::Channel::TEXT),
            Kind::Voice => self.guild_channel(channel, model::Channel::VOICE),
            Kind::Category => self.guild_channel(channel, model::Channel::CATEGORY),
        };

        let item = format!("{} {}, {} messages", channel.name, channel.key, channel.messages);
        if let Some(id) = self.or_skip(item.trim_start(), result)? {
            self.ids.channels.insert(channel.key.clone(), id);
        }
        Ok(())
    }

    fn create(&self, request: &Request) -> Result<Id, CallError> {
        self.import.create(request).inspect(|_| self.import.report.totals().channels += 1)
    }

    fn users(&self, channel: &Channel) -> Vec<Id> {
        channel.people.iter().filter_map(|key| self.ids.people.get(key)).copied().collect()
    }

    fn direct(&self, channel: &Channel) -> Result<Id, CallError> {
        let [one, other] = self.users(channel)[..] else { return rejected("DM without two known people") };
        match self.import.api.call::<Option<Id>>(&Request::FindDirect(one, other))? {
            Some(id) if id.to_string() == channel.key => rejected(OWN_DIRECT),
            Some(id) => Ok(id),
            None => self.create(&Request::Direct(one, other)),
        }
    }

    fn group(&self, channel: &Channel) -> Result<Id, CallError> {
        let key = self.import.source.key("group", &channel.key);
        match self.import.api.find(GLOBAL, &key)? {
            Some(Found { is_deleted: true, .. }) => rejected(DELETED),
            Some(found) => Ok(found.id),
            None if self.is_own_group(channel)? => rejected(OWN_DIRECT),
            None => {
                self.create(&Request::Group { key, name: channel.name.clone(), users: self.users(channel) })
            }
        }
    }

    /// Whether one of its people is in the original.
    fn is_own_group(&self, channel: &Channel) -> Result<bool, CallError> {
        let Ok(id) = channel.key.parse::<Id>() else { return Ok(false) };
        let is_same_account = |user: &Id| channel.people.contains(&user.to_string());
        for user in self.users(channel).into_iter().filter(is_same_account) {
            let path = format!("/export/users/{user}/directs?after={}", id.0.saturating_sub(1));
            let page: Vec<model::Channel> = self.import.api.get(&path)?;
            if page.first().is_some_and(|group| group.id == id) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn guild_channel(&mut self, channel: &Channel, kind: u8) -> Result<Id, CallError> {
        let key = self.import.source.key("channel", &channel.key);
        let result = match self.import.api.find(self.guild, &key)? {
            Some(Found { is_deleted: true, .. }) => rejected(DELETED),
            Some(Found { is_public: true, .. }) if channel.is_private => {
                rejected("channel that is private in the export and public here; make it private first")
            }
            Some(found) => Ok(found.id),
            None if self.guild_channels == Limits::default().channels_max => {
                rejected("channel beyond the guild's limit")
            }
            None => self.create(&Request::Channel {
                guild: self.guild,
                key,
                channel: self.settings(channel, kind),
            }),
        };
        result.inspect(|_| self.guild_channels += 1)
    }

    fn settings(&self, channel: &Channel, kind: u8) -> Box<model::Channel> {
        Box::new(model::Channel {
            name: Some(channel.name.clone()),
            topic: channel.topic.as_deref().map(|topic| translate_mentions(topic, &self.ids)),
            parent_id: channel.category.as_ref().and_then(|key| self.ids.channels.get(key)).copied(),
            nsfw: channel.nsfw,
            rate_limit_per_user: channel.slow_seconds,
            permission_overwrites: self.overwrites(channel),
            ..model::Channel::new(PLANNED, kind, None)
        })
    }

    fn overwrites(&self, channel: &Channel) -> Vec<Overwrite> {
        let mut list = Vec::new();
        // Two authors may share an account.
        let mut seen = HashSet::new();
        for overwrite in &channel.overwrites {
            let (kind, id) = match &overwrite.subject {
                Subject::Everyone => (Overwrite::ROLE, Some(&self.guild)),
                Subject::Role(role) => (Overwrite::ROLE, self.ids.roles.get(&role.to_string())),
                Subject::Person(key) => (Overwrite::MEMBER, self.ids.people.get(key)),
            };
            let Some(&id) = id.filter(|id| **id == PLANNED || seen.insert(**id)) else { continue };

            if list.len() >= Limits::default().overwrites_max && overwrite.deny == Permissions::NONE {
                let reason = "access beyond the channel's limit of overwrites; give it through a role";
                self.import.report.skip(&format!("{}, user {id}", channel.name), reason);
            } else {
                list.push(Overwrite { id, kind, allow: overwrite.allow, deny: overwrite.deny });
            }
        }
        list
    }
}
