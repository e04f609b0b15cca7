//! Checks the graph's transactions: transfers keep the sum and take effect once, and a unique value has one holder.

use std::collections::BTreeSet;

use super::OPERATIONS_MIN;
use crate::scenario::chaos::record::{Check, Findings, RECOVERY_MAX, Record, Span, Violation};
use crate::scenario::chaos::workload::transactions::log::{Contents, Log, Reply, Snapshot, Turn};

pub(super) fn check(record: &Record, findings: &mut Findings) {
    let log = &record.history.transactions;
    let snapshots = snapshots(log);
    findings.add(Check::Sum, changed_sums(record, &snapshots));
    // Every later snapshot would repeat the finding.
    findings
        .violations
        .extend(snapshots.iter().find_map(|(span, snapshot)| miscount(record, *span, snapshot)));

    let races = log.turns.iter().filter(|turn| !may_be_lost(record, turn.span));
    findings.add(Check::Unique, races.filter_map(|turn| wrong_holders(turn, log.audits.first())).collect());
    findings.violations.extend(late_recoveries(record));

    if log.audits.first() != log.audits.last() {
        let description = "the graph's accounts or unique values differ after the restore".to_owned();
        findings.violations.push(Violation { check: Check::Restore, at: record.load.end, description });
    }
    if log.audits.is_empty() {
        for check in [Check::Sum, Check::Unique] {
            findings.not_measured(check, "the final state was not read");
        }
    }
}

pub(super) fn require_enough_turns(log: &Log, findings: &mut Findings) {
    let has_transfer = |turn: &Turn| turn.transfers.iter().any(|(_, reply)| *reply == Reply::Committed(()));
    let count = log.turns.iter().filter(|turn| turn.error.is_none() && has_transfer(turn)).count();
    if log.is_set_up && count < OPERATIONS_MIN {
        for check in [Check::Sum, Check::Unique] {
            findings.not_measured(check, format!("only {count} turns of transactions could be checked"));
        }
    }
}

fn may_be_lost(record: &Record, span: Span) -> bool {
    record.loss_allowed.iter().any(|loss| loss.overlaps(span))
}

/// Those of the load, and then that of the audit, which follows all turns.
fn snapshots(log: &Log) -> Vec<(Span, &Snapshot)> {
    let of_load = log.turns.iter().filter_map(|turn| Some((turn.span, turn.snapshot.as_ref()?)));
    let end = log.turns.last().map(|turn| turn.span.end).unwrap_or_default();
    of_load.chain(log.audits.first().map(|audit| (Span { start: end, end }, &audit.snapshot))).collect()
}

/// Shards that lose commits may keep half of a transfer. The sum after such a loss is the one to keep from then on.
fn changed_sums(record: &Record, snapshots: &[(Span, &Snapshot)]) -> Vec<Violation> {
    let mut violations = Vec::new();
    let mut previous = Span::default();
    let mut expected = 0;
    for (span, Snapshot { balances, .. }) in snapshots {
        let sum: i64 = balances.iter().sum();
        if sum != expected && !may_be_lost(record, Span { start: previous.start, end: span.end }) {
            let description = format!("the balances {balances:?} add up to {sum} instead of {expected}");
            violations.push(Violation { check: Check::Sum, at: span.start, description });
        }
        previous = *span;
        expected = sum;
    }
    violations
}

/// Finds what the sum cannot show: a whole transfer that is lost, or that took effect twice or despite its refusal.
fn miscount(record: &Record, read: Span, snapshot: &Snapshot) -> Option<Violation> {
    let mut certain = BTreeSet::new();
    let mut possible = BTreeSet::new();
    for turn in record.history.transactions.turns.iter().filter(|turn| turn.span.start <= read.end) {
        let is_durable = turn.span.end <= read.start && !may_be_lost(record, turn.span);
        for (number, reply) in turn.transfers.iter().filter(|(_, reply)| *reply != Reply::Refused) {
            possible.insert(*number);
            if is_durable && *reply == Reply::Committed(()) {
                certain.insert(*number);
            }
        }
    }

    let count = snapshot.transfers;
    (!(certain.len()..=possible.len()).contains(&count)).then(|| Violation {
        check: if count < certain.len() { Check::Lost } else { Check::Doubled },
        at: read.start,
        description: format!(
            "{count} transfers took effect instead of {} to {}",
            certain.len(),
            possible.len()
        ),
    })
}

fn wrong_holders(turn: &Turn, audit: Option<&Contents>) -> Option<Violation> {
    let listed = audit.and_then(|audit| audit.listed.get(&turn.number));
    let found = audit.and_then(|audit| audit.found.get(&turn.number));
    let mut holders = listed.cloned().unwrap_or_default();
    for claim in &turn.claims {
        if let Reply::Committed(id) = claim {
            holders.insert(id.clone());
        }
    }

    let problem = if holders.len() > 1 {
        "has several holders"
    } else if turn.claims.iter().all(|claim| *claim == Reply::Refused) {
        "was refused to every writer"
    } else if audit.is_some() && holders.is_empty() && turn.claims.contains(&Reply::Refused) {
        "was refused, but has no holder"
    } else if audit.is_some() && found != holders.first() {
        "does not lead to its holder"
    } else {
        return None;
    };
    let description = format!("the unique value {} {problem}: {holders:?}", turn.number);
    Some(Violation { check: Check::Unique, at: turn.span.start, description })
}

