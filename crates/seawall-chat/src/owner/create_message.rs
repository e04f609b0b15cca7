//! Message creation: validated immediately, written in order, and deduplicated across retries. `self.term` is
//! this process's term as the owner. `hk` is the shard-key hash.

use std::time::Duration;

use seawall_policy::Mono;
use seawall_policy::deadline::Deadline;
use seawall_store::{Position, RejectReason, Rows, WriteOutcome};
use serde_json::value::RawValue;

use super::actors::{AttemptError, Envelope, Exit};
use super::decide::messages::ReplyTarget;
use super::decide::{self, Plan, RowChange};
use super::guild_actor::{ActorState, GuildActor};
use super::limits::{NONCE_CHAIN_MAX, WRITE_TIMEOUT};
use super::nonces::{NonceAge, is_retry};
use super::term::attempt_error;
use super::writes;
use crate::command::{CommandResponse, MessageFields};
use crate::error::ApiError;
use crate::id::Id;
use crate::model::Message;
use crate::storage::{self, Committed, ops};

/// Size limit of the slow-mode table; at the limit, expired entries are evicted.
const SLOW_MODE_ENTRIES_MAX: usize = 65_536;

pub(super) struct MessageDraft {
    pub(super) envelope: Envelope,
    pub(super) channel: Id,
    pub(super) author: Id,
    pub(super) fields: MessageFields,
    pub(super) key: [u8; 16],
    /// How many expired messages with the same nonce have been skipped.
    pub(super) chain: usize,
}

/// A message whose write is in flight.
pub(super) struct PendingMessage {
    draft: MessageDraft,
    message: Box<Message>,
    body: Box<RawValue>,
    /// The index of the statement that checks whether the author may write to a DM.
    access_op: Option<usize>,
    /// The previous `last_posted` entry, for rollback.
    previous_post: Option<Mono>,
}

impl GuildActor {
    /// Validates a message and starts its write.
    pub(super) async fn create_message(&mut self, draft: MessageDraft) -> Option<Exit> {
        self.check_panic_failpoint(&draft);
        let access_check = self.direct_access_op(draft.author);
        let plan = match self.plan_message(&draft, access_check.is_none()).await {
            Ok(plan) => plan,
            Err(error) => {
                // An earlier attempt of this message may itself have triggered slow mode.
                let may_be_duplicate = draft.envelope.is_retry || draft.fields.nonce.is_some();
                let earlier = if may_be_duplicate { self.find_duplicate(&draft).await } else { Ok(None) };
                let result = match earlier {
                    Ok(Some(response)) => Ok(response),
                    Ok(None) => Err(AttemptError::Rejected(error)),
                    Err(error) => Err(error),
                };
                draft.envelope.respond(result);
                return None;
            }
        };

        let key = storage::idempotency_key(self.target.hk, draft.key, b"message");
        let mut batch = writes::batch(&self.target, &plan, key, self.term.clock.wall(), false);
        let access_op = access_check.is_some().then_some(batch.ops.len());
        batch.ops.extend(access_check);
        let Some(RowChange::Message(message)) = plan.rows.into_iter().next() else {
            draft.envelope.respond(Err(AttemptError::Rejected(ApiError::Internal)));
            return None;
        };

        self.term.nonce_ages.record(message.id, self.term.clock.now());
        self.reopen_direct().await;
        let deadline = draft.envelope.deadline.min(self.term.clock.now() + WRITE_TIMEOUT);
        let previous_post = self.record_post_time(&draft);
        let store = self.term.storage.clone();
        let pending = PendingMessage { draft, message, body: plan.reply, access_op, previous_post };
        let write = async move { store.write(batch, Deadline { at: deadline }).await };
        self.pipeline.push(pending, write).await;
        None
    }

    async fn plan_message(&self, draft: &MessageDraft, checks_access: bool) -> Result<Plan, ApiError> {
        if checks_access {
            self.check_direct_access(&draft.envelope.request).await?;
        }
        let reply_target = match draft.fields.reply_to {
            None => ReplyTarget::NotAReply,
            Some(id) => {
                let found = match self.recent.find(draft.channel, id, self.term.clock.now()) {
                    None => self.message(draft.channel, id, Some(draft.author)).await?,
                    recent => self.with_current_profiles(draft.channel, recent)?,
                };
                found.map_or(ReplyTarget::Missing, |message| ReplyTarget::Found(Box::new(message)))
            }
        };
        let channel_ref = self.channel_ref(draft.channel)?;
        let wait = self.slow_mode_remaining(draft);
        let fields = draft.fields.clone();
        self.decide(Some(draft.author), |cx| {
            decide::messages::create(channel_ref, cx, fields, reply_target, wait)
        })
    }

