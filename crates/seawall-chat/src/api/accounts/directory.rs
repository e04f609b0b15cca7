//! Chat's users and guild invites, as the account pages see them.

use std::sync::Arc;

use http::StatusCode;
use seawall_accounts::{Directory, GroupInvite, NewUser, Revoked, UserId, async_trait};
use seawall_net::problem::Problem;
use seawall_store::Batch;
use serde_json::{Value, json};

use crate::api::{guilds, revoked_invites, users};
use crate::command::{Command, CommandRequest};
use crate::error::ApiError;
use crate::form::{Form, TextKind};
use crate::gateway::Replica;
use crate::id::{Id, parse_id};
use crate::model::User;
use crate::owner::Client;
use crate::service::Service;
use crate::storage::{self, Storage, StorageError};

/// The pages stop waiting at the request's own deadline.
const COMMAND_TIMEOUT_MS: u64 = 10_000;

pub(super) struct Users {
    storage: Arc<Storage>,
    owner: Client,
    replica: Arc<Replica>,
}

impl Users {
    pub(super) fn new(service: &Service) -> Users {
        Users {
            storage: service.storage.clone(),
            owner: service.owner.clone(),
            replica: service.replica.clone(),
        }
    }

    /// A user that may log in: not a bot, and not deactivated.
    async fn person(&self, user: Id) -> Result<Option<User>, Problem> {
        Ok(self.storage.active_user(user).await.map_err(problem)?.filter(|user| !user.bot))
    }

    async fn submit(
        &self,
        requester: Option<Id>,
        command: Command,
        key: [u8; 16],
    ) -> Result<Value, ApiError> {
        let changes_guild = matches!(command, Command::CreateGuild { .. } | Command::UseInvite { .. });
        let request =
            CommandRequest { requester, command, key, timeout_ms: COMMAND_TIMEOUT_MS, reason: None };
        let response = self.owner.submit(request).await?;
        if changes_guild {
            self.replica.observe_write(response.at);
        }
        serde_json::from_str(response.body.get()).map_err(|_| ApiError::Internal)
    }
}

#[async_trait]
impl Directory for Users {
    fn hk(&self, user: UserId) -> i64 {
        storage::hk_user(id(user))
    }

    fn new_token(&self, user: UserId) -> Result<String, Problem> {
        Ok(storage::make_token(id(user), &random()?))
    }

    fn normalize(&self, name: &str) -> String {
        storage::fold_case(&name.trim_start_matches('@').split_whitespace().collect::<Vec<_>>().join(" "))
    }

    async fn find(&self, name: &str) -> Result<Option<UserId>, Problem> {
        // An unknown name takes the same reads, so that the time does not tell them apart.
        let holder = self.storage.user_named(name).await.map_err(problem)?.unwrap_or_default();
        Ok(self.person(holder).await?.map(|user| user.id.to_sql()))
    }

    async fn name(&self, user: UserId) -> Result<Option<String>, Problem> {
        Ok(self.person(id(user)).await?.map(|user| user.username))
    }

    async fn authenticate(&self, token: &str) -> Result<Option<UserId>, Problem> {
        let found = self.storage.user_of_token(token).await.map_err(problem)?;
        Ok(found.filter(|(user, _)| !user.bot).map(|(user, _)| user.id.to_sql()))
    }

    async fn create(&self, new: &NewUser<'_>) -> Result<(UserId, String), Problem> {
        let (create_user, guild_name) = parse(new).map_err(problem)?;
        let (user_key, guild_key) =
            (std::array::from_fn(|i| new.key[i]), std::array::from_fn(|i| new.key[16 + i]));
        let created = self.submit(None, create_user, user_key).await.map_err(problem)?;
        let (Some(user), Some(token)) = (parse_id(&created["user"]["id"]), created["token"].as_str()) else {
            return Err(problem(ApiError::Internal));
        };
        // The account must still get its password. Its user can create a guild later.
        if let Some(name) = guild_name
            && let Err(error) =
                self.submit(Some(user), Command::CreateGuild { name, owner: None }, guild_key).await
        {
            tracing::warn!(%user, %error, "cannot create the first guild");
        }
        Ok((user.to_sql(), token.to_owned()))
    }

