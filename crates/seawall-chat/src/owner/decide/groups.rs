//! Group DMs. The caller has checked that the requester is a recipient, and may reach those that it adds.

use serde_json::json;

use super::{LookupRow, Plan, PlanResult, RowChange, event, purge, too_many};
use crate::error::ApiError;
use crate::event::{Audience, Event, EventKind};
use crate::group::{RECIPIENTS_MAX, view};
use crate::id::Id;
use crate::model::{Channel, User};
use crate::patch::{Patch, patch};

pub(crate) fn check_size(recipients: usize) -> Result<(), ApiError> {
    if recipients > RECIPIENTS_MAX { Err(too_many("recipients", RECIPIENTS_MAX)) } else { Ok(()) }
}

pub(crate) fn create(id: Id, owner: Id, name: Option<String>, recipients: Vec<User>) -> Plan {
    let group =
        Channel { name, owner_id: Some(owner), recipients, ..Channel::new(id, Channel::GROUP_DM, None) };
    let mut plan = save(&group, to_each(EventKind::ChannelCreate, &group), owner);
    plan.lookups.extend(group.recipients.iter().map(|user| LookupRow::Group(user.id, id)));
    plan
}

pub(crate) fn add(before: &Channel, requester: Id, user: &User) -> PlanResult {
    let mut group = before.clone();
    group.recipients.push(user.clone());
    check_size(group.recipients.len())?;

    let events =
        vec![about(EventKind::RecipientAdd, before, user), to_one(EventKind::ChannelCreate, &group, user.id)];
    let mut plan = save(&group, events, requester);
    plan.lookups.push(LookupRow::Group(user.id, group.id));
    Ok(plan)
}

/// Anyone may leave. Only the owner removes others.
pub(crate) fn remove(group: &Channel, requester: Id, user: Id) -> PlanResult {
    if user != requester && group.owner_id != Some(requester) {
        return Err(ApiError::MissingPermissions);
    }
    let user = group.recipient(user).ok_or(ApiError::UnknownUser)?;
    Ok(without(group, requester, user))
}

/// Removes a deleted user.
pub(crate) fn erase(group: &Channel, user: Id) -> Plan {
    if !group.is_group() || group.recipient(user).is_none() {
        return Plan::no_op(&());
    }
    without(group, user, &purge::placeholder(user))
}

pub(crate) fn rename(before: &Channel, requester: Id, name: Patch<String>) -> Plan {
    let mut group = before.clone();
    patch(&mut group.name, name);
    update(before, &group, requester)
}

pub(crate) fn update_profile(before: &Channel, user: &User) -> Plan {
    let mut group = before.clone();
    for recipient in group.recipients.iter_mut().filter(|recipient| recipient.id == user.id) {
        recipient.clone_from(user);
    }
    update(before, &group, user.id)
}

fn update(before: &Channel, group: &Channel, requester: Id) -> Plan {
    if group == before {
        return Plan::no_op(&view(group, requester));
    }
    save(group, to_each(EventKind::ChannelUpdate, group), requester)
}

/// The recipient who joined first succeeds an owner. The group ends with its last recipient.
fn without(before: &Channel, requester: Id, user: &User) -> Plan {
    let mut group = before.clone();
    group.recipients.retain(|other| other.id != user.id);

    let mut events = vec![to_one(EventKind::ChannelDelete, &group, user.id)];
    if let Some(first) = group.recipients.first() {
        events.push(about(EventKind::RecipientRemove, &group, user));
        if group.owner_id == Some(user.id) {
            group.owner_id = Some(first.id);
            events.extend(to_each(EventKind::ChannelUpdate, &group));
        }
    }

    let mut plan = save(&group, events, requester);
    plan.stale_lookups.push(LookupRow::Group(user.id, group.id));
    plan
}

fn save(group: &Channel, events: Vec<Event>, requester: Id) -> Plan {
    let row = if group.recipients.is_empty() {
        RowChange::DirectDeleted(group.id)
    } else {
        RowChange::Group(Box::new(group.clone()))
    };
    Plan::new(vec![row], events, &view(group, requester))
}

fn to_one(kind: EventKind, group: &Channel, user: Id) -> Event {
    event(kind, Audience::Users(vec![user]), None, &view(group, user))
}

fn to_each(kind: EventKind, group: &Channel) -> Vec<Event> {
    group.recipients.iter().map(|user| to_one(kind, group, user.id)).collect()
}

/// Tells the recipients of `group` that `user` has joined or left.
fn about(kind: EventKind, group: &Channel, user: &User) -> Event {
    let audience = Audience::Users(group.recipients.iter().map(|other| other.id).collect());
    event(kind, audience, None, &json!({ "channel_id": group.id, "user": user }))
}
