//! The actors of users and of usernames: accounts, profiles, tokens, opening DMs and creating guilds.
//!
//! These operations span shards, so each takes several batches. The first carries the idempotency key and
//! fixes every id that the others use, so a retry continues where the previous attempt stopped.
//! `hk` is the shard-key hash.

use std::sync::Arc;

use seawall_policy::Mono;
use seawall_store::{Op, Position};
use serde_json::json;

use super::actors::{ActorKey, AttemptError, AttemptResult, Envelope};
use super::decide::{self, Context, Plan, commands, guilds, users};
use super::term::{OwnershipTerm, empty_response};
use super::{cleanup, direct_access, groups, writes};
use crate::bots::CommandsEdit;
use crate::command::{Command, CommandRequest, CommandResponse};
use crate::error::ApiError;
use crate::id::Id;
use crate::import::Step;
use crate::model;
use crate::model::User;
use crate::patch::Patch;
use crate::storage::{
    self, ChannelLocation, Subject, TokenReset, accounts, credentials, fold_case, hk_channel, hk_direct,
    hk_name, hk_user, idempotency_key, ops,
};

/// Handles one request and sends its result.
pub(super) async fn serve(term: &Arc<OwnershipTerm>, envelope: Envelope) {
    let handler = Handler { term, deadline: envelope.deadline, is_retry: envelope.is_retry };
    let result = handler.handle(&envelope.request).await;
    envelope.respond(result);
}

struct Handler<'a> {
    term: &'a Arc<OwnershipTerm>,
    deadline: Mono,
    is_retry: bool,
}

