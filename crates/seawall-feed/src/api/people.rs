//! API handlers for people search, suggestions and the list of mutes.

use std::sync::Arc;

use axum::response::Response;
use seawall_net::openapi::Operation;
use seawall_net::problem::Problem;
use seawall_net::routes::Routes;
use serde::Deserialize;
use utoipa::IntoParams;

use super::{Api, ApiCall, PageParams, limit, ok};
use crate::error::FeedError;
use crate::model::{Author, Timeline, User};

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct PeopleParams {
    /// Beginnings of words of a handle or name. Without it, the users are suggestions.
    #[param(max_length = 100)]
    q: Option<String>,
    /// The maximum number of items.
    #[param(minimum = 1, maximum = 100, default = 20)]
    limit: Option<usize>,
    /// The `next` of the previous page of a search.
    after: Option<String>,
}

pub(super) fn add_routes(routes: &mut Routes<Arc<Api>>) {
    let op = Operation::new("get", "/api/v1/people", "getPeople", "Search people, or suggest some to follow");
    routes.add(
        op.query::<PeopleParams>().returns::<Timeline<User>>(200, "A page. The first has the best matches."),
        people,
    );

    let op = Operation::new("get", "/api/v1/mutes", "getMutes", "List the users that the caller mutes");
    routes.add(op.query::<PageParams>().returns::<Timeline<Author>>(200, "A page, newest first."), mutes);
}

async fn people(mut call: ApiCall) -> Result<Response, Problem> {
    let params: PeopleParams = call.query().await?;
    let (user, limit) = (call.require_user().await?, limit(params.limit)?);
    let after = params.after.as_deref();
    if let Some(text) = &params.q {
        return Ok(ok(call.service().search_people(user, text, after, limit, call.deadline).await?));
    }

    if after.is_some() {
        return Err(FeedError::Invalid("after: pass the same `q` as for the previous page".to_owned()).into());
    }
    let items = call.service().suggest_people(user, limit, call.deadline).await?;
    Ok(ok(Timeline { items, next: None }))
}

async fn mutes(mut call: ApiCall) -> Result<Response, Problem> {
    let params: PageParams = call.query().await?;
    let (user, after, limit) = (call.require_user().await?, params.after()?, limit(params.limit)?);
    Ok(ok(call.service().list_users(user, "mutes", after, limit, call.deadline).await?))
}
