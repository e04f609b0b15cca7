//! The feed's users, as the account pages see them.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use seawall_accounts::{Accounts, Directory, NewUser, Revoked, SignUp, System, UserId, async_trait};
use seawall_net::host::Host;
use seawall_net::problem::Problem;
use seawall_policy::deadline::Deadline;
use seawall_store::Batch;

use crate::cluster::broadcast::{self, Message};
use crate::error::FeedError;
use crate::id::Id;
use crate::service::Service;
use crate::storage::{StorageError, format_token, hk_user};

/// The pages stop waiting at the request's own deadline.
const TIMEOUT: Duration = Duration::from_secs(5);
/// A process that does not confirm a revocation in this time finds out when its cached lookup expires.
const BROADCAST_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) static SYSTEM: System = System {
    name: crate::NAME,
    title: "Seawall feed",
    home: "/",
    cookie: "seawall_feed",
    name_label: "Handle",
    name_hint: "2 to 30 letters, digits or _, starting with a letter. You log in with it, and it cannot be changed.",
    has_groups: false,
    statements: seawall_accounts::statements!("feed", "feed_handles"),
};

pub(crate) fn open(
    service: &Arc<Service>,
    sign_up: SignUp,
    listen: SocketAddr,
    host: &Host,
) -> Arc<Accounts> {
    let shards = (*service.deps().storage.shards).clone();
    Accounts::new(&SYSTEM, Box::new(Users(service.clone())), shards, sign_up, listen, host)
}

struct Users(Arc<Service>);

impl Users {
    fn deadline(&self) -> Deadline {
        Deadline::after(self.0.deps().clock.now(), TIMEOUT)
    }
}

#[async_trait]
impl Directory for Users {
    fn hk(&self, user: UserId) -> i64 {
        Id::try_from(user).map_or(0, hk_user)
    }

    fn new_token(&self, user: UserId) -> Result<String, Problem> {
        let secret = seawall_net::random::bytes().map_err(|fault| Problem::internal(&fault.to_string()))?;
        Ok(format_token(id(user)?, &secret))
    }

    fn normalize(&self, name: &str) -> String {
        name.trim().trim_start_matches('@').to_lowercase()
    }

    async fn find(&self, name: &str) -> Result<Option<UserId>, Problem> {
        Ok(self.0.deps().storage.account(name).await.map_err(problem)?.map(|account| account.id.to_sql()))
    }

    async fn name(&self, user: UserId) -> Result<Option<String>, Problem> {
        match self.0.profile(id(user)?, None, self.deadline()).await {
            Ok(user) => Ok(Some(user.author.handle)),
            Err(FeedError::UserNotFound) => Ok(None),
            Err(error) => Err(problem(error)),
        }
    }

    async fn authenticate(&self, token: &str) -> Result<Option<UserId>, Problem> {
        Ok(self.0.deps().storage.verify_token(token).await.map_err(problem)?.map(Id::to_sql))
    }

    async fn create(&self, new: &NewUser<'_>) -> Result<(UserId, String), Problem> {
        let handle = self.normalize(new.name);
        let name = new.display_name.unwrap_or(&handle);
        let account =
            self.0.sign_up(&handle, name, Some(&new.key), self.deadline()).await.map_err(problem)?;
        Ok((account.user.id.to_sql(), account.token))
    }

    async fn discard(&self, user: UserId) -> Result<(), Problem> {
        self.0.delete_account(id(user)?, self.deadline()).await.map(drop).map_err(problem)
    }

    async fn revoke(&self, user: UserId, batch: Batch, _: Revoked) -> Result<bool, Problem> {
        let result = match self.0.deps().storage.revoke_tokens(batch, self.deadline()).await {
            Err(StorageError::Conflict) => return Ok(false),
            result => result,
        };
        // Also after an error, since the write may have committed.
        let sending = broadcast::send(&self.0, Message::EndSessions(id(user)?));
        if !matches!(tokio::time::timeout(BROADCAST_TIMEOUT, sending).await, Ok(Ok(()))) {
            tracing::warn!(user, "some processes did not confirm a logout");
        }
        result.map(|()| true).map_err(problem)
    }

    async fn logged_in(&self, user: UserId) {
        if let Ok(user) = id(user) {
            self.0.warm(user, self.deadline()).await;
        }
    }

    async fn invited(&self, user: UserId, inviter: UserId) {
        if let (Ok(user), Ok(inviter)) = (id(user), id(inviter))
            && let Err(error) = self.0.follow(user, inviter, None, self.deadline()).await
        {
            tracing::debug!(%user, %error, "cannot follow the inviter");
        }
    }
}

fn id(user: UserId) -> Result<Id, Problem> {
    Id::try_from(user).map_err(|_| FeedError::UserNotFound.into())
}

/// An error in words for a page.
fn problem(error: impl Into<FeedError>) -> Problem {
    match error.into() {
        FeedError::OutcomeUnknown => {
            Problem::outcome_unknown("the server did not confirm the change; try again")
        }
        FeedError::HandleTaken(_) => {
            Problem::new(http::StatusCode::CONFLICT, "handle_taken", "this handle is already taken")
        }
        error => error.into(),
    }
}
