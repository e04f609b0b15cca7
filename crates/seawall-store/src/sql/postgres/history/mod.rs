//! Notices commits that a promotion or a restore has lost, and starts a new history for the shard.
//!
//! New commits reuse the positions of lost ones, and an ordinary user cannot ask PostgreSQL where a timeline
//! forked. So no process uses a server before it is *admitted*: a shard records the lineage (cluster, timeline and
//! database) that its history was last confirmed on, and on another lineage the history continues only if
//!
//! - the server was the primary, or a standby that every commit waited for, or
//! - every process registered in the shard vouches that the server has all the commits that it has seen.
//!
//! Otherwise, such as when a registered process has died, the first process to find out starts a new history. The
//! end of each lineage is recorded, so a process that arrives late can still find what it misses.
//!
//! `identity` tells servers apart, `witness` tracks what the process has seen, `record` is what the shard stores,
//! `saved` outlasts the process, `verdict` decides, and `admission` is the transaction around it.

mod admission;
mod database_id;
mod identity;
mod record;
pub(super) mod saved;
mod verdict;
mod witness;

use std::sync::{Arc, TryLockError};
use std::thread;

use seawall_policy::{Clock, Mono};

use super::location::SchemaLocation;
use super::schema::{SchemaSession, connect};
use super::server::{Server, ServerError, ServerErrorKind};
use super::session::{Session, call, call_no_args};
use super::transaction::{Abort, ROLLBACK};
use super::{Databases, spare};
use crate::error::OpenError;
use crate::limits;
use crate::shard_core::Core;
use crate::types::Sql;
use crate::value::{Rows, Value};
pub(crate) use admission::FORGET_PROCESSES;
use admission::{Admission, Applicant};
pub(super) use identity::Contacts;
use identity::{NOW, started_sql};
pub(crate) use record::registrations;
use record::{PROCESS, missing_row};
pub(crate) use witness::Witness;
pub(super) use witness::{READ_STAMP, STANDBY_STAMP, Source, Stamp, WRITE_STAMP, poll_stamp_sql};

/// Admits the server of a shard that is being opened. `name` is the shard's location as its `Core` has it. Returns
/// the shard's history, and its witness.
pub(crate) fn open(
    location: &SchemaLocation,
    set: &'static str,
    name: &str,
    databases: &Databases,
) -> Result<(u64, Witness), OpenError> {
    let Databases { clock, contacts, .. } = databases;
    let saved = saved::load(&databases.witness_dir, &location.schema);
    let applicant = saved.as_ref().map_or(Applicant::New, Applicant::Restarted);
    // Clients are waiting if the set is opened again, and a login for each shard would add to their pause.
    let pooled = || {
        let database = databases.get(&location.server, set);
        let mut session = database.checkout_if_watched(set, clock.now() + limits::POLL_TIME_MAX)?;
        // The checkout may have had to wait or to log in.
        let deadline = clock.now() + limits::POLL_TIME_MAX;
        session.use_schema(&location.schema);
        let contact = admission::identify(&mut session, contacts, name, deadline).ok()?;
        let admission =
            admission::attempt(&mut session, &contact, &location.schema, applicant, deadline).ok()?;
        session.release();
        admission
    };
    let admission = pooled().map_or_else(|| admit_once(location, clock, contacts, name, applicant), Ok)?;
    databases.metrics.history_changes.inc_by(admission.has_started_history.into());
    let (history, witness) = (admission.admitted.seen.history, Witness::default());
    witness.open(admission.admitted);
    Ok((history, witness))
}

/// Starts a new history if the shard's server was promoted or restored and may have lost commits.
pub(crate) fn confirm(location: &SchemaLocation, clock: &Arc<dyn Clock>) -> Result<(), OpenError> {
    admit_once(location, clock, &Contacts::default(), &location.schema, Applicant::Visitor).map(drop)
}

