//! Operator endpoints for invite and reset links.

use axum::extract::Path;
use axum::response::Response;
use seawall_accounts::Link;
use seawall_net::problem::Problem;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{ApiCall, created, deletions};

/// A secret link for one person.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AccountLink {
    /// To be appended to the feed's public URL.
    pub path: String,
    /// Seconds for which it works.
    pub expires_in: u64,
}

pub(super) async fn invite(call: ApiCall) -> Result<Response, Problem> {
    Ok(respond(call.api.accounts.invite_link().await?))
}

pub(super) async fn reset(Path(user_ref): Path<String>, call: ApiCall) -> Result<Response, Problem> {
    let user = deletions::resolve(&call, &user_ref).await?;
    Ok(respond(call.api.accounts.reset_link(user.to_sql()).await?))
}

fn respond(Link { path, lifetime }: Link) -> Response {
    created(AccountLink { path, expires_in: lifetime.as_secs() })
}