    async fn discard(&self, user: UserId) -> Result<(), Problem> {
        // If the form was sent twice, this user is the one who used the invite.
        if self.storage.guilds_of(id(user)).await.map_err(problem)?.is_empty() {
            let delete = Command::DeleteUser { user: id(user), transfer_guilds: false };
            self.submit(None, delete, random()?).await.map_err(problem)?;
        }
        Ok(())
    }

    async fn revoke(&self, user: UserId, batch: Batch, revoked: Revoked) -> Result<bool, Problem> {
        match self.storage.revoke_tokens(id(user), batch, revoked).await {
            Ok(()) => {}
            Err(StorageError::Conflict { .. }) => return Ok(false),
            Err(error) => return Err(problem(error)),
        }

        if matches!(revoked, Revoked::AllExcept(_))
            && revoked_invites::delete(&self.storage, &self.owner, id(user)).await.is_err()
        {
            let message =
                "the change is saved, but your invites may still work; log in, and log out everywhere";
            return Err(Problem::outcome_unknown(message));
        }
        Ok(true)
    }

    async fn is_administrator(&self, user: UserId) -> Result<bool, Problem> {
        self.storage.is_administrator(id(user)).await.map_err(problem)
    }

    async fn set_up(&self, user: UserId, is_open: bool) {
        crate::api::server::appoint_first(&self.storage, id(user), is_open).await;
    }

    async fn group_invite(&self, code: &str) -> Result<Option<GroupInvite>, Problem> {
        let Some(invite) = self.storage.usable_invite(code).await.map_err(problem)? else { return Ok(None) };
        let Some(state) = self.replica.guild(invite.guild_id).await.map_err(problem)? else {
            return Ok(None);
        };
        let state = state.read();
        let inviter = invite.inviter.global_name.unwrap_or(invite.inviter.username);
        let has_channel = state.channels.contains_key(&invite.channel_id);
        Ok(has_channel.then(|| GroupInvite { group: state.guild.name.clone(), inviter }))
    }

    async fn join_group(&self, user: UserId, code: &str) -> Result<Option<String>, Problem> {
        match self.submit(Some(id(user)), Command::UseInvite { code: code.to_owned() }, random()?).await {
            Ok(invite) => Ok(Some(format!("/app#{}", invite["channel"]["id"].as_str().unwrap_or_default()))),
            Err(ApiError::UnknownInvite | ApiError::UnknownGuild) => Ok(None),
            Err(error) => Err(problem(error)),
        }
    }
}

/// Validates a sign-up as the REST API would. Returns its command, and the name of the user's first guild.
fn parse(new: &NewUser<'_>) -> Result<(Command, Option<String>), ApiError> {
    // The keys appear in error messages.
    let mut form =
        Form::new(json!({ "username": new.name, "display name": new.display_name, "team name": new.group }))?;
    // Only the operator, who has no current name, is exempt from some rules.
    let username = users::parse_username(&mut form, Some("")).unwrap_or_default();
    let global_name = form.text("display name", users::GLOBAL_NAME, TextKind::Name);
    let guild_name = form.text("team name", guilds::NAME, TextKind::TrimmedLine);
    form.finish()?;
    Ok((Command::CreateUser { username, global_name, bot: false }, guild_name))
}

fn id(user: UserId) -> Id {
    Id(user.cast_unsigned())
}

fn random<const N: usize>() -> Result<[u8; N], Problem> {
    seawall_net::random::bytes().map_err(|fault| Problem::internal(&fault.to_string()))
}

/// An error in words for a page.
fn problem(error: impl Into<ApiError>) -> Problem {
    match error.into() {
        ApiError::Form(errors) => {
            let name_field = |(field, _, message): (String, String, String)| {
                if message.to_lowercase().contains(&field) { message } else { format!("{field}: {message}") }
            };
            Problem::bad_request(errors.into_iter().map(name_field).collect::<Vec<_>>().join(" "))
        }
        ApiError::Banned => Problem::new(StatusCode::FORBIDDEN, "banned", "you are banned from this guild"),
        ApiError::OutcomeUnknown => {
            Problem::outcome_unknown("the server did not confirm the change; try again")
        }
        ApiError::Overloaded => Problem::unavailable("the server is busy; try again"),
        error if error.status() >= 500 => Problem::internal(&error.to_string()),
        error => Problem::bad_request(error.to_string()),
    }
}
