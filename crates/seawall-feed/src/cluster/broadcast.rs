//! Changes that every process must apply: an operator's commands, a logout, moderation, the deletion of an account,
//! and a celebrity's post.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use futures_util::future::join_all;
use http::Method;
use seawall_cluster::ownership::{CallError, Member, Ownership, View};
use seawall_net::body;
use seawall_net::problem::Problem;
use seawall_net::tasks::Tasks;
use seawall_policy::deadline::Deadline;
use serde::{Deserialize, Serialize};

use super::BROADCAST_PATH;
use crate::cache::message::Entry;
use crate::id::Id;
use crate::service::Service;
use crate::storage::UserFlag;

const CALL_TIMEOUT: Duration = Duration::from_secs(4);
const BODY_MAX: usize = 1_024;
/// Pause before a process that has joined asks for the pinned level again.
const ADOPT_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Each is safe to apply twice. The response is the process's pinned level.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Message {
    ClearCache,
    Pin(Option<u8>),
    /// Changes nothing.
    GetPin,
    /// Ends a deleted user's sessions, and drops the cached copies of their posts.
    ForgetUser(Id),
    /// Some of a user's tokens were revoked. Event streams end, and reconnect if theirs is still valid.
    EndSessions(Id),
    /// Changes nothing. Releases without moderation and locked accounts refuse it.
    CheckRelease,
    SetFlag {
        flag: UserFlag,
        user: Id,
        is_set: bool,
    },
    /// Some readers have lost an author's posts. A process confirms once its graph follower knows that.
    WithdrawPosts(Id),
    /// A post or share that is not fanned out.
    Announce(Entry),
}

/// Some process has not confirmed the change.
#[derive(Debug)]
pub(crate) struct Incomplete;

impl From<Incomplete> for Problem {
    fn from(_: Incomplete) -> Problem {
        let message = "some of the feed's processes did not confirm the change; repeat the request";
        Problem::outcome_unknown(message).with_code("unknown_outcome")
    }
}

/// Applies a change here and in every other process.
pub(crate) async fn send(service: &Service, message: Message) -> Result<(), Incomplete> {
    apply(service, message);
    send_to_others(&service.deps().ownership, message).await
}

pub(crate) async fn send_to_others(ownership: &Ownership, message: Message) -> Result<(), Incomplete> {
    let others = others(&ownership.view());
    let results = join_all(others.iter().map(|member| call(ownership, member, message))).await;
    if results.iter().all(Result::is_ok) { Ok(()) } else { Err(Incomplete) }
}

fn others(view: &View) -> Vec<Arc<Member>> {
    view.others().filter(|member| !member.is_single_leader()).cloned().collect()
}

async fn call(ownership: &Ownership, member: &Member, message: Message) -> Result<Option<u8>, CallError> {
    ownership.call_json(member, BROADCAST_PATH, &message, CALL_TIMEOUT, BODY_MAX).await
}

pub(super) async fn receive(
    State(service): State<Arc<Service>>,
    request: Request,
) -> Result<Json<Option<u8>>, Problem> {
    let (head, body) = request.into_parts();
    let message: Message = body::parse(&body::read(&head.headers, body, BODY_MAX).await?)?;
    apply(&service, message);

    let deadline = Deadline::after(service.deps().clock.now(), CALL_TIMEOUT);
    match message {
        Message::WithdrawPosts(author) => {
            service.deps().graph.sync(deadline).await?;
            // Again, for the pages that were served until the graph follower caught up.
            service.deps().home_feeds.remove_from_fallbacks(author);
        }
        Message::Announce(entry) => service.deps().home_feeds.announce(entry, deadline).await?,
        _ => {}
    }
    Ok(Json(service.deps().degradation.report().pinned))
}

fn apply(service: &Service, message: Message) {
    let deps = service.deps();
    match message {
        Message::ClearCache => {
            // The resulting misses do not count towards degradation.
            deps.degradation.restart_grace(deps.clock.now());
            deps.cache.clear();
        }
        Message::Pin(level) => {
            if let Err(error) = deps.degradation.pin(level, deps.clock.now()) {
                tracing::warn!(%error, "cannot pin the level of the other processes; the policies differ");
            }
        }
        Message::GetPin | Message::CheckRelease | Message::Announce(_) => {}
        Message::SetFlag { flag, user, is_set } => {
            deps.flags.set(flag, user, is_set);
            if flag == UserFlag::Suspended && is_set {
                service.end_sessions(user);
                deps.home_feeds.remove_from_fallbacks(user);
            }
        }
        Message::WithdrawPosts(author) => deps.home_feeds.remove_from_fallbacks(author),
        Message::EndSessions(user) => service.end_sessions(user),
        Message::ForgetUser(user) => {
            service.end_sessions(user);
            deps.home_feeds.forget_user(user);
            service.deletion_queued.notify_one();
        }
    }
}

/// A layer for `/-/degradation` that passes a new pin on to the other processes.
pub(crate) async fn spread_pin(
    State(service): State<Arc<Service>>,
    request: Request,
    next: Next,
) -> Result<Response, Problem> {
    let is_pin = request.method() == Method::PUT;
    let response = next.run(request).await;
    if is_pin && response.status().is_success() {
        send(&service, Message::Pin(service.deps().degradation.report().pinned)).await?;
    }
    Ok(response)
}

/// Takes over the pin of the oldest member whenever this process joins, because it has missed the broadcasts until then.
pub(crate) async fn adopt_pins(service: Arc<Service>, tasks: Tasks) {
    let (mut views, mut adopted_as) = (service.deps().ownership.subscribe(), None);
    let own_number = |view: &View| view.own().map(|own| own.number());
    loop {
        let Ok((own, others)) = views
            .wait_for(|view| own_number(view) != adopted_as)
            .await
            .map(|view| (own_number(&view), others(&view)))
        else {
            return;
        };
        let oldest =
            others.iter().filter(|other| Some(other.number()) < own).min_by_key(|other| other.number());
        if let Some(oldest) = oldest {
            let before = service.deps().degradation.report().pinned;
            match call(&service.deps().ownership, oldest, Message::GetPin).await {
                // Unless a newer broadcast has overtaken the response.
                Ok(level) if service.deps().degradation.report().pinned == before => {
                    apply(&service, Message::Pin(level));
                }
                Ok(_) => {}
                Err(_) if tasks.sleep(ADOPT_RETRY_DELAY).await => continue,
                Err(_) => return,
            }
        }
        adopted_as = own;
    }
}
