//! `POST /api/v1/bulk`: many creates, updates and deletes in one request.
//!
//! The operations are independent and run concurrently, so that they share the store's commits.

use std::collections::HashSet;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::{Extension, Json};
use futures_util::future::join_all;
use seawall_net::problem::Problem;
use seawall_net::{body, idempotency};
use seawall_policy::deadline::Deadline;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::import::BODY_MAX;
use super::problems::bad_request;
use super::{Api, CreateLink, ItemError, Link, problem};
use crate::caller::Caller;
use crate::edit::LinkUpdate;
use crate::link::{LinkId, StoredLink};
use crate::service::{LinkError, Service};

/// Well below the default of `links.store_in_flight_max`.
pub const OPERATIONS_MAX: usize = 100;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct BulkRequest {
    /// At most 100, each for a different link.
    pub operations: Vec<BulkOperation>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, rename_all = "snake_case")]
pub enum BulkOperation {
    Create(CreateLink),
    Update { code: String, domain: Option<String>, set: LinkUpdate },
    Delete { code: String, domain: Option<String> },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BulkResponse {
    /// In the order of the request.
    pub results: Vec<BulkResult>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BulkResult {
    /// The HTTP status that the operation would have got alone.
    pub status: u16,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub link: Option<Link>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<ItemError>,
}

impl BulkOperation {
    /// [`LinkError::NotFound`] for a create without an alias.
    fn id(&self, service: &Service) -> Result<LinkId, LinkError> {
        let (code, domain) = match self {
            BulkOperation::Create(create) => (create.alias.as_deref().unwrap_or_default(), &create.domain),
            BulkOperation::Update { code, domain, .. } | BulkOperation::Delete { code, domain } => {
                (code.as_str(), domain)
            }
        };
        service.domains.id(code, domain.as_deref())
    }

    async fn run(
        &self,
        key: Option<String>,
        service: &Service,
        caller: &Caller,
        deadline: Deadline,
    ) -> Result<(u16, Option<StoredLink>), LinkError> {
        Ok(match self {
            BulkOperation::Create(create) => {
                let request = create.to_request(key.as_deref(), caller.clone());
                (201, Some(service.shorten(request, deadline).await?.link))
            }
            BulkOperation::Update { set, .. } => {
                (200, Some(service.update(&self.id(service)?, set, caller, deadline).await?))
            }
            BulkOperation::Delete { .. } => {
                service.delete(&self.id(service)?, caller, deadline).await?;
                (204, None)
            }
        })
    }
}

pub(super) async fn bulk(
    State(api): State<Arc<Api>>,
    Extension(deadline): Extension<Deadline>,
    caller: Caller,
    request: Request,
) -> Result<Json<BulkResponse>, Problem> {
    let (service, (head, body)) = (&*api.service, request.into_parts());
    let key = idempotency::key(&head.headers)?;
    let BulkRequest { operations } = body::parse(&body::read(&head.headers, body, BODY_MAX).await?)?;
    if operations.len() > OPERATIONS_MAX {
        let message =
            format!("operations: send at most {OPERATIONS_MAX} in one request, not {}", operations.len());
        return Err(bad_request("bad_body", message));
    }
    let mut seen = HashSet::new();
    if let Some(id) =
        operations.iter().flat_map(|operation| operation.id(service)).find(|id| !seen.insert(id.clone()))
    {
        return Err(bad_request(
            "bad_body",
            format!("operations: {id} occurs twice; send one operation per link"),
        ));
    }
    // A client's own key cannot contain a line feed, so these cannot collide with one.
    let running = operations.iter().enumerate().map(|(index, operation)| {
        operation.run(key.map(|key| format!("{key}\n{index}")), service, &caller, deadline)
    });
    let results = join_all(running).await.into_iter().map(|result| match result.map_err(problem) {
        Ok((status, link)) => {
            BulkResult { status, link: link.map(|link| Link::new(link, service)), error: None }
        }
        Err(problem) => {
            BulkResult { status: problem.status.as_u16(), link: None, error: Some(problem.into()) }
        }
    });
    Ok(Json(BulkResponse { results: results.collect() }))
}