/// Starts a new history in every active shard of `set` that the database has. Returns their schemas.
pub(crate) fn restart_all(
    server: &Server,
    set: &str,
    clock: &Arc<dyn Clock>,
) -> Result<Vec<String>, OpenError> {
    const ACTIVE: Sql = Sql {
        name: "find active shards",
        text: "SELECT n.nspname::text FROM pg_namespace AS n JOIN pg_class AS c ON c.relnamespace = n.oid
               WHERE c.relname = 'sw_shard' AND starts_with(n.nspname::text, $1) ORDER BY 1",
    };
    let location = |schema: &str| SchemaLocation { server: server.clone(), schema: schema.to_owned() };
    let catalog = location("pg_catalog");
    let found =
        SchemaSession::new(&mut connect(&catalog, clock)?, &catalog, clock.now() + limits::OPEN_TIME_MAX)
            .query(call(&ACTIVE, vec![format!("{set}_").into()]))?;
    let restart = |schema: &str| {
        admit_once(&location(schema), clock, &Contacts::default(), schema, Applicant::Operator)?;
        Ok(schema.to_owned())
    };
    found.iter().filter_map(|row| row.text(0).ok()).map(restart).collect()
}

/// An admission outside the pool.
fn admit_once(
    location: &SchemaLocation,
    clock: &Arc<dyn Clock>,
    contacts: &Contacts,
    name: &str,
    applicant: Applicant<'_>,
) -> Result<Admission, OpenError> {
    let mut session = connect(location, clock)?;
    let deadline = clock.now() + limits::OPEN_TIME_MAX;
    let result = retry(&**clock, deadline, || {
        let contact = admission::identify(&mut session, contacts, name, deadline)?;
        admission::attempt(&mut session, &contact, &location.schema, applicant, deadline)
    });
    if result.is_ok() {
        spare::keep(&location.server, session);
    }

    result.map_err(|abort| {
        if matches!(abort, Abort::Inactive(_)) {
            return OpenError::Retired { place: location.to_string() };
        }
        let (server, advice) =
            (location.server.to_string(), "cannot confirm that it has the current history");
        ServerError { server, advice, source: describe(abort).into(), kind: ServerErrorKind::NoResponse }
            .into()
    })
}

/// Checks the result of a transaction's [`WRITE_STAMP`]. Returns false if the transaction was rolled back to admit
/// its server, and must begin again.
pub(super) fn may_write(
    session: &mut Session,
    core: &Core,
    stamp: &Rows,
    deadline: Mono,
) -> Result<bool, Abort> {
    let stamp = stamp.first().and_then(Stamp::parse).ok_or_else(missing_row)?;
    let is_admitted = core.witness.begin_write(&stamp);
    if is_admitted && core.check_history(stamp.history) {
        return Ok(true);
    }
    session.run_all(&[call_no_args(&ROLLBACK)], deadline)?;
    admit(session, core, stamp.source, deadline).map(|()| false)
}

/// Makes the checks of [`may_write`] and of the shard's epoch on the server, and aborts the transaction if one fails.
pub(super) const GUARD: Sql = Sql {
    name: "check the server and the epoch",
    text: concat!(
        "SELECT 1 / count(*) FROM sw_shard WHERE epoch = $1 AND tableoid::int8 = $2 AND ",
        started_sql!(),
        " = $3 AND coalesce((SELECT value FROM sw_meta WHERE name = 'history'), '0') = $4"
    ),
};

/// The arguments of [`GUARD`], if a server is admitted.
pub(super) fn guard_args(core: &Core, epoch: i64) -> Option<Vec<Value>> {
    let (Source { started, table }, _) = core.witness.registration()?;
    Some(vec![epoch.into(), table.into(), started.into(), core.history.to_string().into()])
}

