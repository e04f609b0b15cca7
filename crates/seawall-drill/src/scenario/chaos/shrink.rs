//! Reduces a failing schedule to the events that matter.
//!
//! A replay takes minutes, so the largest reductions come first, and no part of a schedule that passed is played. A
//! failure that depends on timing may not recur; the result is then larger than it need be, but it has failed.

use std::collections::BTreeSet;

use super::rules;
use super::schedule::Schedule;

pub(super) const REPLAYS_MAX: usize = 30;

/// Events of the original schedule, each as the index of its round and its index there.
type Selection = BTreeSet<(usize, usize)>;

/// Returns the smallest schedule that `fails`, or `None` if not even the original does.
/// The round with the index `suspect` is tried alone first.
pub(super) fn shrink<E>(
    original: &Schedule,
    suspect: Option<usize>,
    mut fails: impl FnMut(&Schedule) -> Result<bool, E>,
) -> Result<Option<Schedule>, E> {
    let mut kept = Selection::new();
    for (index, round) in original.rounds.iter().enumerate() {
        kept.extend((0..round.events.len()).map(|event| (index, event)));
    }

    let mut passed: Vec<Selection> = Vec::new();
    // One replay is reserved for the original.
    for _ in 1..REPLAYS_MAX {
        let next = reductions(&kept, suspect).into_iter().find(|candidate| {
            candidate.len() < kept.len()
                && !passed.iter().any(|larger| candidate.is_subset(larger))
                && rules::check(&select(original, candidate)).is_ok()
        });
        let Some(candidate) = next else { break };
        if fails(&select(original, &candidate))? {
            kept = candidate;
        } else {
            passed.push(candidate);
        }
    }

    let smallest = select(original, &kept);
    let has_recurred = smallest != *original || fails(original)?;
    Ok(has_recurred.then_some(smallest))
}

fn reductions(kept: &Selection, suspect: Option<usize>) -> Vec<Selection> {
    let mut reductions = vec![kept.iter().copied().filter(|(round, _)| Some(*round) == suspect).collect()];
    for (dropped, _) in kept.iter().rev() {
        reductions.push(kept.iter().copied().filter(|(round, _)| round != dropped).collect());
    }
    reductions.extend(kept.iter().rev().map(|dropped| kept - &Selection::from([*dropped])));
    reductions
}

fn select(original: &Schedule, selection: &Selection) -> Schedule {
    let mut schedule = original.clone();
    schedule.rounds.iter_mut().for_each(|round| round.events.clear());
    for &(round, event) in selection {
        schedule.rounds[round].events.push(original.rounds[round].events[event].clone());
    }
    schedule.rounds.retain(|round| !round.events.is_empty());
    schedule
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(schedule: &Schedule) -> Vec<String> {
        schedule.rounds.iter().flat_map(|round| &round.events).map(|event| event.kind.name()).collect()
    }

    #[test]
    fn keeps_the_causes_and_what_they_need() {
        let text = "topology = 'three-hosts'
            round = [
              { events = [{ action = 'add' }, { action = 'backup' }] },
              { events = [{ action = 'split' }, { action = 'revoke' }] },
              { events = [{ action = 'remove', on = 'primary' }, { action = 'erase' }] },
            ]";
        for (causes, expected, replays_max) in [
            ("revoke", "revoke", 4),
            ("backup erase", "backup erase", 9),
            ("remove", "add remove", 7),
            ("", "", 2),
        ] {
            let mut replays = 0;
            let shrunk = shrink(&text.parse().unwrap(), Some(1), |schedule| {
                replays += 1;
                Ok::<_, ()>(
                    causes.split_whitespace().all(|cause| names(schedule).contains(&cause.to_owned())),
                )
            });
            assert_eq!(names(&shrunk.unwrap().unwrap()).join(" "), expected);
            assert!(replays <= replays_max, "{causes}: {replays}");
        }
    }

    #[test]
    fn schedule_that_cannot_be_reduced_must_fail_again() {
        let text =
            "topology = 'one-machine'\n[[round]]\nevents = [{ action = 'erase' }, { action = 'backup' }]";
        let original: Schedule = text.parse().unwrap();
        for recurs in [true, false] {
            let shrunk = shrink(&original, Some(0), |schedule| Ok::<_, ()>(recurs && *schedule == original));
            assert_eq!(shrunk.unwrap().as_ref(), recurs.then_some(&original));
        }
    }
}