    fn slow_mode(&self, channel: Id) -> Option<Duration> {
        let ActorState::Guild(state) = &self.state else { return None };
        let seconds = state.channel_or_thread(channel)?.rate_limit_per_user;
        (seconds > 0).then(|| Duration::from_secs(u64::from(seconds)))
    }

    fn slow_mode_remaining(&self, draft: &MessageDraft) -> Option<f64> {
        let interval = self.slow_mode(draft.channel)?;
        let last_post = self.last_posted.get(&(draft.channel, draft.author))?;
        let elapsed = self.term.clock.now().since(*last_post);
        (elapsed < interval).then(|| (interval - elapsed).as_secs_f64())
    }

    fn record_post_time(&mut self, draft: &MessageDraft) -> Option<Mono> {
        self.slow_mode(draft.channel)?;
        let now = self.term.clock.now();
        if self.last_posted.len() >= SLOW_MODE_ENTRIES_MAX {
            // The longest slow mode is six hours.
            self.last_posted.retain(|_, at| now.since(*at) < Duration::from_secs(6 * 3600));
        }
        if self.last_posted.len() >= SLOW_MODE_ENTRIES_MAX {
            self.last_posted.clear();
        }
        self.last_posted.insert((draft.channel, draft.author), now)
    }

    /// A new message reopens a closed DM.
    async fn reopen_direct(&mut self) {
        let ActorState::Direct(channel) = &self.state else { return };
        if self.is_direct_open || channel.is_group() {
            return;
        }
        let deadline = self.term.clock.now() + WRITE_TIMEOUT;
        let mut all_written = true;
        for user in &channel.recipients {
            for other in channel.recipients.iter().filter(|other| other.id != user.id) {
                let claim = ops::direct_claim(user.id, other.id, channel.id, true);
                let hk = storage::hk_user(user.id);
                all_written &= self.term.write_lookup(hk, claim, deadline).await.is_ok();
            }
        }
        self.is_direct_open = all_written;
    }

    /// Handles the result of a message's write.
    pub(super) async fn finish_message(
        &mut self,
        pending: PendingMessage,
        written: WriteOutcome,
    ) -> Option<Exit> {
        self.term.check_fenced(&written);
        let PendingMessage { draft, message, body, access_op, previous_post } = pending;
        let is_new = matches!(written, WriteOutcome::Committed { again: false, .. });
        if !is_new && self.slow_mode(draft.channel).is_some() {
            let key = (draft.channel, draft.author);
            match previous_post {
                Some(before) => self.last_posted.insert(key, before),
                None => self.last_posted.remove(&key),
            };
        }
        let result = match written {
            WriteOutcome::Committed { at, again: false, .. } => {
                self.update_last_message_id(draft.channel, message.id);
                if !self.term.storage.shards.of(self.target.hk).is_local() {
                    self.recent.record(message, self.term.clock.now());
                }
                Ok(CommandResponse { body, at: Some((self.shard, at)), replayed: false })
            }
            WriteOutcome::Committed { at, rows, again: true } => {
                match self.earlier_message(&draft, draft.key, &rows, at).await {
                    Ok(EarlierMessage::Same(response)) => Ok(response),
                    Ok(EarlierMessage::Expired(key)) if draft.chain < NONCE_CHAIN_MAX => {
                        let chain = draft.chain + 1;
                        return Box::pin(self.create_message(MessageDraft { key, chain, ..draft })).await;
                    }
                    Ok(EarlierMessage::Expired(_)) => Err(AttemptError::Rejected(ApiError::Overloaded)),
                    Err(error) => Err(error),
                }
            }
            WriteOutcome::Rejected(RejectReason::Conflict { op }) if access_op == Some(op) => {
                // The users may share another guild. This attempt reads first, so it cannot get here again.
                *self.common_guild.get_mut() = None;
                return Box::pin(self.create_message(draft)).await;
            }
            WriteOutcome::Unknown => Err(AttemptError::OutcomeUnknown),
            WriteOutcome::Rejected(reason) => Err(attempt_error(reason)),
        };
        let exit = match &result {
            Err(AttemptError::Retry) => Some(Exit::Reload),
            Err(AttemptError::NotOwner) => Some(Exit::Stop),
            _ => None,
        };
        draft.envelope.respond(result);
        exit
    }

