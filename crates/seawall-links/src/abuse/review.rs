//! An administrator's decision on a link, and its route.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::{Extension, Json};
use seawall_net::body;
use seawall_net::openapi::Operation;
use seawall_net::problem::Problem;
use seawall_net::routes::Routes;
use seawall_policy::deadline::Deadline;

use super::{REASON_LEN_MAX, ReviewRequest};
use crate::api::{Api, Link, OnDomain, problem};
use crate::caller::Caller;
use crate::edit;
use crate::link::{LinkId, Review, StoredLink};
use crate::service::{LinkError, Service};

impl Service {
    /// Approves, holds or blocks a link. The caller must have the admin level. Idempotent.
    pub async fn review(
        &self,
        id: &LinkId,
        request: &ReviewRequest,
        caller: &Caller,
        deadline: Deadline,
    ) -> Result<StoredLink, LinkError> {
        let reason = edit::text("reason", &request.reason, REASON_LEN_MAX)?;
        let review = Some(Review { verdict: request.verdict, reason: reason.to_owned() });
        let change = |link: &mut StoredLink| {
            if link.review != review && request.version.is_some_and(|version| version != link.version) {
                return Err(LinkError::VersionConflict(link.version));
            }
            (link.review, link.follow_up) = (review.clone(), None);
            Ok(())
        };
        let link = self.modify(id, caller, deadline, &change).await?;
        let (verdict, key) = (request.verdict.as_str(), caller.key_id.as_deref());
        tracing::info!(link = %id, verdict, key, "link reviewed");
        Ok(link)
    }
}

pub(crate) fn routes(routes: &mut Routes<Arc<Api>>) {
    let operation = Operation::new(
        "put",
        "/api/v1/links/{code}/review",
        "reviewLink",
        "Approve, hold or block a link",
    )
    .description(
        "Needs the admin level. `GET /api/v1/links?state=held` lists the links that wait for a review.",
    );
    let operation = operation.query::<OnDomain>().body::<ReviewRequest>();
    routes.add(operation.returns::<Link>(200, "The reviewed link."), put_review);
}

async fn put_review(
    State(api): State<Arc<Api>>,
    Extension(deadline): Extension<Deadline>,
    caller: Caller,
    id: LinkId,
    request: Request,
) -> Result<Json<Link>, Problem> {
    let (head, body) = request.into_parts();
    let request = body::parse(&body::read(&head.headers, body, api.body_max).await?)?;
    let link = api.service.review(&id, &request, &caller, deadline).await.map_err(problem)?;
    Ok(Json(Link::new(link, &api.service)))
}
