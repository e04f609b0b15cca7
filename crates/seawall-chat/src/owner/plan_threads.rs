//! Plans the requests about threads, and the changes to a thread that precede a message in it.

use super::actors::{AttemptError, Envelope, Exit};
use super::decide::threads::{self, NewThread};
use super::decide::{PlanResult, messages};
use super::guild_actor::{ActorState, GuildActor};
use crate::command::{Command, CommandRequest};
use crate::error::ApiError;
use crate::id::Id;
use crate::permissions::Permissions;
use crate::storage;
use crate::thread::{Thread, ThreadRequest};

impl GuildActor {
    fn thread(&self, id: Id) -> Option<&Thread> {
        self.channel_ref(id).ok()?.thread()
    }

    /// A locked thread that the user can view but not manage.
    fn locked_for(&self, user: Option<Id>, id: Id) -> Option<&Thread> {
        let channel_ref = self.channel_ref(id).ok()?;
        let thread = channel_ref.thread().filter(|thread| thread.metadata.locked)?;
        let (_, permissions) = self.decide(user, |cx| channel_ref.permissions(cx.caller())).ok()?;
        (!permissions.has(Permissions::MANAGE_THREADS)).then_some(thread)
    }

    /// The error for a channel that does not support a request, unless the channel is hidden from the user.
    pub(super) fn wrong_channel_type(&self, user: Option<Id>, channel: Id) -> ApiError {
        self.if_visible(user, channel, ApiError::WrongChannelType)
    }

    fn if_visible(&self, user: Option<Id>, channel: Id, error: ApiError) -> ApiError {
        let access =
            self.channel_ref(channel).and_then(|c| self.decide(user, |cx| c.permissions(cx.caller())));
        access.err().unwrap_or(error)
    }

    pub(super) async fn plan_thread_request(
        &self,
        user: Option<Id>,
        id: Id,
        request: ThreadRequest,
    ) -> PlanResult {
        match (request, &self.state, self.thread(id)) {
            (
                ThreadRequest::Start { message, name, auto_archive_duration, rate_limit_per_user },
                ActorState::Guild(state),
                None,
            ) => {
                let message = match message {
                    Some(message) => Some(self.message(id, message, None).await?),
                    None => None,
                };
                let new = NewThread { name, auto_archive_duration, rate_limit_per_user, message };
                self.decide(user, |cx| threads::start(state, cx, id, new))
            }
            (
                ThreadRequest::SetMember { user: member, is_member },
                ActorState::Guild(state),
                Some(thread),
            ) => self.decide(user, |cx| threads::set_member(state, cx, thread, member, is_member)),
            _ => Err(self.wrong_channel_type(user, id)),
        }
    }

    /// Plans a command for channels whose meaning differs for a thread. `None` for any other.
    pub(super) fn plan_for_thread(&self, request: &CommandRequest) -> Option<PlanResult> {
        let (ActorState::Guild(state), user) = (&self.state, request.requester) else { return None };
        Some(match &request.command {
            Command::UpdateChannel { channel, change } => match self.thread(*channel) {
                Some(thread) => self.decide(user, |cx| threads::update(state, cx, thread, change.clone())),
                None if change.archived.or(change.locked).is_none()
                    && change.auto_archive_duration.is_none() =>
                {
                    return None;
                }
                None => Err(self.wrong_channel_type(user, *channel)),
            },
            Command::DeleteChannel { channel } => {
                let thread = self.thread(*channel)?;
                self.decide(user, |cx| threads::delete(state, cx, thread))
            }
            Command::SetOverwrite { channel, .. }
            | Command::DeleteOverwrite { channel, .. }
            | Command::CreateInvite { channel, .. } => {
                self.thread(*channel)?;
                Err(self.wrong_channel_type(user, *channel))
            }
            Command::UpdateMessage { channel, .. } if self.locked_for(user, *channel).is_some() => {
                Err(ApiError::ThreadLocked)
            }
            Command::DeleteMessage { channel, .. } => {
                self.locked_for(user, *channel).filter(|thread| thread.metadata.archived)?;
                Err(ApiError::ThreadLocked)
            }
            Command::UpdateMessage { channel, .. }
            | Command::Pin { channel, .. }
            | Command::AddReaction { channel, .. }
            | Command::RemoveReactions { channel, .. } => {
                self.thread(*channel).filter(|thread| thread.metadata.archived)?;
                Err(self.if_visible(user, *channel, ApiError::ThreadArchived))
            }
            _ => return None,
        })
    }

    /// Whether a request is a message that must first unarchive or join its thread. Returns the thread's id.
    pub(super) fn thread_to_enter(&self, request: &CommandRequest) -> Option<Id> {
        let Command::CreateMessage { channel, .. } = request.command else { return None };
        threads::must_enter(self.thread(channel)?, request.requester).then_some(channel)
    }

    /// Commits those changes on their own, so that the message can be pipelined like any other. No write may be in
    /// flight. If the author may not post, this does nothing, and the message reports it.
    pub(super) async fn enter_thread(
        &mut self,
        id: Id,
        envelope: &Envelope,
    ) -> Result<(), (AttemptError, Option<Exit>)> {
        let (ActorState::Guild(state), Some(thread)) = (&self.state, self.thread(id)) else { return Ok(()) };
        let planned = self.decide(envelope.request.requester, |cx| {
            messages::check_can_send(messages::ChannelRef::Guild(state, id), cx).ok()?;
            Some(threads::enter(state, cx, thread, cx.requester))
        });
        let Some(planned) = planned else { return Ok(()) };
        let rejected = |error| (AttemptError::Rejected(error), None);
        let key = storage::idempotency_key(self.target.hk, self.term.random().map_err(rejected)?, b"thread");
        match self.write(planned.map_err(rejected)?, key, envelope.deadline).await {
            (Ok(_), None) => Ok(()),
            (result, exit) => Err((result.err().unwrap_or(AttemptError::Retry), exit)),
        }
    }
}
