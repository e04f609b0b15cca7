//! Whether Patroni may start.

/// A Patroni cluster, by its configuration in its region's registry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum State {
    /// It may have a primary.
    Open,
    /// It is a standby cluster.
    Fenced,
    /// The registry has no configuration, as after an installation or a restore.
    Absent,
    /// With the reason why the registry cannot be read.
    Unknown(String),
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Start,
    /// The other region is not the home, but may be about to act on an approval.
    StartIfConfirmed,
    Wait(String),
}

/// Only the database's first home creates a primary when it has no configuration.
pub(super) fn verdict(own: &State, other: &State, is_first_home: bool) -> Verdict {
    match (own, other) {
        (State::Fenced, _) => Verdict::Start,
        (State::Absent, _) if !is_first_home => Verdict::Start,
        // Once this registry responds, a failover fences this region before it promotes the other.
        (State::Unknown(error), _) => Verdict::Wait(format!("cannot read this region's registry: {error}")),
        (_, State::Unknown(error)) => {
            Verdict::Wait(format!("cannot tell whether the other region was promoted: {error}"))
        }
        (_, State::Open) => {
            Verdict::Wait("the other region was promoted, and this one is not fenced yet".to_owned())
        }
        (_, State::Fenced) => Verdict::StartIfConfirmed,
        (_, State::Absent) => Verdict::Start,
    }
}

#[cfg(test)]
mod tests {
    use super::State::{Absent, Fenced, Open, Unknown};
    use super::*;

    #[test]
    fn patroni_waits_while_both_regions_could_have_a_primary() {
        let others = [Open, Fenced, Absent, Unknown(String::new())];
        for (own, is_first_home, expected) in [
            (Open, true, ["wait", "confirm", "start", "wait"]),
            (Open, false, ["wait", "confirm", "start", "wait"]),
            (Absent, true, ["wait", "confirm", "start", "wait"]),
            (Absent, false, ["start"; 4]),
            (Fenced, true, ["start"; 4]),
            (Fenced, false, ["start"; 4]),
            (Unknown(String::new()), true, ["wait"; 4]),
            (Unknown(String::new()), false, ["wait"; 4]),
        ] {
            let found = others.each_ref().map(|other| match verdict(&own, other, is_first_home) {
                Verdict::Start => "start",
                Verdict::StartIfConfirmed => "confirm",
                Verdict::Wait(_) => "wait",
            });
            assert_eq!(found, expected, "{own:?}, first home: {is_first_home}");
        }
    }
}
