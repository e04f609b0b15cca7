//! The operator endpoint that reports on cache warming.

use axum::response::Response;
use seawall_net::problem::Problem;

use super::{ApiCall, ok};

pub(super) async fn report(call: ApiCall) -> Result<Response, Problem> {
    Ok(ok(call.service().deps().home_feeds.ledger().report()))
}
