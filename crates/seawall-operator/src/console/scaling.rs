//! Scaling groups, their decisions, advice, and the actions that wait for approval.

use askama::Template;
use axum::response::Response;
use futures_util::TryFutureExt;
use futures_util::future::join;
use seawall_net::access::Level;

use super::page::{Page, in_time};
use super::view::{self, Badge, Tone};
use crate::scaling::{Advice, AdviceState, Approval, ApprovalState, Decision, GroupStatus, Outcome};

const DECISIONS_MAX: usize = 50;

#[derive(Template)]
#[template(path = "scaling.html")]
struct ScalingPage<'a> {
    page: &'a Page,
    groups: Vec<GroupStatus>,
    advice: Vec<Advice>,
    decisions: Result<Vec<Decision>, String>,
    approvals: Result<Vec<Approval>, String>,
    may_approve: bool,
}

pub(super) async fn show(page: &Page) -> Response {
    let scaling = &page.console.scaling;
    let decisions = in_time(scaling.decisions().map_err(|problem| problem.message));
    let (decisions, approvals) =
        join(decisions, in_time(scaling.approvals().map_err(|problem| problem.message))).await;
    let (groups, advice, may_approve) =
        (scaling.groups(), scaling.advice(), page.may_change("operator", Level::Admin));
    page.live("Scaling", &ScalingPage { page, groups, advice, decisions, approvals, may_approve })
}

fn outcome(outcome: &Outcome) -> Badge {
    let tone = match outcome {
        Outcome::Done => Tone::Good,
        Outcome::Failed => Tone::Bad,
        _ => Tone::Plain,
    };
    tone.badge(outcome.name())
}

fn advice_state(state: &AdviceState) -> Badge {
    let tone = match state {
        AdviceState::Firing => Tone::Warn,
        AdviceState::Ok => Tone::Good,
        AdviceState::Unknown => Tone::Unknown,
    };
    tone.badge(state.name())
}

fn approval_state(state: &ApprovalState) -> Badge {
    let tone = match state {
        ApprovalState::Pending => Tone::Warn,
        ApprovalState::Done => Tone::Good,
        ApprovalState::Failed => Tone::Bad,
        _ => Tone::Plain,
    };
    tone.badge(state.name())
}

fn instances(count: &Option<u32>) -> String {
    count.map_or_else(|| "unknown".to_owned(), |count| count.to_string())
}