    fn update_last_message_id(&mut self, channel: Id, message: Id) {
        match &mut self.state {
            ActorState::Guild(state) => state.record_message(channel, message),
            ActorState::Direct(direct) => direct.last_message_id = direct.last_message_id.max(Some(message)),
        }
    }

    /// Finds the message that an earlier attempt with the same key created.
    async fn earlier_message(
        &self,
        draft: &MessageDraft,
        key: [u8; 16],
        rows: &[Rows],
        at: Position,
    ) -> Result<EarlierMessage, AttemptError> {
        let id = ops::returned_id(rows, 0).ok_or(ApiError::Internal)?;
        let next = next_key(key, id);
        let age = self.term.nonce_ages.age(id, self.term.started_at, &*self.term.clock);
        if age == NonceAge::Expired {
            return Ok(EarlierMessage::Expired(next));
        }

        let read = self.term.storage.message(self.target.location, draft.channel, id, draft.author);
        let found = read.await.map_err(ApiError::from)?;
        if age == NonceAge::Unknown {
            let is_same = found.as_ref().is_some_and(|message| is_retry(message, &draft.fields));
            // A later message in the chain proves that this one has expired.
            if !is_same || self.find_commit(draft, next).await?.is_some() {
                return Ok(EarlierMessage::Expired(next));
            }
        }

        // The message was created and has since been deleted.
        let message = found.ok_or(ApiError::UnknownMessage)?;
        let message = Message { nonce: draft.fields.nonce.clone(), ..message };
        Ok(EarlierMessage::Same(CommandResponse {
            body: decide::raw(&message),
            at: Some((self.shard, at)),
            replayed: true,
        }))
    }

    /// After this attempt was rejected, checks whether an earlier attempt already created the message.
    async fn find_duplicate(&self, draft: &MessageDraft) -> Result<Option<CommandResponse>, AttemptError> {
        let mut key = draft.key;
        for _ in 0..NONCE_CHAIN_MAX {
            let Some(committed) = self.find_commit(draft, key).await? else { return Ok(None) };
            match self.earlier_message(draft, key, &committed.rows, committed.at).await? {
                EarlierMessage::Same(response) => return Ok(Some(response)),
                EarlierMessage::Expired(next) => key = next,
            }
        }
        Ok(None)
    }

    /// The write that has used `key`, if any.
    async fn find_commit(
        &self,
        draft: &MessageDraft,
        key: [u8; 16],
    ) -> Result<Option<Committed>, AttemptError> {
        let probe =
            writes::replay_probe(&self.target, storage::idempotency_key(self.target.hk, key, b"message"));
        match self.term.write_resolved(probe, draft.envelope.deadline).await {
            Ok((committed, _)) => Ok(Some(committed)),
            Err(AttemptError::Retry) => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn check_panic_failpoint(&self, draft: &MessageDraft) {
        if !self.term.panic_failpoint {
            return;
        }
        let is_triggered = draft.fields.content == "panic"
            && matches!(&self.state, ActorState::Guild(state) if state.guild.name == "panic-now");
        assert!(!is_triggered, "failpoint: guild actor panicked on request");
    }
}

/// What an earlier attempt with the same key created.
enum EarlierMessage {
    Same(CommandResponse),
    /// A message whose nonce has expired. Holds the next key to try.
    Expired([u8; 16]),
}

/// Derives a new idempotency key from `key` and the message that used it. The store keeps keys longer than
/// `NONCE_TTL`, so each reuse of an expired nonce needs a new key; these keys form the nonce's chain.
fn next_key(key: [u8; 16], message: Id) -> [u8; 16] {
    storage::nonce_key(message, message, &format!("{:032x}", u128::from_be_bytes(key)))
}
