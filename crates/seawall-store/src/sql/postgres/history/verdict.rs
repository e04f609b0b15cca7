//! Decides whether a shard's history continues on a server. No I/O.

use serde::{Deserialize, Serialize};

use super::record::{Lineage, Mark, Record};

#[derive(Serialize, Deserialize)]
pub(super) struct Saved {
    /// The name under which the process was registered.
    pub(super) process: i64,
    pub(super) seen: Seen,
}

/// What a process has seen of a shard, on the server that it used last.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Seen {
    pub(super) history: u64,
    pub(super) lineage: Lineage,
    pub(super) mark: Mark,
    /// That server's `synchronous_standby_names`; empty if commits did not wait for standbys.
    pub(super) synchronous: String,
    /// That server's `seawall.standby_name`; empty without one.
    pub(super) primary: String,
}

impl Seen {
    pub(super) fn names_a_server(&self) -> bool {
        !self.synchronous.is_empty() || !self.primary.is_empty()
    }

    /// Whether `server` had every commit of the lineage `previous` when it was promoted.
    fn has_successor(&self, server: &Candidate<'_>, previous: Lineage) -> bool {
        let is_same_server = !self.primary.is_empty() && self.primary == server.own_name;
        !server.is_restored
            && self.lineage.matches(previous)
            && server.lineage.follows(previous)
            && (is_same_server || is_waited_for(&self.synchronous, server.names))
    }
}

/// The server that a process is about to use.
pub(super) struct Candidate<'a> {
    pub(super) lineage: Lineage,
    /// Its `seawall.standby_name`. Servers may share their other names.
    pub(super) own_name: &'a str,
    /// The names that it may have had as a standby.
    pub(super) names: &'a [&'a str],
    /// It was recovered to a point in time.
    pub(super) is_restored: bool,
    /// The other processes have had their time to vouch.
    pub(super) is_overdue: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The stored history is confirmed on this lineage. It may not be the one that the process knows.
    Confirmed,
    /// Nothing was lost, so the history continues on the new lineage.
    Continue,
    /// This process misses nothing, and must say so and wait for the others.
    Vouch,
    /// Other processes have yet to vouch.
    Wait,
    /// Commits were lost, or may have been. Has the reason, for the log.
    NewHistory(&'static str),
}

/// `seen` is `None` for a process that is opening the shard.
pub(super) fn decide(record: &Record, server: &Candidate<'_>, process: i64, seen: Option<&Seen>) -> Verdict {
    let is_confirmed = record.lineage.is_some_and(|lineage| lineage.matches(server.lineage));
    if let Some(seen) = seen {
        if is_confirmed && seen.history != record.history {
            return Verdict::Confirmed;
        }
        if !has_all_of(record, seen) {
            return Verdict::NewHistory("this process has seen commits that the server lacks");
        }
    }
    let Some(previous) = record.lineage else { return Verdict::Continue };
    if is_confirmed {
        return Verdict::Confirmed;
    }
    // A process that was not registered at the time may not have been watching.
    let own_entry = record.processes.iter().find(|(id, _)| *id == process);
    let witness = seen.filter(|_| own_entry.is_some());
    if witness.is_some_and(|seen| seen.has_successor(server, previous)) {
        return Verdict::Continue;
    }
    if record.has_older_writer {
        return Verdict::NewHistory("an older build writes to the shard, and cannot vouch for its commits");
    }
    let has_vouched =
        |(_, lineage): &(i64, Option<Lineage>)| lineage.is_some_and(|l| l.matches(server.lineage));
    let must_vouch = own_entry.is_some_and(|entry| !has_vouched(entry));
    if record.processes.is_empty() || must_vouch && witness.is_none() {
        return Verdict::NewHistory("no running process can tell whether commits were lost");
    }
    if record.processes.iter().all(|entry| entry.0 == process || has_vouched(entry)) {
        Verdict::Continue
    } else if server.is_overdue {
        Verdict::NewHistory("a process that used the previous primary has not reported")
    } else if must_vouch {
        Verdict::Vouch
    } else {
        Verdict::Wait
    }
}

