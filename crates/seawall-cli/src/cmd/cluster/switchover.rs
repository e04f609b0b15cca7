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
pub(super) fn run(patroni: &dyn Patroni, host: &str, allowed: &[&str]) -> Result<(), Failure> {
    repeat_until(&format!("another host than {host} is the primary (see `patronictl list`)"), || {
        let members = patroni.members()?;
        let Some(primary) = members.iter().find(|member| member.role == Role::Primary) else {
            return Ok(false);
        };
        if primary.name != host {
            return Ok(true);
        }

        let none = || Failure::Failed("no standby in its region can take over".to_owned());
        patroni.request(successor(&members, allowed).ok_or_else(none)?).map(|()| false)
    })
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
