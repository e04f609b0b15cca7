//! Whether this process can rely on its view, and whether it is fit to own ranges.

use super::databases::{FIRST, UNDIVIDED};
use super::{Ownership, RANGES, Range, View};
use crate::lease::TTL;

impl Ownership {
    /// Why the view cannot be relied on at this instant. The process is not ready while there is a reason. One of several
    /// databases that is away for all processes is none.
    #[must_use]
    pub fn problem(&self) -> Option<&'static str> {
        let view = self.view();
        self.store_problem(&view).or_else(|| self.member_problem(&view))
    }

    fn store_problem(&self, view: &View) -> Option<&'static str> {
        let now = self.0.lease.clock.coarse();
        let problem_of = |database: usize| match &view.observed[database] {
            _ if self.0.lease_in(database).is_held() => None,
            observed if observed.own.is_some() => Some("cannot renew the lease in the store"),
            observed => (now >= observed.current_until).then_some("cannot reach the store"),
        };

        let problem = deciding(view).find_map(problem_of)?;
        let health = self.0.health();
        let is_usable =
            |database| problem_of(database).is_none() && !health.stepped_down_in.contains(&database);
        (!deciding(view).any(is_usable)).then_some(problem)
    }

    fn member_problem(&self, view: &View) -> Option<&'static str> {
        let now = self.0.lease.clock.coarse();
        let is_isolated =
            view.observed.iter().any(|observed| observed.is_isolated && now < observed.current_until);
        let is_member = view.own.is_some();
        let has_only_followers = view.members.iter().all(|member| member.is_follower_only);
        let is_unowned = !is_member && !self.has_resigned() && view.members.is_empty();

        let health = self.0.health();
        let problems = [
            (!health.has_seen_peers, "waiting for another process to renew its lease, or for it to expire"),
            (health.cannot_claim, "cannot claim the ranges in the store"),
            (is_isolated, "cannot reach the other processes"),
            (!is_member && view.members.len() >= RANGES, "256 processes share the store already"),
            (is_member && has_only_followers, "waiting for a process that is not follower_only"),
            (is_unowned, "cannot write the lease to the store"),
        ];
        problems.into_iter().find_map(|(is_present, problem)| is_present.then_some(problem))
    }

    /// Whether the database of `range` has been away for longer than a switchover takes, while another responds. Refuse
    /// its requests at once then, or they would fill the process while they wait for an owner.
    #[must_use]
    pub fn is_unavailable(&self, range: Range) -> bool {
        let now = self.0.lease.clock.coarse();
        let view = self.view();
        let own = &view.observed[view.ranges[range.index()].database];
        now >= own.current_until + TTL
            && deciding(&view).any(|other| now < view.observed[other].current_until)
    }

    /// Whether this process has lost its lease in one of several databases, or cannot get one.
    pub(super) fn lacks_database(&self) -> bool {
        let view = self.view();
        let health = self.0.health();
        let is_lacking = |database: usize| {
            let lease = self.0.lease_in(database);
            !lease.is_held() && (lease.until().is_some() || health.failing_in.contains(&database))
        };
        view.division != UNDIVIDED && deciding(&view).any(is_lacking)
    }
}

/// The databases whose layouts are in use.
fn deciding(view: &View) -> std::ops::Range<usize> {
    FIRST..if view.division == UNDIVIDED { 1 } else { view.observed.len() }
}
