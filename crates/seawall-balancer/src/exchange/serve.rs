//! Answers a request from a route's `files`.

use std::sync::Arc;

use http::StatusCode;
use seawall_net::problem::Problem;
use seawall_policy::{Mono, Outcome};
use seawall_proxy::content::Content;
use seawall_proxy::handler::{Decision, End};
use seawall_proxy::{Reply, Request};

use super::outcome::Refusal;
use super::routed::Routed;
use super::variables::split_target;
use super::{Records, RequestSession, Resumed, Stop, View, rewrite, rules, target};
use crate::access_log::Completion;
use crate::config::Timeout;
use crate::metrics::RequestOutcome;
use crate::static_files::{Found, Pending, Served, Site};

/// `None` if there is no such file and the route has a backend to fall back to.
pub(super) fn file(
    routed: &Routed<'_>,
    site: &Arc<Site>,
    request: &Request,
    records: &mut Records,
) -> Result<Option<Decision<RequestSession>>, Stop> {
    let found = match routed.resumed.and_then(|resumed| resumed.found.clone()) {
        Some(found) => Ok(found),
        None => {
            let target = target::rewritten(&routed.route.config, &routed.variables(request))?;
            site.look_up(request, split_target(&target).0, routed.now)
        }
    };

    match found {
        Ok(found) if found.is_missing() && !routed.route.pools.is_empty() => Ok(None),
        Ok(found) => respond(routed, &found, request, records).map(Some),
        Err(pending) => wait(routed, pending, request, records).map(Some),
    }
}

/// Applies the rules on the file that `index` or `try` has led to.
fn check_file(routed: &Routed<'_>, found: &Found, request: &Request) -> Result<(), Refusal> {
    let Found::File(asset) = found else { return Ok(()) };
    let Some(file) = &asset.other_path else { return Ok(()) };

    let target = target::rewritten(&routed.route.config, &routed.variables(request))?;
    let (searched, _) = split_target(&target);
    let table = &routed.view.table;
    let listener = &routed.client.listener;
    if routed.route.host_is_restricted
        && let Some(alias) = table.file_alias(routed.route_index, searched, file, request, listener)
    {
        rules::check_alias(routed, &alias, request)?;
    }

    if table.withholds_file(routed.route_index, searched, file, asset.is_index, request, listener) {
        let message = "the route for the index or fallback file's own path does not serve that file";
        let problem = Problem::new(StatusCode::FORBIDDEN, "forbidden", message);
        return Err(Refusal::with(RequestOutcome::Denied, problem));
    }
    Ok(())
}

fn wait(
    routed: &Routed<'_>,
    pending: Pending,
    request: &Request,
    records: &mut Records,
) -> Result<Decision<RequestSession>, Stop> {
    let permits = routed.admit(request)?;
    let host = routed.view.balancer.host.as_ref().ok_or_else(|| Refusal::new(RequestOutcome::NoBackends))?;
    let tasks = host.tasks.clone();

    let mut resumed = Resumed::new(routed, records);
    Ok(Decision::Await(Box::pin(async move {
        let _permits = permits;
        resumed.found = Some(pending.finish(&tasks).await);
        resumed
    })))
}

fn respond(
    routed: &Routed<'_>,
    found: &Found,
    request: &Request,
    records: &mut Records,
) -> Result<Decision<RequestSession>, Stop> {
    let Routed { view, route, now, .. } = *routed;
    let permits = routed.admit(request)?;
    check_file(routed, found, request)?;

    let Served { mut reply, parts, encoder } = found.respond(request, route.config.compress.as_ref());
    if let Some(identity) = routed.identity() {
        identity.set_cookies(&mut reply.fields);
    }
    rewrite::response(route, reply.status, &mut reply.fields);

    let started = routed.resumed.map_or(now, |resumed| resumed.started);
    view.balancer.metrics.http.record(reply.status, Some(now.since(started)));
    records.trace.set_status(reply.status);
    let transfer = Transfer { status: reply.status, started, records: std::mem::take(records) };
    if parts.is_empty() {
        transfer.finish(view, End::Complete, reply.body.len() as u64, now);
        return Ok(Decision::Reply(reply));
    }

    let idle_timeout = Timeout::or(route.config.idle_timeout, view.table.config.idle_timeout);
    let permit = permits.into_stream();
    let view = view.clone();
    let on_end = move |end: End, bytes: u64, now: Mono| {
        drop(permit);
        transfer.finish(&view, end, bytes, now);
    };
    let Reply { status, fields, .. } = reply;
    Ok(Decision::Serve(Box::new(Content {
        status,
        fields,
        parts,
        encoder,
        idle_timeout,
        on_end: Some(Box::new(on_end)),
    })))
}

/// A response that is yet to be counted and logged.
struct Transfer {
    status: StatusCode,
    started: Mono,
    records: Records,
}

impl Transfer {
    fn finish(self, view: &View, end: End, bytes: u64, now: Mono) {
        let (outcome, result) = match end {
            End::Complete if self.status.is_server_error() => (Outcome::Failed, RequestOutcome::Failed),
            End::Complete => (Outcome::Success, RequestOutcome::Responded),
            End::Broken => (Outcome::Failed, RequestOutcome::Broken),
            End::TimedOut | End::Abandoned => (Outcome::Abandoned, RequestOutcome::Abandoned),
        };
        view.balancer.metrics.record_request(result);

        if let (Some(log), Some(log_info)) = (&view.balancer.log, self.records.log_info) {
            let completion = Completion {
                status: Some(self.status),
                outcome: Some(outcome),
                attempts: 0,
                latency: now.since(self.started),
                bytes,
                trace: self.records.trace.ids(),
            };
            log.record(*log_info, &completion, None);
        }
    }
}
