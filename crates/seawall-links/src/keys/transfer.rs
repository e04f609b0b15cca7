//! Gives a link another owner.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::{Extension, Json};
use http::StatusCode;
use seawall_net::body;
use seawall_net::openapi::Operation;
use seawall_net::problem::Problem;
use seawall_net::routes::Routes;
use seawall_policy::deadline::Deadline;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::table::Table;
use super::{Key, KeyState, is_id};
use crate::api::{Api, Link, OnDomain, problem};
use crate::caller::Caller;
use crate::edit::invalid;
use crate::link::{LinkId, StoredLink};
use crate::service::{LinkError, Service};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Transfer {
    /// The id of an API key, or `null` for no owner.
    // The attribute makes the field required, so that `{}` removes no owner.
    #[serde(deserialize_with = "Option::deserialize")]
    #[schema(required = true)]
    pub owner: Option<String>,
}

impl Key {
    pub(crate) fn can_own_links_on(&self, host: &str) -> bool {
        self.state != KeyState::Revoked && self.domain.as_deref().is_none_or(|only| only == host)
    }
}

/// Reads the link to transfer. The caller must have the admin level.
pub(crate) async fn authorize(
    service: &Service,
    id: &LinkId,
    caller: &Caller,
) -> Result<StoredLink, Problem> {
    if !caller.manages_keys(service).await? {
        let message = "changing a link's owner needs an admin key or a token";
        return Err(Problem::new(StatusCode::UNAUTHORIZED, "token_required", message));
    }
    service.get(id, caller).await.map_err(problem)
}

/// Call [`authorize`] first. Idempotent.
pub(crate) async fn set_owner(
    service: &Service,
    id: &LinkId,
    owner: Option<&str>,
    caller: &Caller,
    deadline: Deadline,
) -> Result<StoredLink, LinkError> {
    if let Some(owner) = owner {
        let key = if is_id(owner) { Table::of(service).find(owner).await? } else { None };
        let key = key.ok_or_else(|| invalid("owner", "there is no key with this id"))?;
        if !key.can_own_links_on(service.domains.host(id)) {
            return Err(invalid("owner", "the key is revoked, or limited to another domain"));
        }
    }

    let change = |link: &mut StoredLink| {
        link.owner = owner.map(str::to_owned);
        Ok(())
    };
    let link = service.modify(id, caller, deadline, &change).await?;
    tracing::info!(link = %id, owner, key = caller.key_id.as_deref(), "link transferred");
    Ok(link)
}

pub(crate) fn routes(routes: &mut Routes<Arc<Api>>) {
    let operation =
        Operation::new("put", "/api/v1/links/{code}/owner", "transferLink", "Change a link's owner");
    let operation = operation.description("Needs the admin level.").query::<OnDomain>().body::<Transfer>();
    routes.add(operation.returns::<Link>(200, "The link."), put_owner);
}

async fn put_owner(
    State(api): State<Arc<Api>>,
    Extension(deadline): Extension<Deadline>,
    caller: Caller,
    id: LinkId,
    request: Request,
) -> Result<Json<Link>, Problem> {
    let (head, body) = request.into_parts();
    let body = body::read(&head.headers, body, api.body_max).await?;
    authorize(&api.service, &id, &caller).await?;

    let Transfer { owner } = body::parse(&body)?;
    let link = set_owner(&api.service, &id, owner.as_deref(), &caller, deadline).await.map_err(problem)?;
    Ok(Json(Link::new(link, &api.service)))
}