/// What follows from the evidence that an earlier process has saved, if anything. It lacks that process's last seconds,
/// so it cannot vouch.
pub(super) fn decide_after_restart(
    record: &Record,
    server: &Candidate<'_>,
    saved: &Saved,
) -> Option<Verdict> {
    let Saved { process, seen } = saved;
    if seen.history != record.history {
        return None;
    }
    let (_, kept) = record.lineages().find(|(lineage, _)| lineage.matches(seen.lineage))?;
    if !kept.includes(seen.mark) {
        return Some(Verdict::NewHistory(
            "an earlier process on this host has seen commits that the server lacks",
        ));
    }

    // If others went on without it, the synchronous standby may have changed since.
    let was_watching = record.processes.is_empty() || record.processes.iter().any(|(id, _)| id == process);
    (was_watching && seen.has_successor(server, record.lineage?)).then_some(Verdict::Continue)
}

fn has_all_of(record: &Record, seen: &Seen) -> bool {
    if record.history != seen.history {
        return false;
    }
    // A shard that was just moved or split here has only its position.
    if record.lineage.is_none() {
        return record.mark.position >= seen.mark.position;
    }
    let kept = record.lineages().find(|(lineage, _)| lineage.matches(seen.lineage));
    kept.is_some_and(|(_, mark)| mark.includes(seen.mark))
}

