//! `GET /api/v1/home`, the most frequent request. A page costs less than the request stack or a forwarded request, so
//! there are two shortcuts:
//!
//! - For a reader of this process, the page is served without the stack's layers.
//! - Requests for another process's readers are sent to it in batches. It serves those whose feeds are cached.
//!
//! A shortcut only ever produces a page. Every other outcome is left to the stack, which repeats the request.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Query, Request, State};
use axum::response::Response;
use bytes::Bytes;
use futures_util::future::join_all;
use http::{HeaderValue, Method, Uri};
use seawall_cluster::ownership::{Member, Route};
use seawall_net::problem::Problem;
use seawall_net::{auth, body};
use seawall_policy::deadline::Deadline;
use serde::Deserialize;
use tokio::time::timeout;
use utoipa::{IntoParams, ToSchema};

use super::problems::bad_request;
use super::{Api, ApiCall, InFlight, limit, tagged};
use crate::cluster::lanes::{self, BODY_MAX, MESSAGE_MAX};
use crate::cluster::{range_of, route};
use crate::home::FeedQuery;
use crate::home::cursor::Cursor;
use crate::home::encoded::EncodedPage;
use crate::storage::token_user;

pub(crate) const PATH: &str = "/api/v1/home";

/// How long one page may delay its batch. It is then forwarded alone.
const BATCH_WAIT_MAX: Duration = Duration::from_millis(50);
/// The deadline of a page in a batch: so much longer that the page is dropped before it would settle for a fallback.
const BATCH_DEADLINE: Duration = Duration::from_secs(5);

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct HomeParams {
    /// The maximum number of items.
    #[param(minimum = 1, maximum = 100, default = 20)]
    limit: Option<usize>,
    /// The `next` of the previous page.
    after: Option<String>,
    /// `latest` orders by time instead of by the ranking model.
    #[param(inline)]
    order: Option<Order>,
}

#[derive(Deserialize, PartialEq, ToSchema)]
#[serde(rename_all = "lowercase")]
#[schema(default = "ranked")]
enum Order {
    Ranked,
    Latest,
}

impl HomeParams {
    fn check(self) -> Result<FeedQuery, Problem> {
        let after = self.after.as_deref().map(Cursor::parse).transpose();
        Ok(FeedQuery {
            limit: limit(self.limit)?,
            after: after.map_err(|e| bad_request("bad_query", e.to_string()))?,
            latest: self.order == Some(Order::Latest),
        })
    }
}

/// The handler behind the stack.
pub(super) async fn home(mut call: ApiCall) -> Result<Response, Problem> {
    let params: HomeParams = call.query().await?;
    let user = call.require_user().await?;
    let page = call.service().deps().home_feeds.encoded_page(user, params.check()?, call.deadline).await;
    Ok(tagged(call.headers(), "application/json", page.json, page.etag))
}

/// Takes a shortcut, if there is one.
pub(crate) async fn try_shortcut(api: &Api, head: &http::request::Parts) -> Option<Response> {
    let token = auth::bearer(&head.headers).filter(|_| head.method == Method::GET)?;
    let (deps, deadline) = (api.service.deps(), *head.extensions.get::<Deadline>()?);
    let _in_flight = InFlight::new(&api.depth);
    let range = range_of(token_user(token)?);
    let page = match deps.ownership.route(range)? {
        Route::Local(_permit) => serve(api, token, &head.uri, deadline).await?,
        Route::Remote(owner) if owner.is_single_leader() || route::is_forwarded(&head.headers) => {
            return None;
        }
        Route::Remote(owner) => {
            let wait_max = deadline.remaining(deps.clock.now());
            let page = timeout(wait_max, fetch(api, &owner, token, &head.uri)).await.ok()??;
            let mut response = tagged(&head.headers, "application/json", page.json, page.etag);
            deps.ownership.add_hint(range, response.headers_mut());
            return Some(response);
        }
    };
    Some(tagged(&head.headers, "application/json", page.json, page.etag))
}

async fn serve(api: &Api, token: &str, uri: &Uri, deadline: Deadline) -> Option<EncodedPage> {
    let deps = api.service.deps();
    let query = Query::<HomeParams>::try_from_uri(uri).ok().filter(|_| *api.has_found_graph.borrow())?.0;
    let (query, user) = (query.check().ok()?, api.service.authenticate(token).await.ok()?);
    if let Some(page) = deps.home_feeds.unchanged_page(user, &query, deadline).await {
        return Some(page);
    }
    // Boxed, so that the common case has a small future.
    let page = Box::pin(deps.home_feeds.encoded_page(user, query, deadline));
    timeout(deadline.remaining(deps.clock.now()), page).await.ok()
}

/// A request is `TOKEN URI`. The reply is `ETAG JSON`, or empty if the request must be forwarded.
async fn fetch(api: &Api, owner: &Arc<Member>, token: &str, uri: &Uri) -> Option<EncodedPage> {
    let target = uri.path_and_query()?.as_str();
    let reply = api.page_lanes.send(owner, [token, " ", target].concat().into_bytes()).await.ok()?;
    let space = reply.iter().position(|byte| *byte == b' ')?;
    let etag = HeaderValue::from_maybe_shared(reply.slice(..space)).ok()?;
    Some(EncodedPage { json: reply.slice(space + 1..), etag })
}

/// Serves a batch of requests from another member.
pub(crate) async fn receive(State(api): State<Arc<Api>>, request: Request) -> Result<Vec<u8>, Problem> {
    let (head, body) = request.into_parts();
    let batch = body::read(&head.headers, body, BODY_MAX).await?.freeze();
    let serving = lanes::frames(batch).map(|message| timeout(BATCH_WAIT_MAX, serve_cached(&api, message)));
    let fits = |page: &EncodedPage| page.etag.len() + page.json.len() < MESSAGE_MAX;
    let pages = Vec::from_iter(join_all(serving).await.into_iter().map(|page| page.ok()?.filter(fits)));
    let mut response = Vec::with_capacity(pages.iter().flatten().map(|page| page.json.len() + 32).sum());
    for page in &pages {
        match page {
            Some(page) => lanes::put_frame(&mut response, &[page.etag.as_bytes(), b" ", &page.json]),
            None => lanes::put_frame(&mut response, &[]),
        }
    }
    Ok(response)
}

async fn serve_cached(api: &Api, message: Bytes) -> Option<EncodedPage> {
    let (token, target) = std::str::from_utf8(&message).ok()?.split_once(' ')?;
    let (deps, reader) = (api.service.deps(), token_user(token)?);
    let Route::Local(_permit) = deps.ownership.route(range_of(reader))? else { return None };
    let uri = Uri::from_maybe_shared(message.slice_ref(target.as_bytes())).ok();
    let uri = uri.filter(|_| deps.cache.is_built(reader))?;
    serve(api, token, &uri, Deadline::after(deps.clock.now(), BATCH_DEADLINE)).await
}
