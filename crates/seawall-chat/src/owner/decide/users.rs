//! Users and their DM channels.

use crate::error::ApiError;
use crate::event::{Audience, Event, EventKind};
use crate::id::Id;
use crate::model::{Channel, User};
use crate::patch::{Patch, patch};
use crate::state::current_user_json;

use super::event;

/// Only the operator may create users and issue tokens.
///
/// # Errors
/// The requester is a user.
pub fn require_operator(requester: Option<Id>) -> Result<(), ApiError> {
    if requester.is_none() { Ok(()) } else { Err(ApiError::MissingPermissions) }
}

#[must_use]
pub fn username_taken() -> ApiError {
    ApiError::field("username", "USERNAME_ALREADY_TAKEN", "This username is already taken.")
}

#[must_use]
pub fn deactivated() -> ApiError {
    ApiError::field("user_id", "USER_DEACTIVATED", "This account is deactivated; reactivate it first.")
}

/// Applies profile changes to a user.
#[must_use]
pub fn update(
    before: &User,
    username: Option<String>,
    global_name: Patch<String>,
    avatar: Patch<String>,
) -> User {
    let mut user = before.clone();
    user.username = username.unwrap_or(user.username);
    patch(&mut user.global_name, global_name);
    patch(&mut user.avatar, avatar);
    user
}

/// The USER_UPDATE event, sent to that user only.
#[must_use]
pub fn update_event(user: &User) -> Event {
    event(EventKind::UserUpdate, Audience::Users(vec![user.id]), Some(user.id), &current_user_json(user))
}

/// Checks that two users may open a DM.
///
/// # Errors
/// They are the same user, or both are bots.
pub fn check_can_dm(one: &User, other: &User) -> Result<(), ApiError> {
    let is_rejected = one.id == other.id || one.bot && other.bot;
    if is_rejected { Err(ApiError::CannotMessageUser) } else { Ok(()) }
}

#[must_use]
pub fn new_direct(id: Id, a: User, b: User) -> Channel {
    Channel { recipients: vec![a, b], ..Channel::new(id, Channel::DM, None) }
}

/// A DM from one user's point of view: without that user among the recipients.
#[must_use]
pub fn direct_for(channel: &Channel, user: Id) -> Channel {
    let mut view = channel.clone();
    view.recipients.retain(|r| r.id != user);
    view
}

/// The events of a new direct message, one for each recipient that is not a bot. Discord sends bots CHANNEL_CREATE
/// for guild channels only, and libraries rely on that.
#[must_use]
pub fn direct_created_events(channel: &Channel) -> Vec<Event> {
    let event_for = |user: Id| {
        event(EventKind::ChannelCreate, Audience::Users(vec![user]), None, &direct_for(channel, user))
    };
    channel.recipients.iter().filter(|r| !r.bot).map(|r| event_for(r.id)).collect()
}
