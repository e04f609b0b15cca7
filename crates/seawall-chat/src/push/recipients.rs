//! Decides which users a message notifies.

use std::collections::BTreeSet;

use crate::id::Id;
use crate::model::Message;
use crate::state::GuildState;

/// A message whose role and `@everyone` mentions reach more users notifies only those that it names. The rows of one
/// message must fit one batch.
pub(super) const RECIPIENTS_MAX: usize = 1000;

/// Whether the message can notify a member of its guild.
pub(super) fn has_mentions(message: &Message) -> bool {
    !message.mentions.is_empty() || !message.mention_roles.is_empty() || mentions_everyone(message)
}

/// `@here` sets the same flag, but addresses only the members that are online.
fn mentions_everyone(message: &Message) -> bool {
    message.mention_everyone && message.content.contains("@everyone")
}

/// The members that a message notifies, and whether its role and `@everyone` mentions were skipped.
pub(super) fn in_guild(guild: &GuildState, message: &Message) -> (BTreeSet<Id>, bool) {
    let may_know = |user: &Id| *user != message.author.id && guild.can_view(*user, message.channel_id);
    let named: BTreeSet<Id> = message.mentions.iter().map(|user| user.id).filter(may_know).collect();
    let is_everyone = mentions_everyone(message);
    if !is_everyone && message.mention_roles.is_empty() {
        return (named, false);
    }
    let mut all = named.clone();
    for (user, member) in &guild.members {
        let is_mentioned =
            is_everyone || member.roles.iter().any(|role| message.mention_roles.contains(role));
        if is_mentioned && may_know(user) && all.insert(*user) && all.len() > RECIPIENTS_MAX {
            return (named, true);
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
        assert_eq!(in_guild(&guild, &message).0.len(), RECIPIENTS_MAX);
        guild.members.extend([member(5000)]);
        assert_eq!(in_guild(&guild, &message), ([Id(7)].into(), true));
    }
}
