//! The feed's users, as the account pages see them.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use seawall_accounts::{Accounts, Directory, NewUser, Revoked, SignUp, System, UserId, async_trait};
use seawall_net::host::Host;
use seawall_net::problem::Problem;
use seawall_policy::deadline::Deadline;
use seawall_store::Batch;

use crate::error::FeedError;
use crate::id::Id;
use crate::service::{Service, new_token};
use crate::storage::{StorageError, hk_user};

/// The pages stop waiting at the request's own deadline.
const TIMEOUT: Duration = Duration::from_secs(5);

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
        Ok(new_token(id(user)?)?)
    }

    fn normalize(&self, name: &str) -> String {
        name.trim().trim_start_matches('@').to_lowercase()
    }

    async fn find(&self, name: &str) -> Result<Option<UserId>, Problem> {
        Ok(self.0.deps().storage.account(name).await.map_err(problem)?.map(|account| account.id.to_sql()))
    }

    async fn name(&self, user: UserId) -> Result<Option<String>, Problem> {
        // Without a name, the user's invite and reset links are not valid.
        if self.0.is_deactivated(id(user)?).await.map_err(problem)? {
            return Ok(None);
        }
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
        self.0.discard_account(id(user)?, self.deadline()).await.map_err(problem)
    }

    async fn revoke(&self, user: UserId, batch: Batch, revoked: Revoked) -> Result<bool, Problem> {
        let user = id(user)?;
        let revokes_all = matches!(revoked, Revoked::AllExcept(_));
        let write = self.0.deps().storage.revoke_tokens(user, batch, revokes_all, self.deadline());
        let result = if revokes_all {
            self.0.revoke_all(user, write, self.deadline()).await
        } else {
            let result = write.await;
            // Also after another error, since the write may have committed.
            if !matches!(result, Err(StorageError::Conflict { .. })) {
                self.0.announce_revocation(user).await;
            }
            result
        };

        match result {
            Ok(()) => Ok(true),
            Err(StorageError::Conflict { .. }) => Ok(false),
            Err(error) => Err(problem(error)),
        }
    }

    fn pages(&self) -> &'static [(&'static str, &'static str)] {
        &[
            ("/@me/blocks", "Blocked users"),
            ("/@me/mutes", "Muted users"),
            ("/@me/hidden", "Hidden posts"),
            ("/me/export", "Export your data"),
            ("/me/delete", "Delete your account"),
        ]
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
