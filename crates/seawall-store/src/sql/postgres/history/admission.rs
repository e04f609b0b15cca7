//! The transaction that establishes a shard's history on a server, and registers the process there.

use seawall_net::host::chain;
use seawall_policy::Mono;

use super::identity::{Contact, Contacts, Identity};
use super::record::{COMMITS, FORKS, LINEAGE, Lineage, Mark, PROCESS, Record, SCHEMA};
use super::verdict::{Candidate, Saved, Seen, Verdict, decide, decide_after_restart};
use super::witness::{ADMISSION_STAMP, Admitted, Stamp};
use crate::sql::postgres::session::{Call, Session, call, call_no_args};
use crate::sql::postgres::transaction::{Abort, BEGIN, COMMIT, ROLLBACK};
use crate::sql::schema::ShardMeta;
use crate::sql::statements::{READ_META, SET_META};
use crate::types::{Position, Sql};
use crate::{Fork, history, limits};

/// Serializes admissions without the writers' lock, which a commit holds for as long as its standby is away.
const LOCK: Sql = Sql {
    name: "lock a shard's lineage",
    text: "INSERT INTO sw_meta (name, value) SELECT 'server_lineage', '' FROM sw_shard
           ON CONFLICT (name) DO UPDATE SET value = sw_meta.value",
};

/// The database's OID and the shard's schema, then the names that the server may have had as a standby. `pg_settings` hides
/// `primary_conninfo` from ordinary users.
const NAMES: Sql = Sql {
    name: "a server's names",
    text: "SELECT oid::int8, current_schema()::text,
                  current_setting('seawall.standby_name', true), current_setting('cluster_name'),
                  (SELECT setting FROM pg_settings WHERE name = 'primary_slot_name'),
                  (SELECT substring(setting FROM 'application_name *= *''?([^ '']+)') FROM pg_settings
                   WHERE name = 'primary_conninfo')
           FROM pg_database WHERE datname = current_database()",
};

/// Has a row if the server was recovered to a point in time. It may then lack commits, whatever its name.
const RECOVERY_TARGET: Sql = Sql {
    name: "find a recovery target",
    text: "SELECT name FROM pg_settings WHERE name ~ '^recovery_target(_(time|lsn|xid|name))?$' AND setting <> ''",
};

/// A new primary may have no standby yet, and reads must not wait for one. If the next promotion loses this
/// transaction, that shows like any other loss.
const COMMIT_LEVEL: Sql =
    Sql { name: "commit locally", text: "SELECT set_config('synchronous_commit', $1, true)" };

/// Fences every writer of the previous history, older builds included. The epoch becomes the time in
/// milliseconds, so that it also exceeds epochs that a restore has undone and the shard map remembers.
const FENCE: Sql =
    Sql { name: "fence a history", text: "UPDATE sw_shard SET epoch = greatest(epoch + 1, $1)" };

pub(crate) const FORGET_PROCESSES: Sql = Sql {
    name: "forget all processes",
    text: "DELETE FROM sw_meta WHERE starts_with(name, 'server_process_')",
};

const NOTIFY: Sql =
    Sql { name: "wake other processes", text: "SELECT pg_notify('seawall_changes', '')::text" };

/// Finds out which server the session leads to. Fails on a standby, and on a former primary of `shard`.
pub(super) fn identify(
    session: &mut Session,
    contacts: &Contacts,
    shard: &str,
    deadline: Mono,
) -> Result<Contact, Abort> {
    let found = session.try_with_client(async |client| Identity::query(client).await, deadline)?;
    let server = found.map_err(|error| Abort::Failed(chain(&error)))?;
    let server = server.ok_or_else(|| Abort::Failed("the server is a standby".to_owned()))?;
    contacts.record(shard, server).map_err(Abort::Failed)
}