impl Handler<'_> {
    async fn handle(&self, request: &CommandRequest) -> AttemptResult {
        let (requester, key) = (request.requester, request.key);
        match request.command.clone() {
            Command::CreateUser { username, global_name, bot } => {
                if !bot {
                    users::require_operator(requester)?;
                }
                self.create_user(key, username, global_name, bot, requester).await
            }
            Command::ClaimName { username } => {
                self.claim_name(key, &username, requester.ok_or(ApiError::Unauthorized)?).await?;
                Ok(empty_response())
            }
            Command::ResetToken { user } => {
                users::require_operator(requester)?;
                self.user(user).await?;
                let (token, at) = self.reset_token(user).await?;
                Ok(response(&json!({ "token": token }), at, false))
            }
            Command::UpdateUser { username, global_name, avatar } => {
                self.update_user(
                    request,
                    requester.ok_or(ApiError::Unauthorized)?,
                    username,
                    global_name,
                    avatar,
                )
                .await
            }
            Command::DeleteUser { user, transfer_guilds } => {
                cleanup::delete_user(self.term, requester, user, transfer_guilds, self.deadline).await
            }
            Command::SetRetention { subject: Subject::User(user), days } => {
                cleanup::set_user_retention(self.term, requester, user, days, self.deadline).await
            }
            Command::EditCommands { guild, edit } => {
                Box::pin(self.edit_commands(requester.ok_or(ApiError::Unauthorized)?, guild, edit)).await
            }
            Command::OpenDirect { recipient } => {
                self.open_direct(requester.ok_or(ApiError::Unauthorized)?, recipient, false).await
            }
            Command::CreateGroup(new) => {
                Box::pin(groups::create(self.term, request, new, self.deadline)).await
            }
            Command::Import(step) => {
                users::require_operator(requester)?;
                let Step::Direct(one, other) = *step else { return Err(ApiError::Internal.into()) };
                Box::pin(self.open_direct(one, other, true)).await
            }
            Command::CreateGuild { name, owner } => {
                // Only the operator can create a guild for another user.
                let owner = requester.or(owner).ok_or(ApiError::UnknownUser)?;
                self.create_guild(request, name, owner).await
            }
            _ => Err(AttemptError::Rejected(ApiError::Internal)),
        }
    }

    async fn user(&self, id: Id) -> Result<User, AttemptError> {
        let found = self.term.storage.user(id).await.map_err(ApiError::from)?;
        Ok(found.ok_or(ApiError::UnknownUser)?)
    }

    async fn create_user(
        &self,
        key: [u8; 16],
        username: String,
        global_name: Option<String>,
        bot: bool,
        owner: Option<Id>,
    ) -> AttemptResult {
        let id = self.claim_name(key, &username, self.term.next_id()).await?;
        self.check_name_held(&username, id).await?;
        let user = model::new_user(id, username, global_name, bot);
        let hk = hk_user(id);
        let token = storage::make_token(id, &self.term.random::<33>()?);
        let now = self.term.clock.wall();
        let token_put = ops::token_put(id, storage::token_hash(&token), now);
        let mut batch = writes::plain(hk, vec![ops::user_insert(&user, now), token_put]);
        if owner.is_some() {
            batch.ops.push(storage::administration::bot_owner_put(id, owner));
        }
        batch.key = Some(idempotency_key(hk, key, b"create user"));
        batch.owned = Some(self.term.fence(hk));
        let (committed, _) = self.term.write_resolved(batch, self.deadline).await?;
        let at = (self.term.storage.shard_of(hk), committed.at);
        if !committed.replayed {
            return Ok(response(&json!({ "user": user, "token": token }), at, false));
        }
        // The earlier attempt's token was never returned and only its hash is stored, so issue a new one.
        let user = self.user(id).await?;
        let (token, at) = self.replace_first_token(id).await?;
        Ok(response(&json!({ "user": user, "token": token }), at, true))
    }

    /// Checks that a new user still holds its name, which may have been taken over since an earlier attempt
    /// with this key.
    async fn check_name_held(&self, username: &str, id: Id) -> Result<(), AttemptError> {
        let store = &self.term.storage;
        let holder = store.user_named(username).await.map_err(ApiError::from)?;
        let is_lost = holder != Some(id) && store.user(id).await.map_err(ApiError::from)?.is_none();
        if is_lost { Err(users::username_taken().into()) } else { Ok(()) }
    }

    /// Claims a username; only the name's actor may. On a retry, returns the id from the earlier
    /// attempt.
    async fn claim_name(&self, key: [u8; 16], username: &str, id: Id) -> Result<Id, AttemptError> {
        let hk = hk_name(username);
        let claim = |op| {
            let mut batch = writes::plain(hk, vec![op, writes::save_response(&json!(id).to_string())]);
            batch.key = Some(idempotency_key(hk, key, b"claim a name"));
            batch.owned = Some(self.term.fence(hk));
            batch
        };
        let first = self.term.write_resolved(claim(ops::name_claim(username, id)), self.deadline).await;
        let result = match first {
            Err(AttemptError::Retry) => {
                // The name is taken, unless its claimant crashed before creating the user.
                let store = &self.term.storage;
                let holder =
                    store.user_named(username).await.map_err(ApiError::from)?.ok_or(AttemptError::Retry)?;
                // A write of that user may still be in flight after its caller timed out.
                let barrier = writes::barrier(&self.term.target(ActorKey::User(holder)));
                self.term.write_resolved(barrier, self.deadline).await?;
                if store.user(holder).await.map_err(ApiError::from)?.is_some() {
                    return Err(users::username_taken().into());
                }
                let take = ops::name_take_over(username, holder, id);
                self.term.write_resolved(claim(take), self.deadline).await
            }
            result => result,
        };
        let (committed, _) = result?;
        let saved =
            writes::saved_response(&committed.rows).and_then(|raw| serde_json::from_str(raw.get()).ok());
        Ok(saved.ok_or(ApiError::Internal)?)
    }

    async fn reset_token(&self, user: Id) -> Result<(String, (u32, Position)), AttemptError> {
        let statements = |hash| {
            let mut statements = vec![accounts::require_active(user)];
            statements.extend(credentials::revoke_all(user));
            statements.push(ops::token_put(user, hash, self.term.clock.wall()));
            statements
        };
        self.issue_only_token(user, statements, users::deactivated()).await
    }

    /// Fails once the first token is revoked. Otherwise, repeating a sign-up would undo the revocation.
    async fn replace_first_token(&self, user: Id) -> Result<(String, (u32, Position)), AttemptError> {
        let statements = |hash| credentials::replace_first_token(user, hash);
        self.issue_only_token(user, statements, users::username_taken()).await
    }

    /// Commits the `statements` for a new token's hash, and ends the sessions of all other tokens.
    async fn issue_only_token(
        &self,
        user: Id,
        statements: impl FnOnce([u8; 32]) -> Vec<Op>,
        on_conflict: ApiError,
    ) -> Result<(String, (u32, Position)), AttemptError> {
        let token = storage::make_token(user, &self.term.random::<33>()?);
        let token_hash = storage::token_hash(&token);

        let hk = hk_user(user);
        let mut batch = writes::plain(hk, statements(token_hash));
        batch.tell = vec![storage::token_reset_event(&TokenReset { user, token_hash, only: None })];
        batch.owned = Some(self.term.fence(hk));

        match self.term.write_resolved(batch, self.deadline).await {
            Ok((committed, _)) => Ok((token, (self.term.storage.shard_of(hk), committed.at))),
            Err(AttemptError::Retry) => Err(on_conflict.into()),
            Err(error) => Err(error),
        }
    }

    async fn update_user(
        &self,
        request: &CommandRequest,
        id: Id,
        username: Option<String>,
        global_name: Patch<String>,
        avatar: Patch<String>,
    ) -> AttemptResult {
        let before = self.user(id).await?;
        let user = users::update(&before, username, global_name, avatar);
        let is_renamed = fold_case(&user.username) != fold_case(&before.username);
        if is_renamed {
            let claim = CommandRequest {
                command: Command::ClaimName { username: user.username.clone() },
                reason: None,
                ..*request
            };
            let actor_key = ActorKey::Name(hk_name(&user.username));
            self.term.client.attempt(actor_key, &claim, self.deadline, self.is_retry).await?;
        }
        let hk = hk_user(id);
        let fingerprint = serde_json::to_vec(&request.command).unwrap_or_default();
        let mut batch = writes::plain(hk, vec![ops::user_update(&user)]);
        if user.avatar != before.avatar {
            batch.ops.extend(storage::files::keep_avatar(&user));
        }
        batch.ops.push(writes::save_response(decide::raw(&user).get()));
        batch.key = Some(idempotency_key(hk, request.key, &fingerprint));
        batch.owned = Some(self.term.fence(hk));
        batch.tell = if user == before {
            Vec::new()
        } else {
            writes::change_events(&[users::update_event(&user)], id)
        };
        let (committed, _) = self.term.write_resolved(batch, self.deadline).await?;
        if is_renamed {
            let release = ops::name_release(&before.username, id);
            let released = self.term.write_lookup(hk_name(&before.username), release, self.deadline).await;
            released.map_err(|_| AttemptError::OutcomeUnknown)?;
        }
        if user != before || self.is_retry {
            self.propagate_profile(&user, request).await?;
        }
        let at = (self.term.storage.shard_of(hk), committed.at);
        Ok(response(&user, at, committed.replayed))
    }

    /// Propagates a profile change to the user's guilds and DMs.
    async fn propagate_profile(&self, user: &User, request: &CommandRequest) -> Result<(), AttemptError> {
        let store = &self.term.storage;
        let guilds = store.guilds_of(user.id).await.map_err(ApiError::from)?;
        let directs = store.directs_of(user.id).await.map_err(ApiError::from)?;
        let actor_keys = guilds.into_iter().map(ActorKey::Guild);
        for actor_key in actor_keys.chain(directs.iter().map(|c| ActorKey::Direct(c.id))) {
            let request = CommandRequest { command: Command::SyncProfile, reason: None, ..*request };
            match self.term.client.attempt(actor_key, &request, self.deadline, self.is_retry).await {
                // A stale lookup row: the user has left, or the guild was deleted.
                Ok(_) | Err(AttemptError::Rejected(ApiError::UnknownMember)) => {}
                Err(error @ AttemptError::Rejected(_)) => return Err(error),
                // The profile has changed already, so only an attempt that is marked as a retry gets this far again.
                Err(_) => return Err(AttemptError::OutcomeUnknown),
            }
        }
        Ok(())
    }

    /// Needs no idempotency key: the write is conditional on what was read, and a repeated edit changes nothing.
    async fn edit_commands(&self, bot: Id, guild: Option<Id>, edit: CommandsEdit) -> AttemptResult {
        self.user(bot).await?;
        let before = self.term.storage.commands(bot, guild).await.map_err(ApiError::from)?;
        let (is_deletion, ids) = (matches!(edit, CommandsEdit::Delete(_)), &mut || self.term.next_id());
        let (now, limits) = (self.term.clock.wall(), &self.term.limits);
        let result = commands::edit(
            &mut Context { requester: Some(bot), now, limits, ids },
            guild,
            &before.commands,
            edit,
        );
        let (after, reply) = match result {
            Err(ApiError::UnknownCommand) if is_deletion && self.is_retry => return Ok(empty_response()),
            result => result?,
        };
        if after != before.commands {
            self.term.write_lookup(hk_user(bot), before.replace(bot, guild, &after), self.deadline).await?;
        }
        Ok(CommandResponse { body: decide::raw(&reply), at: None, replayed: false })
    }

    /// The users of an imported DM need not be active or share a guild.
    async fn open_direct(&self, requester: Id, recipient: Id, is_imported: bool) -> AttemptResult {
        let store = &self.term.storage;
        let known = store.direct_between(requester, recipient).await?;
        // An existing DM is reopened for the requester alone, who may always read it.
        if let Some(id) = known
            && let Some(channel) = store.direct(id).await?
        {
            let reopen = ops::direct_claim(requester, recipient, id, true);
            self.term.write_lookup(hk_user(requester), reopen, self.deadline).await?;
            let body = decide::raw(&users::direct_for(&channel, requester));
            return Ok(CommandResponse { body, at: None, replayed: false });
        }

        let older = self.user(requester.min(recipient)).await?;
        let younger = self.user(requester.max(recipient)).await?;
        users::check_can_dm(&older, &younger)?;
        if !is_imported {
            Box::pin(direct_access::check_can_reach(store, requester, recipient)).await?;
        }

        let mut id = known.unwrap_or_else(|| self.term.next_id());
        for (user, peer) in [(older.id, younger.id), (younger.id, older.id)] {
            let claim = ops::direct_claim(user, peer, id, true);
            let committed = self.term.write_lookup(hk_user(user), claim, self.deadline).await?;
            id = ops::returned_id(&committed.rows, 0).ok_or(ApiError::Internal)?;
        }

        let channel = users::new_direct(id, older, younger);
        let visible = users::direct_for(&channel, requester);
        self.term
            .write_lookup(hk_channel(id), ops::location_put(id, ChannelLocation::Direct), self.deadline)
            .await?;
        let hk = hk_direct(id);
        let mut batch = writes::plain(hk, vec![ops::direct_put(id, &channel.recipients)]);
        batch.key = Some(idempotency_key(hk, storage::nonce_key(id, id, "open"), b"open"));
        batch.owned = Some(self.term.fence(hk));
        batch.tell = writes::change_events(&users::direct_created_events(&channel), id);
        let (committed, _) = self.term.write_resolved(batch, self.deadline).await?;
        Ok(response(&visible, (store.shard_of(hk), committed.at), committed.replayed))
    }

    async fn create_guild(&self, request: &CommandRequest, name: String, owner: Id) -> AttemptResult {
        let user = self.user(owner).await?;
        let ids = self.claim_guild(request, owner).await?;
        let plan = self.decide_guild(request, name, user, &ids);
        let target = self.term.target(ActorKey::Guild(ids[0]));
        for lookup in &plan.lookups {
            let (hk, op) = writes::put_lookup(lookup);
            self.term.write_lookup(hk, op, self.deadline).await?;
        }
        let key = idempotency_key(target.hk, request.key, b"create guild");
        let batch = writes::batch(&target, &plan, key, self.term.clock.wall(), true);
        let (committed, _) = self.term.write_resolved(batch, self.deadline).await?;
        let body = writes::saved_response(&committed.rows).unwrap_or(plan.reply);
        let at = Some((self.term.storage.shard_of(target.hk), committed.at));
        Ok(CommandResponse { body, at, replayed: committed.replayed })
    }

    /// Fixes the ids of a new guild and its first channel before anything else is written.
    async fn claim_guild(&self, request: &CommandRequest, owner: Id) -> Result<[Id; 2], AttemptError> {
        let hk = hk_user(owner);
        let ids = [self.term.next_id(), self.term.next_id()];
        let guilds = self.term.storage.guilds_of(owner).await.map_err(ApiError::from)?;
        let max = self.term.limits.guilds_max;
        let key = idempotency_key(hk, request.key, b"claim a guild");
        let result = if guilds.len() < max {
            let put = ops::user_guild_put(owner, ids[0]);
            let mut batch = writes::plain(hk, vec![put, writes::save_response(&json!(ids).to_string())]);
            batch.key = Some(key);
            self.term.write_resolved(batch, self.deadline).await
        } else {
            // At the limit, the last slot may belong to an earlier attempt of this request.
            let probe = writes::replay_probe(&self.term.target(ActorKey::User(owner)), key);
            self.term.write_resolved(probe, self.deadline).await
        };
        let (committed, _) = match result {
            Err(AttemptError::Retry) => return Err(decide::too_many("guilds", max).into()),
            result => result?,
        };
        let saved =
            writes::saved_response(&committed.rows).and_then(|raw| serde_json::from_str(raw.get()).ok());
        Ok(saved.ok_or(ApiError::Internal)?)
    }

    fn decide_guild(&self, request: &CommandRequest, name: String, owner: User, ids: &[Id; 2]) -> Plan {
        let mut ids = ids.iter().copied();
        let ids = &mut || ids.next().unwrap_or_else(|| self.term.next_id());
        let now = self.term.clock.wall();
        let mut cx = Context { requester: request.requester, now, limits: &self.term.limits, ids };
        guilds::create(&mut cx, name, owner)
    }
}

fn response(body: &impl serde::Serialize, at: (u32, Position), replayed: bool) -> CommandResponse {
    CommandResponse { body: decide::raw(body), at: Some(at), replayed }
}
