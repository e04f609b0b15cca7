//! Has a logged-in user confirm an action that cannot be undone.

use http::StatusCode;
use http::request::Parts;
use seawall_net::access::ClientAddr;
use seawall_net::problem::Problem;

use crate::identities::is_identity;
use crate::{Accounts, UserId};

impl Accounts {
    /// Whether [`Accounts::confirm`] takes the user's password. A user of single sign-on or of a token has none.
    pub async fn confirms_by_password(&self, user: UserId) -> Result<bool, Problem> {
        Ok(self.usable_password(user).await?.is_some())
    }

    /// Checks that `input` is the user's password, or without one their `name`. It counts as an attempt to log in.
    pub async fn confirm(
        &self,
        user: UserId,
        name: &str,
        input: &str,
        request: &Parts,
    ) -> Result<(), Problem> {
        let name = self.directory.normalize(name);
        let Some(hash) = self.usable_password(user).await? else {
            let is_name = self.directory.normalize(input) == name;
            return is_name
                .then_some(())
                .ok_or_else(|| Problem::bad_request(format!("type {name} to confirm")));
        };
        if input.is_empty() {
            return Err(Problem::bad_request("enter your password to confirm"));
        }

        let client = request.extensions.get::<ClientAddr>().and_then(ClientAddr::rate_key);
        if !self.verify(&name, input, Some(hash), client).await? {
            return Err(Problem::new(StatusCode::FORBIDDEN, "wrong_password", "the password is wrong"));
        }
        Ok(())
    }

    async fn usable_password(&self, user: UserId) -> Result<Option<String>, Problem> {
        Ok(self.password_hash(user).await?.filter(|hash| self.has_passwords() && !is_identity(hash)))
    }
}
