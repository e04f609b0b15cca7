//! Decides which users a message notifies.

use std::collections::BTreeSet;

use seawall_policy::Wall;

use super::settings_cache::GuildSettings;
use crate::id::Id;
use crate::markup::{has_word, without_code};
use crate::model::Message;
use crate::notification_settings::{Level, Settings};
use crate::rich;
use crate::state::GuildState;

/// The users that one message notifies. Their rows must fit one batch.
pub(super) const RECIPIENTS_MAX: usize = 1000;

/// Whether the message mentions a member that may be offline.
pub(super) fn has_mentions(message: &Message) -> bool {
    !message.mentions.is_empty() || !message.mention_roles.is_empty() || mentions_everyone(message)
}

/// `@here` sets the same flag, but addresses only the members that are online.
fn mentions_everyone(message: &Message) -> bool {
    if !message.mention_everyone {
        return false;
    }
    let mut text = message.content.clone();
    rich::collect_text(&message.components, &mut text);
    has_word(&without_code(&text), "@everyone")
}

/// The members that a message notifies, and whether the limit has left some out. Users that it names come first, then
/// those that want every message. Role and `@everyone` mentions count only if all their members fit.
pub(super) fn in_guild(
    guild: &GuildState,
    settings: &GuildSettings,
    message: &Message,
    now: Wall,
) -> (BTreeSet<Id>, bool) {
    let channel = message.channel_id;
    let defaults = Settings::default();
    let level = |user: Id| {
        if user == message.author.id || !guild.can_view(user, channel) {
            return Level::Nothing;
        }
        settings.by_user.get(&user).unwrap_or(&defaults).level_in(guild, channel, user, now)
    };

    let named = message.mentions.iter().map(|user| user.id);
    let mut users: BTreeSet<Id> = named.filter(|user| level(*user) != Level::Nothing).collect();

    let followers = guild.threads.get(&channel).into_iter().flat_map(|thread| thread.members.keys());
    for user in followers.chain(&settings.watchers).filter(|user| level(**user) == Level::All) {
        if users.len() >= RECIPIENTS_MAX && !users.contains(user) {
            return (users, true);
        }
        users.insert(*user);
    }

    let is_everyone = mentions_everyone(message);
    if !is_everyone && message.mention_roles.is_empty() {
        return (users, false);
    }
    let mut all = users.clone();
    for (user, member) in &guild.members {
        let is_mentioned =
            is_everyone || member.roles.iter().any(|role| message.mention_roles.contains(role));
        if is_mentioned && level(*user) != Level::Nothing && all.insert(*user) && all.len() > RECIPIENTS_MAX {
            return (users, true);
        }
    }
    (all, false)
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;
    use crate::model::{Channel, Member, Role};
    use crate::permissions::Permissions;

    #[test]
    fn beyond_the_limit_everyone_notifies_only_named_users() {
        let user = |id: u64| json!({"id": id, "username": "user"});
        let member = |id| (Id(id), from_value::<Member>(json!({"user": user(id), "joined_at": ""})).unwrap());
        let role =
            json!({"id": 1, "name": "@everyone", "position": 0, "permissions": Permissions::VIEW_CHANNEL});
        let mut guild = GuildState {
            threads: Default::default(),
            guild: from_value(json!({"id": 1, "name": "guild", "owner_id": 1})).unwrap(),
            roles: [(Id(1), from_value::<Role>(role).unwrap())].into(),
            channels: [(Id(2), from_value::<Channel>(json!({"id": 2, "type": 0})).unwrap())].into(),
            members: (1..=RECIPIENTS_MAX as u64 + 1).map(member).collect(),
        };
        let message = json!({
            "id": 3, "channel_id": 2, "author": user(1), "content": "@everyone", "timestamp": "",
            "mention_everyone": true, "mentions": [user(7)],
        });
        let message = from_value(message).unwrap();
        assert_eq!(in_guild(&guild, &GuildSettings::default(), &message, Wall(0)).0.len(), RECIPIENTS_MAX);
        guild.members.extend([member(5000)]);
        assert_eq!(in_guild(&guild, &GuildSettings::default(), &message, Wall(0)), ([Id(7)].into(), true));
    }
}