/// Waits until the session's server, which gave a result from `source`, is admitted for a running shard. The session
/// must be outside a transaction, and must be closed after any error but [`Abort::Unadmitted`].
pub(super) fn admit(session: &mut Session, core: &Core, source: Source, deadline: Mono) -> Result<(), Abort> {
    retry(&*core.clock, deadline, || match try_admit(session, core, source, deadline)? {
        false if core.is_outdated() => Err(Abort::Failed("the shard must be opened again".to_owned())),
        is_admitted => Ok(is_admitted.then_some(())),
    })
}

/// One attempt of [`admit`]. Returns false if it is too early to tell, or if the set has become outdated.
pub(super) fn try_admit(
    session: &mut Session,
    core: &Core,
    source: Source,
    deadline: Mono,
) -> Result<bool, Abort> {
    let _admitting = match core.witness.admission.try_lock() {
        Ok(guard) => guard,
        Err(TryLockError::Poisoned(poisoned)) => poisoned.into_inner(),
        Err(TryLockError::WouldBlock) => return Ok(false),
    };
    if core.is_outdated() {
        return Ok(false);
    }
    if core.witness.registration().is_some_and(|(admitted, _)| admitted == source) {
        return Ok(true);
    }
    let contact = admission::identify(session, &core.databases.contacts, &core.location, deadline)?;
    // A shard that has moved back to its file and out again is a new copy, which may be anywhere.
    let previous =
        core.witness.close().filter(|previous| core.file.is_none() || previous.source.table == source.table);
    let applicant = previous.as_ref().map_or(Applicant::New, |previous| Applicant::Running(&previous.seen));
    let admission = admission::attempt(session, &contact, &core.name, applicant, deadline)?;
    let admission = admission.filter(|admission| core.check_history(admission.admitted.seen.history));
    Ok(admission.map(|admission| core.witness.open(admission.admitted)).is_some())
}

fn retry<T>(
    clock: &dyn Clock,
    deadline: Mono,
    mut attempt: impl FnMut() -> Result<Option<T>, Abort>,
) -> Result<T, Abort> {
    loop {
        if let Some(result) = attempt()? {
            return Ok(result);
        }
        if clock.now() + limits::VOUCH_PAUSE >= deadline {
            return Err(Abort::Unadmitted);
        }
        thread::sleep(limits::VOUCH_PAUSE);
    }
}

pub(super) fn describe(abort: Abort) -> String {
    match abort {
        Abort::TimedOut => "the server does not respond".to_owned(),
        Abort::Unadmitted => "waiting for other processes to check the new primary".to_owned(),
        Abort::Locked => "the shard is locked".to_owned(),
        Abort::DiskFull(error) | Abort::Inactive(error) | Abort::Failed(error) => error,
    }
}

/// SQL that renews this process's registration in a shard and removes those of dead processes. Like
/// [`leave_sql`], it does nothing on a server that is not admitted, where the entries are evidence.
pub(super) fn heartbeat_sql(schema: &str, witness: &Witness) -> Option<String> {
    let (Source { started, .. }, process) = witness.registration()?;
    let is_admitted = format!("{} = {started}", started_sql!());
    let kept = limits::REGISTRATION_KEPT.as_micros();
    Some(format!(
        r#"INSERT INTO "{schema}".sw_meta SELECT '{PROCESS}{process}', {NOW}::text WHERE {is_admitted}
           ON CONFLICT (name) DO UPDATE SET value = excluded.value;
           DELETE FROM "{schema}".sw_meta WHERE {is_admitted}
           AND CASE WHEN starts_with(name, '{PROCESS}') THEN split_part(value, ' ', 1)::int8 < {NOW} - {kept} END;"#
    ))
}

/// SQL that ends this process's registration, so that a promotion does not wait for it. A standby that has this
/// change also has every commit that the process has seen.
pub(super) fn leave_sql(schema: &str, witness: &Witness) -> Option<String> {
    let (Source { started, .. }, process) = witness.registration()?;
    Some(format!(
        r#"DELETE FROM "{schema}".sw_meta WHERE name = '{PROCESS}{process}' AND {} = {started};"#,
        started_sql!()
    ))
}
