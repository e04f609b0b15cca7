//! The proposals that wait for an admin, in one record that every operator changes by compare-and-set.
//!
//! Each transition names the state that it starts from, so an action starts at most once.

use http::StatusCode;
use seawall_net::problem::Problem;
use seawall_policy::Wall;

use super::{Approval, ApprovalState};
use crate::Context;
use crate::records::{Condition, PREFIX, RecordError};

const KEY: &str = "scaling/approvals";
const APPROVALS_MAX: usize = 40;
const ATTEMPTS_MAX: usize = 3;

/// Newest first, with the record's version.
pub(super) async fn load(context: &Context) -> Result<(Vec<Approval>, u64), Problem> {
    let Some(record) = context.records.get(KEY).await.map_err(unavailable)? else {
        return Ok((Vec::new(), 0));
    };
    let damaged = |_| Problem::unavailable(format!("the registry key {PREFIX}{KEY} is damaged; delete it"));
    let mut approvals: Vec<Approval> = serde_json::from_value(record.value).map_err(damaged)?;
    expire(&mut approvals, context.host.clock.wall());
    Ok((approvals, record.version))
}

fn expire(approvals: &mut [Approval], now: Wall) {
    let has_waited = |approval: &&mut Approval| {
        matches!(approval.state, ApprovalState::Pending | ApprovalState::Approved)
            && approval.expires_at <= now.0
    };
    approvals.iter_mut().filter(has_waited).for_each(|approval| approval.state = ApprovalState::Expired);
}

/// Applies `edit` to the current list and saves the result. With `is_fenced`, only the lease holder succeeds.
pub(super) async fn update(
    context: &Context,
    is_fenced: bool,
    edit: &(dyn Fn(&mut Vec<Approval>) -> Result<Approval, Problem> + Sync),
) -> Result<Approval, Problem> {
    for _ in 0..ATTEMPTS_MAX {
        let (mut approvals, version) = load(context).await?;
        let edited = edit(&mut approvals)?;
        approvals.truncate(APPROVALS_MAX);
        let value = serde_json::to_value(approvals).map_err(|error| Problem::internal(&error.to_string()))?;
        match context.records.put(KEY, &value, Condition { is_fenced, version: Some(version) }).await {
            Err(RecordError::Conflict) => {}
            Err(error @ RecordError::Registry(_)) => return Err(Problem::outcome_unknown(error.to_string())),
            saved => return saved.map(|_| edited).map_err(unavailable),
        }
    }
    Err(unavailable(RecordError::Conflict))
}

/// Moves the approval `id` from one of the states `from` to `to`.
pub(super) fn advance(
    approvals: &mut [Approval],
    id: &str,
    from: &[ApprovalState],
    (to, result): (ApprovalState, &str),
) -> Result<Approval, Problem> {
    let approval = approvals.iter_mut().find(|approval| approval.id == id);
    let approval = approval.ok_or_else(|| Problem::not_found("no proposal has this id"))?;
    if !from.contains(&approval.state) {
        let message = format!("the proposal is {}", approval.state.name());
        return Err(Problem::new(StatusCode::CONFLICT, "not_pending", message));
    }
    (approval.state, approval.result) = (to, result.to_owned());
    Ok(approval.clone())
}

pub(super) fn unavailable(error: RecordError) -> Problem {
    Problem::unavailable(error.to_string())
}

#[cfg(test)]
mod tests {
    use ApprovalState::{Approved, Expired, Pending, Running};

    use super::*;

    #[test]
    fn proposal_that_has_not_started_expires() {
        for (state, now, expected) in
            [(Pending, 9, Pending), (Pending, 10, Expired), (Approved, 10, Expired), (Running, 10, Running)]
        {
            let mut approvals = [Approval { id: "a".into(), expires_at: 10, state, ..Approval::default() }];
            expire(&mut approvals, Wall(now));
            assert_eq!(approvals[0].state, expected);
            assert_eq!(advance(&mut approvals, "a", &[Pending], (Approved, "")).is_ok(), expected == Pending);
        }
    }
}
