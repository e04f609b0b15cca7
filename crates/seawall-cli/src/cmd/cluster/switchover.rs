//! Moves a primary off a host.
//!
//! `apply` reaches Patroni over ssh, because it needs no other port. `remove` goes through the registry, because its host
//! may be dead.

use super::members::registry::repeat_until;
use crate::exit::Failure;

/// A running server.
pub(super) struct Member {
    pub(super) name: String,
    pub(super) role: Role,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Primary,
    SynchronousStandby,
    Standby,
}

/// One Patroni cluster.
pub(super) trait Patroni {
    fn members(&self) -> Result<Vec<Member>, Failure>;

    /// Asks for a switchover, which may happen whatever the result.
    fn request(&self, successor: &str) -> Result<(), Failure>;
}

/// Returns once another server than `host` is the primary. `allowed` may take over, the preferred one first.
///
/// The recovery from an earlier failure and the switchover each have their own time limit.
pub(super) fn run(patroni: &dyn Patroni, host: &str, allowed: &[&str]) -> Result<(), Failure> {
    repeat_until(&format!("the database is ready to do without {host} (see `patronictl list`)"), || {
        Ok(next_step(&patroni.members()?, host, allowed)? != Step::AwaitPrimary)
    })?;

    repeat_until(&format!("another host than {host} is the primary (see `patronictl list`)"), || {
        match next_step(&patroni.members()?, host, allowed)? {
            Step::AwaitPrimary => Ok(false),
            Step::Promote(successor) => patroni.request(successor).map(|()| false),
            Step::Done => Ok(true),
        }
    })
}

#[derive(Debug, PartialEq, Eq)]
enum Step<'a> {
    AwaitPrimary,
    Promote(&'a str),
    Done,
}

fn next_step<'a>(members: &[Member], host: &str, allowed: &[&'a str]) -> Result<Step<'a>, Failure> {
    let Some(primary) = members.iter().find(|member| member.role == Role::Primary) else {
        return Ok(Step::AwaitPrimary);
    };
    if primary.name != host {
        return Ok(Step::Done);
    }

    let none = || Failure::Failed("no standby in its region can take over".to_owned());
    successor(members, allowed).map(Step::Promote).ok_or_else(none)
}

/// Patroni promotes only a synchronous standby, if there is one.
fn successor<'a>(members: &[Member], allowed: &[&'a str]) -> Option<&'a str> {
    let is_synchronous = members.iter().any(|member| member.role == Role::SynchronousStandby);
    let role = if is_synchronous { Role::SynchronousStandby } else { Role::Standby };
    let eligible = Vec::from_iter(members.iter().filter(|it| it.role == role).map(|it| it.name.as_str()));
    allowed.iter().copied().find(|name| eligible.contains(name))
}

#[cfg(test)]
mod tests {
    use super::Role::{Primary, Standby, SynchronousStandby};
    use super::*;

    #[test]
    fn switchover_begins_once_there_is_a_primary_and_a_successor() {
        let members = [("a", Primary), ("b", SynchronousStandby)]
            .map(|(name, role)| Member { name: name.into(), role });
        assert_eq!(next_step(&members[1..], "a", &["b"]).ok(), Some(Step::AwaitPrimary));
        assert_eq!(next_step(&members[..1], "a", &["b"]).ok(), None);
        assert_eq!(next_step(&members, "a", &["b"]).ok(), Some(Step::Promote("b")));
        assert_eq!(next_step(&members, "b", &["a"]).ok(), Some(Step::Done));
    }

    #[test]
    fn the_primary_moves_to_the_first_allowed_standby_that_patroni_would_promote() {
        let members =
            [("a", Primary), ("b", Standby), ("remote", SynchronousStandby), ("c", SynchronousStandby)]
                .map(|(name, role)| Member { name: name.into(), role });
        assert_eq!(successor(&members, &["a", "b", "c", "remote"]), Some("c"));
        assert_eq!(successor(&members[..3], &["b", "c", "remote"]), Some("remote"));
        assert_eq!(successor(&members[..3], &["b", "c"]), None);
        assert_eq!(successor(&members[..2], &["b", "c"]), Some("b"));
    }
}
