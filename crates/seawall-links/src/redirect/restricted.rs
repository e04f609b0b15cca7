//! Lets a visitor through a link's password and visit limit. Both are checked against the store, never the cache.

use http::StatusCode;
use seawall_net::problem::Problem;
use seawall_policy::deadline::Deadline;

use super::target::{Target, decide};
use crate::api::{problem, problems};
use crate::link::LinkId;
use crate::name::Name;
use crate::resolution::Resolution;
use crate::service::Service;
use crate::storage::StorageError;
use crate::visitor::Visit;

/// An attempt is repeated only if the link has changed during it.
const ATTEMPTS_MAX: usize = 4;

/// Returns the target once the visitor may be sent to it, having used up one visit if there is a limit.
pub(super) async fn admit(
    mut target: Target,
    visit: &Visit<'_>,
    password: Option<&str>,
    service: &Service,
    deadline: Deadline,
) -> Result<Target, Problem> {
    let code = Name::parse(visit.code).ok_or_else(problems::link_not_found)?;
    for _ in 0..ATTEMPTS_MAX {
        let id = LinkId { code: code.clone(), domain: target.domain.clone() };
        if passes(&id, &target, visit, password, service, deadline).await? {
            return Ok(target);
        }
        target = decide(Resolution::of(&service.reload(&code).await.map_err(problem)?), visit, service)?;
    }
    Err(problem(StorageError::Busy.into()))
}

/// `false` if `target` is out of date.
async fn passes(
    id: &LinkId,
    target: &Target,
    visit: &Visit<'_>,
    password: Option<&str>,
    service: &Service,
    deadline: Deadline,
) -> Result<bool, Problem> {
    if target.max_visits.is_some() && service.storage.shards().get(0).is_read_only() {
        return Err(crate::edge::cannot_count_visit());
    }
    if target.has_password {
        let Some(password) = password else {
            let message = "this link needs a password: POST it as the form field `password`";
            return Err(Problem::new(StatusCode::FORBIDDEN, "password_required", message));
        };
        let link = service.storage.find(id).await.map_err(|error| problem(error.into()))?;
        let current = link.filter(|link| link.version == target.version);
        let Some(hash) = current.and_then(|link| link.settings.password_hash) else { return Ok(false) };
        if !service.passwords.verify(password.to_owned(), hash, id, visit.address).await.map_err(problem)? {
            return Err(Problem::new(StatusCode::FORBIDDEN, "wrong_password", "the password is wrong"));
        }
    }
    let Some(max) = target.max_visits else { return Ok(true) };
    match service.storage.count_visit(id, target.version, max, deadline).await {
        Ok(()) => Ok(true),
        Err(StorageError::Conflict { .. }) => Ok(false),
        Err(StorageError::OutcomeUnknown) => {
            Err(Problem::outcome_unknown("the visit could not be confirmed; try again"))
        }
        Err(error) => Err(problem(error.into())),
    }
}
