//! The fields that the audit log records of each kind of object, and how two versions differ.

use serde_json::{Value, json};

use crate::audit::AuditEntry;
use crate::bots::Webhook;
use crate::id::Id;
use crate::model::{Channel, Guild, Invite, Member, Overwrite, Role};
use crate::thread::Thread;

pub(super) trait Audited {
    /// A JSON object, with the same keys for every value of the type.
    fn fields(&self) -> Value;
}

/// The entry for an object's creation, update or deletion. `create` is the action type of the first.
pub(super) fn entry<T: Audited>(
    create: u8,
    target_id: Option<Id>,
    old: Option<&T>,
    new: Option<&T>,
) -> AuditEntry {
    let action_type = match (old, new) {
        (None, _) => create,
        (Some(_), Some(_)) => create + 1,
        (Some(_), None) => create + 2,
    };
    let changes = between(&old.map(T::fields).unwrap_or_default(), &new.map(T::fields).unwrap_or_default());
    AuditEntry { action_type, target_id, changes, ..AuditEntry::default() }
}

/// Discord's change objects, which leave a null value out.
pub(super) fn between(old: &Value, new: &Value) -> Vec<Value> {
    let keys = old.as_object().or(new.as_object()).into_iter().flatten().map(|(key, _)| key.as_str());

    let mut changes = Vec::new();
    for key in keys.filter(|key| old[*key] != new[*key]) {
        let mut change = json!({ "key": key });
        for (name, value) in [("old_value", &old[key]), ("new_value", &new[key])] {
            if !value.is_null() {
                change[name] = value.clone();
            }
        }
        changes.push(change);
    }
    changes
}

impl Audited for Guild {
    fn fields(&self) -> Value {
        json!({
            "name": self.name,
            "description": self.description,
            "owner_id": self.owner_id,
            "system_channel_id": self.system_channel_id,
        })
    }
}

/// Without the position, because moving one channel changes that of many.
impl Audited for Channel {
    fn fields(&self) -> Value {
        json!({
            "name": self.name,
            "type": self.kind,
            "topic": self.topic,
            "nsfw": self.nsfw,
            "rate_limit_per_user": self.rate_limit_per_user,
            "parent_id": self.parent_id,
            "permission_overwrites": self.permission_overwrites,
        })
    }
}

impl Audited for Overwrite {
    fn fields(&self) -> Value {
        json!(self)
    }
}

impl Audited for Role {
    fn fields(&self) -> Value {
        json!({
            "name": self.name,
            "permissions": self.permissions,
            "color": self.color,
            "hoist": self.hoist,
            "mentionable": self.mentionable,
            "position": self.position,
        })
    }
}

impl Audited for Member {
    fn fields(&self) -> Value {
        json!({ "nick": self.nick, "communication_disabled_until": self.communication_disabled_until })
    }
}

impl Audited for Invite {
    fn fields(&self) -> Value {
        json!({
            "code": self.code,
            "channel_id": self.channel_id,
            "inviter_id": self.inviter.id,
            "max_age": self.max_age,
            "max_uses": self.max_uses,
            "uses": self.uses,
            "temporary": self.temporary,
        })
    }
}

/// Without the token.
impl Audited for Webhook {
    fn fields(&self) -> Value {
        json!({ "name": self.name, "type": 1, "channel_id": self.channel_id })
    }
}

impl Audited for Thread {
    fn fields(&self) -> Value {
        json!({
            "name": self.channel.name,
            "type": self.channel.kind,
            "rate_limit_per_user": self.channel.rate_limit_per_user,
            "archived": self.metadata.archived,
            "locked": self.metadata.locked,
            "auto_archive_duration": self.metadata.auto_archive_duration,
        })
    }
}