/// Whether, under this `synchronous_standby_names`, every commit waits for a standby with one of these names.
/// With more candidates than it needs, or with `*`, it is not known which standbys have a commit.
fn is_waited_for(setting: &str, names: &[&str]) -> bool {
    let (needed, list) = match setting.trim().strip_suffix(')').and_then(|rest| rest.split_once('(')) {
        Some((head, list)) => {
            (head.split_whitespace().last().and_then(|n| n.parse().ok()).unwrap_or(0), list)
        }
        None => (1, setting),
    };
    // The way Patroni derives a slot's name from a member's.
    let normal = |name: &str| name.trim().trim_matches('"').to_lowercase().replace(['-', '.'], "_");
    let listed: Vec<String> = list.split(',').map(normal).collect();
    listed.len() <= needed
        && listed.iter().all(|name| name != "*")
        && names.iter().any(|name| !name.is_empty() && listed.contains(&normal(name)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const ME: i64 = 1;

    fn timeline(timeline: i64) -> Lineage {
        Lineage { system: 7, timeline, database: 5 }
    }

    fn mark(position: i64, commits: i64) -> Mark {
        Mark { position, commits }
    }

    struct Case {
        record: Record,
        seen: Option<Seen>,
        saved: Option<Saved>,
        server: Lineage,
        is_overdue: bool,
    }

    /// The verdict after a change to this case: the asynchronous standby `s1` was promoted, it has all that this
    /// process has seen, and a second process has yet to report.
    fn verdict(change: impl FnOnce(&mut Case)) -> Verdict {
        let (history, lineage, mark) = (0, timeline(1), mark(10, 20));
        let processes = vec![(ME, None), (2, None)];
        let mut case = Case {
            record: Record {
                history,
                lineage: Some(lineage),
                forks: vec![],
                mark,
                has_older_writer: false,
                processes,
            },
            seen: Some(Seen { history, lineage, mark, synchronous: String::new(), primary: "p".to_owned() }),
            saved: None,
            server: timeline(2),
            is_overdue: false,
        };
        change(&mut case);
        let server = Candidate {
            lineage: case.server,
            own_name: "s1",
            names: &["", "s1"],
            is_restored: false,
            is_overdue: case.is_overdue,
        };
        let by_saved = case.saved.and_then(|saved| decide_after_restart(&case.record, &server, &saved));
        match by_saved.unwrap_or_else(|| decide(&case.record, &server, ME, case.seen.as_ref())) {
            Verdict::NewHistory(_) => NEW,
            other => other,
        }
    }

    const NEW: Verdict = Verdict::NewHistory("");

    fn seen(case: &mut Case) -> &mut Seen {
        case.seen.as_mut().unwrap()
    }

    #[test]
    fn history_continues_once_every_process_has_vouched() {
        assert_eq!(verdict(|_| {}), Verdict::Vouch);
        assert_eq!(verdict(|c| c.record.processes[0].1 = Some(timeline(2))), Verdict::Wait);
        assert_eq!(verdict(|c| c.record.processes[1].1 = Some(timeline(2))), Verdict::Continue);
        assert_eq!(verdict(|c| c.is_overdue = true), NEW);
        let for_earlier_promotion =
            |c: &mut Case| (c.record.processes[1].1, c.server) = (Some(timeline(2)), timeline(3));
        assert_eq!(verdict(for_earlier_promotion), Verdict::Vouch);
        assert_eq!(verdict(|c| c.record.processes.clear()), NEW);
        assert_eq!(verdict(|c| c.record.has_older_writer = true), NEW);
    }

    #[test]
    fn starting_process_waits_for_running_ones_but_not_for_its_own_past() {
        assert_eq!(verdict(|c| (c.seen, c.record.processes) = (None, vec![(2, None)])), Verdict::Wait);
        assert_eq!(verdict(|c| c.seen = None), NEW);
        assert_eq!(verdict(|c| (c.seen, c.record.lineage) = (None, None)), Verdict::Continue);
    }

    #[test]
    fn synchronous_standby_needs_no_other_process() {
        let synchronous = |change: fn(&mut Case)| {
            verdict(|c| {
                seen(c).synchronous = "s1".to_owned();
                change(c);
            })
        };
        assert_eq!(synchronous(|_| {}), Verdict::Continue);
        assert_eq!(synchronous(|c| c.record.has_older_writer = true), Verdict::Continue);
        assert_eq!(synchronous(|c| c.server = timeline(3)), Verdict::Vouch);
        assert_eq!(synchronous(|c| c.record.processes = vec![(2, None)]), Verdict::Wait);
        assert_eq!(synchronous(|c| seen(c).mark.commits += 1), NEW);
    }

    #[test]
    fn former_primary_continues_the_history_unless_it_was_restored_in_place() {
        for (lost, expected) in [(0, Verdict::Continue), (1, NEW)] {
            let found = verdict(|c| {
                seen(c).primary = "s1".to_owned();
                seen(c).mark.commits += lost;
            });
            assert_eq!(found, expected);
        }
    }

    #[test]
    fn saved_evidence_continues_the_history_only_on_a_server_that_had_every_commit() {
        type Change = fn(&mut Case);
        let cases: [(&str, &str, Change, Verdict); 11] = [
            ("s1", "", |_| {}, Verdict::Continue),
            ("p", "s1", |_| {}, Verdict::Continue),
            ("p", "s1", |c| c.record.processes.clear(), Verdict::Continue),
            ("p", "s2", |_| {}, NEW),
            ("s1", "", |c| seen(c).mark.commits += 1, NEW),
            ("s1", "", |c| seen(c).history = 5, NEW),
            ("s1", "", |c| c.server = timeline(3), NEW),
            ("s1", "", |c| c.server = timeline(1), Verdict::Confirmed),
            ("s1", "", |c| (c.server, c.record.mark) = (timeline(1), mark(9, 19)), NEW),
            ("s1", "", |c| c.record.processes = vec![(3, None)], NEW),
            ("s1", "", |c| c.record.lineage = Some(timeline(2)), Verdict::Confirmed),
        ];
        for (index, (primary, synchronous, change, expected)) in cases.into_iter().enumerate() {
            let found = verdict(|c| {
                c.is_overdue = true;
                c.record.processes = vec![(2, None), (3, None)];
                seen(c).primary = primary.to_owned();
                seen(c).synchronous = synchronous.to_owned();
                change(c);
                c.saved = c.seen.take().map(|seen| Saved { process: 2, seen });
            });
            assert_eq!(found, expected, "case {index}");
        }
    }

    #[test]
    fn late_process_compares_with_the_fork_and_not_with_reused_positions() {
        let late = |own: Mark, history: u64| {
            verdict(|c| {
                c.record.forks = vec![(timeline(1), c.record.mark)];
                (c.record.lineage, c.record.mark, c.record.history) =
                    (Some(timeline(2)), mark(99, 99), history);
                seen(c).mark = own;
            })
        };
        assert_eq!(late(mark(10, 20), 0), Verdict::Confirmed);
        assert_eq!(late(mark(11, 20), 0), NEW);
        assert_eq!(late(mark(10, 21), 0), NEW);
        assert_eq!(late(mark(11, 21), 5), Verdict::Confirmed, "another process has started the new history");
        // It used a promoted server that this one does not descend from.
        assert_eq!(verdict(|c| (seen(c).lineage, c.server) = (timeline(2), timeline(3))), NEW);
    }

    #[test]
    fn only_a_standby_that_every_commit_waits_for_counts() {
        for setting in ["host_a", "\"Host-A\"", "2 (b, host-a)", "FIRST 1 (host_a)", "any 2(\"host.a\",b)"] {
            assert!(is_waited_for(setting, &["", "host_a"]), "{setting}");
        }
        for setting in ["", "*", "b", "host_a, b", "ANY 1 (host_a, b)", "2 (host_a, *)", "x (host_a)"] {
            assert!(!is_waited_for(setting, &["", "host_a"]), "{setting}");
        }
    }
}