/// The kind of caller that requests an admission.
#[derive(Clone, Copy)]
pub(super) enum Applicant<'a> {
    /// A process that opens the shard, or follows it here from a file.
    New,
    /// A process that opens the shard, with what an earlier one on its host has seen.
    Restarted(&'a Saved),
    /// A process that has used the shard on another server.
    Running(&'a Seen),
    /// A process that may yet refuse the shard, and is therefore not registered.
    Visitor,
    /// An operator who declares that the shard was restored.
    Operator,
}

/// The result of an admission.
pub(super) struct Admission {
    pub(super) admitted: Admitted,
    pub(super) has_started_history: bool,
}

/// One attempt, on the session's schema. Returns `None` if it is too early to tell.
pub(super) fn attempt(
    session: &mut Session,
    contact: &Contact,
    shard: &str,
    applicant: Applicant<'_>,
    deadline: Mono,
) -> Result<Option<Admission>, Abort> {
    match transact(session, contact, shard, applicant, deadline) {
        Ok(None) | Err(Abort::Locked) => session.run_all(&[call_no_args(&ROLLBACK)], deadline).map(|_| None),
        Ok(Some(admission)) => Ok(admission),
        Err(abort) => Err(abort),
    }
}

/// Runs the transaction. The outer `None` means that there was nothing to commit, and that it is still open.
fn transact(
    session: &mut Session,
    contact: &Contact,
    shard: &str,
    applicant: Applicant<'_>,
    deadline: Mono,
) -> Result<Option<Option<Admission>>, Abort> {
    let primary = contact.server;
    let calls = [&BEGIN, &LOCK, &READ_META, &ADMISSION_STAMP, &NAMES, &RECOVERY_TARGET].map(call_no_args);
    let results = session.run_all(&calls, deadline)?;
    let [_, _, meta, stamp, names, target] = &results[..] else { unreachable!("one result per statement") };
    let (Some(stamp), Some(names)) = (stamp.rows.first().and_then(Stamp::parse), names.rows.first()) else {
        return Err(super::record::missing_row());
    };
    // A pooler has changed servers since the first query.
    if stamp.source.started != primary.started {
        return Ok(None);
    }
    let schema = names.text(1).unwrap_or_default();
    let mut record = Record::new(ShardMeta::from_rows(&meta.rows), schema, stamp.mark.position);
    let lineage =
        Lineage { system: primary.system, timeline: primary.timeline, database: names.int(0).unwrap_or(0) };
    let own_name = names.text(2).unwrap_or_default();
    let names: Vec<&str> = (2..names.values().len()).filter_map(|column| names.text(column).ok()).collect();
    let is_overdue = primary.now - contact.since >= limits::VOUCH_TIME_MAX.as_micros() as i64;
    let candidate =
        Candidate { lineage, own_name, names: &names, is_restored: !target.rows.is_empty(), is_overdue };
    let verdict = match applicant {
        Applicant::New | Applicant::Visitor => decide(&record, &candidate, contact.process, None),
        Applicant::Restarted(saved) => decide_after_restart(&record, &candidate, saved)
            .unwrap_or_else(|| decide(&record, &candidate, contact.process, None)),
        Applicant::Running(seen) => decide(&record, &candidate, contact.process, Some(seen)),
        Applicant::Operator => Verdict::NewHistory("an operator has declared a restore"),
    };

    let own_entry = format!("{PROCESS}{}", contact.process);
    let level = if matches!(verdict, Verdict::Confirmed | Verdict::Vouch) { "off" } else { "local" };
    let mut calls = vec![call(&COMMIT_LEVEL, vec![level.into()])];
    match verdict {
        Verdict::Wait => return Ok(None),
        Verdict::Vouch => {
            calls.extend([set(&own_entry, format!("{} {lineage}", primary.now)), call_no_args(&NOTIFY)]);
            return commit(session, calls, deadline).map(|()| Some(None));
        }
        Verdict::Confirmed => {}
        Verdict::Continue => {
            if let Some(previous) = record.lineage {
                tracing::info!(shard, %previous, %lineage, "the new primary has lost no commits");
            }
            calls.push(set(FORKS, record.next_forks()));
        }
        Verdict::NewHistory(reason) => {
            let fork = Fork { previous: record.history, position: Position(record.mark.position as u64) };
            // Unlike a counter, the time cannot repeat a history that was lost too.
            record.history = primary.now as u64;
            tracing::warn!(shard, reason, %lineage, history = record.history, "starting a new history");
            calls.extend([
                call(&FENCE, vec![(primary.now / 1000).into()]),
                set(history::KEY, record.history.to_string()),
                set(history::FORK_KEY, fork.entry(record.history)),
                set(FORKS, String::new()),
                call_no_args(&FORGET_PROCESSES),
            ]);
        }
    }
    if verdict != Verdict::Confirmed {
        // A new count starts at the time, above that of an earlier copy of the shard in this database.
        if record.lineage.is_none() {
            record.mark.commits = primary.now;
            calls.extend([set(SCHEMA, schema.to_owned()), call_no_args(&FORGET_PROCESSES)]);
        }
        let Mark { position, commits } = record.mark;
        calls.extend([set(LINEAGE, lineage.to_string()), set(COMMITS, format!("{commits} {position}"))]);
        calls.extend(record.lineage.map(|_| call_no_args(&NOTIFY)));
    }
    if matches!(applicant, Applicant::New | Applicant::Restarted(_) | Applicant::Running(_)) {
        calls.push(set(&own_entry, primary.now.to_string()));
    }
    commit(session, calls, deadline)?;
    let synchronous = stamp.synchronous.unwrap_or_default().to_owned();
    let seen = Seen {
        history: record.history,
        lineage,
        mark: record.mark,
        synchronous,
        primary: own_name.to_owned(),
    };
    let admitted = Admitted { source: stamp.source, process: contact.process, seen, is_closed: false };
    Ok(Some(Some(Admission { admitted, has_started_history: matches!(verdict, Verdict::NewHistory(_)) })))
}

/// Runs `calls` and commits, in one round trip. The commit waits for no standby, so its response is reliable.
fn commit(session: &mut Session, mut calls: Vec<Call<'static>>, deadline: Mono) -> Result<(), Abort> {
    calls.push(call_no_args(&COMMIT));
    session.run_all(&calls, deadline).map(drop)
}

fn set(name: &str, value: String) -> Call<'static> {
    call(&SET_META, vec![name.into(), value.into()])
}