/// A row that stays locked fails no other client's request.
fn late_recoveries(record: &Record) -> impl Iterator<Item = Violation> {
    record.rounds.iter().filter_map(move |round| {
        let late = Span { start: round.repaired + RECOVERY_MAX, end: round.span.end };
        let turns = record.history.transactions.turns.iter();
        let description =
            turns.filter(|turn| late.contains(turn.span.end)).find_map(|turn| turn.error.clone())?;
        Some(Violation { check: Check::Recovery, at: late.start, description })
    })
}

#[cfg(test)]
mod tests {
    use seawall_policy::Mono;

    use super::*;
    use crate::scenario::Value;
    use crate::scenario::chaos::record::PlayedRound;

    /// A change to a correct log, and the checks that it violates without and with a loss during turn 2.
    type Case = (fn(&mut Log), &'static [Check], &'static [Check]);

    fn span(turn: u64) -> Span {
        let start = turn * 20_000_000_000;
        Span { start: Mono(start), end: Mono(start + 1) }
    }

    /// Judges five turns, 20 s apart, after `change`.
    fn judge(change: fn(&mut Log), loss_allowed: Vec<Span>) -> Findings {
        let mut log = Log { is_set_up: true, ..Log::default() };
        let mut audit = Contents::default();
        for number in 0..5 {
            audit.snapshot = Snapshot { balances: vec![-3, 3], transfers: number as usize + 1 };
            audit.listed.insert(number, ["a".to_owned()].into());
            audit.found.insert(number, "a".to_owned());
            log.turns.push(Turn {
                number,
                span: span(number),
                transfers: vec![(number, Reply::Committed(()))],
                claims: vec![Reply::Committed("a".to_owned()), Reply::Refused],
                snapshot: Some(audit.snapshot.clone()),
                error: None,
            });
        }
        log.audits.push(audit);
        change(&mut log);

        let mut findings = Findings::default();
        require_enough_turns(&log, &mut findings);
        let rounds = vec![PlayedRound { span: span(5), ..PlayedRound::default() }];
        let mut record = Record { rounds, loss_allowed, ..Record::default() };
        record.history.transactions = log;
        check(&record, &mut findings);
        findings
    }

    fn tear_from(log: &mut Log, turn: usize) {
        let later = log.turns[turn..].iter_mut().filter_map(|turn| turn.snapshot.as_mut());
        later.chain([&mut log.audits[0].snapshot]).for_each(|snapshot| snapshot.balances[0] = 0);
    }

    #[test]
    fn anomalies_are_found_unless_a_loss_explains_them() {
        use Check::{Doubled, Lost, Recovery, Restore, Sum, Unique};
        let cases: &[Case] = &[
            (|log| tear_from(log, 0), &[Sum], &[Sum]),
            (|log| tear_from(log, 3), &[Sum], &[]),
            (|log| tear_from(log, 5), &[Sum], &[Sum]),
            (|log| log.audits[0].snapshot.transfers = 4, &[Lost], &[]),
            (|log| log.turns[2].transfers[0].1 = Reply::Refused, &[Doubled], &[Doubled]),
            (|log| log.turns[2].transfers[0].1 = Reply::Unknown, &[], &[]),
            (|log| log.turns[2].transfers[0] = (3, Reply::Unknown), &[Doubled], &[Doubled]),
            (|log| log.turns[2].claims[0] = Reply::Unknown, &[], &[]),
            (|log| log.turns[2].claims[1] = Reply::Committed("b".to_owned()), &[Unique], &[]),
            (|log| log.turns[3].claims[0] = Reply::Refused, &[Unique], &[Unique]),
            (|log| log.audits[0].listed.entry(3).or_default().extend(["b".to_owned()]), &[Unique], &[Unique]),
            (|log| drop(log.audits[0].found.remove(&2)), &[Unique], &[]),
            (|log| log.audits.push(Contents::default()), &[Restore], &[Restore]),
            (|log| log.turns[2].error = Some(String::new()), &[], &[]),
            (|log| log.turns[4].error = Some(String::new()), &[Recovery], &[Recovery]),
        ];
        for (index, &(change, strict, lossy)) in cases.iter().enumerate() {
            for (losses, expected) in [(Vec::new(), strict), (vec![span(2)], lossy)] {
                let found = Vec::from_iter(judge(change, losses).violations.iter().map(|found| found.check));
                assert_eq!(found, expected, "case {index}");
            }
        }
    }

    #[test]
    fn passing_takes_enough_turns_and_an_audit() {
        let passes =
            |change: fn(&mut Log)| judge(change, Vec::new()).value(Check::Sum) == Value::Measured(0.0);
        assert!(passes(|_| ()));
        assert!(!passes(|log| log.audits.clear()));
        assert!(!passes(|log| log.turns[0].error = Some(String::new())));
    }
}
