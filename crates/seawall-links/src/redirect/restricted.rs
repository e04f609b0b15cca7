//! Lets a visitor through a link's password and visit limit. Both are checked against the store, never the cache.
//!
//! A balancer may retry or hedge a visit. Its attempts share an id, which becomes the idempotency key of the count, so
//! they use up one visit together. A replay skips only the count: it is decided again on the link as stored now.

use http::StatusCode;
use seawall_net::problem::Problem;
use seawall_policy::deadline::Deadline;
use seawall_store::IdempotencyKey;
use siphasher::sip128::SipHasher24;

use super::target::{Target, decide};
use crate::api::{problem, problems};
use crate::link::LinkId;
use crate::name::Name;
use crate::resolution::Resolution;
use crate::service::Service;
use crate::storage::StorageError;
use crate::visitor::Visit;

/// An attempt is repeated only for a replay, or if the link has changed during it.
const ATTEMPTS_MAX: usize = 4;
/// How long a counted id is honoured. By default, a balancer retries for at most this long.
const REPLAY_WINDOW_MS: i64 = 60_000;

enum Count {
    /// A visit was used up, or the link has no limit.
    Passed,
    /// Another attempt of the request has used one up.
    Replayed,
    /// The target is out of date.
    Outdated,
}

/// Returns the target once the visitor may be sent to it, having used up one visit if there is a limit.
pub(super) async fn admit(
    mut target: Target,
    visit: &Visit<'_>,
    password: Option<&str>,
    service: &Service,
    deadline: Deadline,
) -> Result<Target, Problem> {
    let mut replayed: Option<LinkId> = None;
    for _ in 0..ATTEMPTS_MAX {
        let id = link_id(&target, visit)?;
        if target.max_visits.is_some() && service.storage.shards().get(0).is_read_only() {
            return Err(crate::edge::cannot_count_visit());
        }

        if check_password(&id, &target, visit, password, service).await? {
            if replayed.as_ref() == Some(&id) {
                return Ok(Target { is_replay: true, ..target });
            }
            match count(&id, &target, visit, service, deadline).await? {
                Count::Passed => return Ok(target),
                Count::Replayed => replayed = Some(id.clone()),
                Count::Outdated => {}
            }
        }
        target = decide(Resolution::of(&service.reload(&id.code).await.map_err(problem)?), visit, service)?;
    }
    Err(problem(StorageError::Busy.into()))
}

/// Refuses a link that has no visit left, unless another attempt of this request has used one.
pub(super) async fn check_exhausted(
    target: &Target,
    visit: &Visit<'_>,
    service: &Service,
) -> Result<(), Problem> {
    if target.is_exhausted && !was_counted_recently(&link_id(target, visit)?, visit, service).await? {
        return Err(problems::link_expired());
    }
    Ok(())
}

/// `false` if `target` is out of date.
async fn check_password(
    id: &LinkId,
    target: &Target,
    visit: &Visit<'_>,
    password: Option<&str>,
    service: &Service,
) -> Result<bool, Problem> {
    if !target.has_password {
        return Ok(true);
    }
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
    Ok(true)
}

async fn count(
    id: &LinkId,
    target: &Target,
    visit: &Visit<'_>,
    service: &Service,
    deadline: Deadline,
) -> Result<Count, Problem> {
    let Some(max) = target.max_visits else { return Ok(Count::Passed) };
    if target.is_exhausted {
        check_exhausted(target, visit, service).await?;
        return Ok(Count::Replayed);
    }

    let key = idempotency_key(id, visit, service);
    let mut counted = service.storage.count_visit(id, target.version, max, key, deadline).await;
    // The store keeps a key for a day. After the window, the request is a new visit.
    if counted == Ok(false) && !was_counted_recently(id, visit, service).await? {
        counted = service.storage.count_visit(id, target.version, max, None, deadline).await;
    }

    match counted {
        Ok(true) => Ok(Count::Passed),
        Ok(false) => Ok(Count::Replayed),
        Err(StorageError::Conflict { .. }) => Ok(Count::Outdated),
        Err(StorageError::OutcomeUnknown) => {
            Err(Problem::outcome_unknown("the visit could not be confirmed; try again"))
        }
        Err(error) => Err(problem(error.into())),
    }
}

async fn was_counted_recently(id: &LinkId, visit: &Visit<'_>, service: &Service) -> Result<bool, Problem> {
    let Some(key) = idempotency_key(id, visit, service) else { return Ok(false) };
    let counted_at = service.storage.visit_counted_at(&key).await.map_err(|error| problem(error.into()))?;
    Ok(counted_at.is_some_and(|at| service.clock.wall().0 - at.0 <= REPLAY_WINDOW_MS))
}

fn idempotency_key(id: &LinkId, visit: &Visit<'_>, service: &Service) -> Option<IdempotencyKey> {
    // The scope of a create's key never starts with a NUL.
    let scope = format!("\0{}\0{id}", visit.id()?);
    let key = SipHasher24::new_with_key(&service.secret).hash(scope.as_bytes()).as_bytes();
    Some(IdempotencyKey { hk: service.storage.hk(&id.code), key, fingerprint: 0 })
}

fn link_id(target: &Target, visit: &Visit<'_>) -> Result<LinkId, Problem> {
    let code = Name::parse(visit.code).ok_or_else(problems::link_not_found)?;
    Ok(LinkId { code, domain: target.domain.clone() })
}
