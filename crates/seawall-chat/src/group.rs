//! Group DMs: channels outside any guild whose recipients change.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::id::Id;
use crate::model::Channel;
use crate::patch::Patch;

/// People in a group, with its owner (Discord's limit).
pub(crate) const RECIPIENTS_MAX: usize = 10;
/// Groups of one user. READY lists them all, at one read each.
pub(crate) const GROUPS_MAX: usize = 500;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct NewGroup {
    /// The requester, unless that is the operator.
    pub owner: Id,
    pub recipients: Vec<Id>,
    pub name: Option<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GroupChange {
    Add(Id),
    Remove(Id),
    Rename(Patch<String>),
}

/// A group as `user` sees it: `recipients` lists the others.
pub(crate) fn view(group: &Channel, user: Id) -> Value {
    json!({
        "id": group.id,
        "type": group.kind,
        "name": group.name,
        "icon": null,
        "owner_id": group.owner_id,
        "last_message_id": group.last_message_id,
        "flags": 0,
        "recipients": Vec::from_iter(group.recipients.iter().filter(|other| other.id != user)),
    })
}
