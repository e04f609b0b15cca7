//! Making a shard's tables on a server, and bringing them up to date.
//!
//! As with files, everything is looked at before anything is changed, and each step is a transaction. Processes that
//! start together take turns by a lock of the server's that ends with the transaction.

use std::sync::Arc;

use seawall_policy::{Clock, Mono, placement::hash::hk};

use super::arrival::ARRIVING;
use super::departure::{FORGET_CHANGES, NOTED};
use super::server::{Kind, Server, ServerError};
use super::session::{Call, Late, Session, call, plain};
use super::{Failure, Place};
use crate::error::OpenError;
use crate::files::Migration;
use crate::limits;
use crate::moving::forward;
use crate::shard_map::ShardMap;
use crate::sql::schema::{FORMAT, Identity, Said, TABLES, newer};
use crate::sql::{dialect, own};
use crate::types::{Epoch, Sql};
use crate::value::{Row, Rows};

/// Whether the schema is there, and what is in it.
const SCHEMA: Sql = Sql {
    name: "find a schema",
    text: "SELECT c.relname::text FROM pg_namespace AS n LEFT JOIN pg_class AS c ON c.relnamespace = n.oid
           WHERE n.nspname = $1",
};

/// All schemas of ours whose names begin so.
const SHARDS: Sql = Sql {
    name: "find shards",
    text: "SELECT n.nspname::text FROM pg_namespace AS n JOIN pg_class AS c ON c.relnamespace = n.oid
           WHERE c.relname = 'sw_meta' AND starts_with(n.nspname::text, $1)",
};

/// What a shard says of itself if all of its set were to be made in its database.
const TOGETHER: &str = "together";

/// Which shards of a set a database has.
pub(crate) fn shards(server: &Server, clock: &Arc<dyn Clock>, set: &str) -> Result<Vec<u32>, OpenError> {
    let prefix = format!("{set}_");
    let place = Place { server: server.clone(), schema: "public".to_owned() };
    let mut session = connect(&place, clock)?;
    let found = Opening::outside(&mut session, &place, Mono(u64::MAX))
        .ask(call(&SHARDS, vec![prefix.as_str().into()]))?;
    let index = |row: &Row| row.text(0).ok()?.strip_prefix(&prefix)?.parse().ok();
    Ok(found.iter().filter_map(index).collect())
}

/// Whether all shards of its set were to be made beside this one.
pub(crate) fn is_together(place: &Place, clock: &Arc<dyn Clock>) -> Result<bool, OpenError> {
    let said = Opening::outside(&mut connect(place, clock)?, place, Mono(u64::MAX)).said()?;
    Ok(said.number(TOGETHER) == 1)
}

/// Makes our tables in a new schema, checks an old one, and applies the migrations it lacks. The map decides whether it
/// is the shard we look for.
pub(crate) fn bring_up(
    place: &Place,
    clock: &Arc<dyn Clock>,
    identity: &Identity,
    map: &mut ShardMap,
    migrations: &[Migration],
) -> Result<(), OpenError> {
    let mut session = connect(place, clock)?;
    // Changing a large table takes long, and so does waiting for another process that does it.
    let patient = session.define("SET statement_timeout = 0");
    patient.map_err(|error| place.server.judge(error))?;
    transaction(&mut session, place, |opening| {
        opening.create(identity, map.id(), map.is_together())?;
        let said = opening.said()?;
        said.check(&place.to_string(), identity, migrations)?;
        map.meet(place, identity.index, said.number("id"), opening.epoch()?)?;
        if migrations.last().is_some_and(|last| said.number("schema") < i64::from(last.version)) {
            // A move's triggers know the tables as they were. Not with the migration: all others would wait for its end.
            opening.define(&format!("{}; {FORGET_CHANGES}", impatient()))?;
        }
        Ok(())
    })?;
    for migration in migrations {
        transaction(&mut session, place, |opening| {
            if opening.said()?.number("schema") < i64::from(migration.version) {
                // A rollback may have made them anew since.
                opening.define(FORGET_CHANGES)?;
                opening.migrate(migration)?;
            }
            Ok(())
        })?;
    }
    Ok(())
}

/// The shard's epoch as it stands now.
pub(crate) fn epoch(place: &Place, clock: &Arc<dyn Clock>) -> Result<Epoch, OpenError> {
    Opening::outside(&mut connect(place, clock)?, place, Mono(u64::MAX)).epoch()
}

/// A server that is starting is waited for.
pub(super) fn connect(place: &Place, clock: &Arc<dyn Clock>) -> Result<Session, ServerError> {
    let until = clock.now() + limits::OPEN_TIME_MAX;
    loop {
        match Session::open(&place.server, &place.schema, &place.schema, clock) {
            Err(error) if error.kind == Kind::Starting && clock.now() < until => {
                std::thread::sleep(limits::CONNECT_PAUSE_MAX);
            }
            done => return done,
        }
    }
}

/// A statement that waits until nobody else makes or changes this schema, and keeps it so to the end of the transaction.
pub(super) fn take_turn(place: &Place) -> String {
    format!("SELECT pg_advisory_xact_lock({})", hk(place.schema.as_bytes()))
}

/// A statement for a transaction that asks for locks behind which others queue.
pub(super) fn impatient() -> String {
    format!("SET LOCAL lock_timeout = {}", limits::SWITCH_TIME_MAX.as_millis())
}

/// A transaction whose turn it is: nobody else makes or changes this schema meanwhile.
pub(super) fn transaction(
    session: &mut Session,
    place: &Place,
    work: impl FnOnce(&mut Opening<'_>) -> Result<(), OpenError>,
) -> Result<(), OpenError> {
    transaction_until(session, place, Mono(u64::MAX), work)
}

/// The same for whom others wait.
pub(super) fn transaction_until<T>(
    session: &mut Session,
    place: &Place,
    until: Mono,
    work: impl FnOnce(&mut Opening<'_>) -> Result<T, OpenError>,
) -> Result<T, OpenError> {
    let mut opening = Opening { session, place, until };
    opening.define("BEGIN ISOLATION LEVEL READ COMMITTED")?;
    opening.define(&take_turn(place))?;
    let done = work(&mut opening);
    match &done {
        Ok(_) => session.commit_by(until, &place.server)?,
        // The first error is the one to tell.
        Err(_) => drop(opening.define("ROLLBACK")),
    }
    done
}

/// A connection while a shard is opened.
pub(super) struct Opening<'a> {
    session: &'a mut Session,
    pub(super) place: &'a Place,
    until: Mono,
}

impl<'a> Opening<'a> {
    /// For questions outside of a transaction.
    pub(super) fn outside(session: &'a mut Session, place: &'a Place, until: Mono) -> Opening<'a> {
        Opening { session, place, until }
    }

    /// What is in the schema, if there is one.
    pub(super) fn tables(&mut self) -> Result<Option<Vec<String>>, OpenError> {
        let found = self.ask(call(&SCHEMA, vec![self.place.schema.as_str().into()]))?;
        let names = found.iter().filter_map(|row| Some(row.text(0).ok()?.to_owned())).collect();
        Ok((!found.is_empty()).then_some(names))
    }

    pub(super) fn create(
        &mut self,
        identity: &Identity,
        id: i64,
        is_together: bool,
    ) -> Result<(), OpenError> {
        let found = self.tables()?;
        let has = |name: &str| found.iter().flatten().any(|table| table == name);
        if has("sw_meta") {
            let (place, mut said) = (self.place.to_string(), self.said()?);
            if let Some(to) = said.0.remove(forward::URL) {
                return Err(OpenError::MovedBack { place, to });
            }
            if has(NOTED) {
                tracing::warn!(
                    place,
                    "changes are noted for a rollback; `seawall store move --complete` ends that"
                );
            }
            return newer(&place, "format", said.number("format"), FORMAT);
        }
        if has(ARRIVING) {
            return Err(OpenError::Arriving { place: self.place.to_string() });
        }
        match found {
            None => self.define(&format!("CREATE SCHEMA \"{}\"", self.place.schema))?,
            Some(tables) if tables.is_empty() => {}
            Some(_) => return Err(OpenError::NotOurs { place: self.place.to_string() }),
        }
        self.define(&dialect::postgres(TABLES))?;
        let also = [
            ("format", FORMAT.to_string()),
            ("id", id.to_string()),
            (TOGETHER, u8::from(is_together).to_string()),
        ];
        for (name, value) in identity.said().into_iter().chain(also) {
            self.say(name, &value)?;
        }
        Ok(())
    }

    pub(super) fn migrate(&mut self, migration: &Migration) -> Result<(), OpenError> {
        self.session.define(&dialect::postgres(migration.sql)).map_err(|source| OpenError::Migration {
            place: self.place.to_string(),
            version: migration.version,
            source: source.into(),
        })?;
        self.say("schema", &migration.version.to_string())
    }

    pub(super) fn said(&mut self) -> Result<Said, OpenError> {
        self.said_in(&own::SAID)
    }

    pub(super) fn said_in(&mut self, sql: &'static Sql) -> Result<Said, OpenError> {
        Ok(Said::of(&self.ask(plain(sql))?))
    }

    fn epoch(&mut self) -> Result<Epoch, OpenError> {
        let found = self.ask(plain(&own::EPOCH))?;
        Ok(Epoch(found.first().and_then(|row| row.int(0).ok()).unwrap_or(0) as u64))
    }

    pub(super) fn say(&mut self, name: &str, value: &str) -> Result<(), OpenError> {
        self.ask(call(&own::SAY, vec![name.into(), value.into()])).map(drop)
    }

    pub(super) fn define(&mut self, text: &str) -> Result<(), OpenError> {
        let server = &self.place.server;
        let done = self.session.with(async |client| client.batch_execute(text).await, self.until);
        Ok(done.map_err(|Late| server.silent())?.map_err(|error| server.judge(error))?)
    }

    pub(super) fn ask(&mut self, call: Call<'_>) -> Result<Rows, OpenError> {
        let server = &self.place.server;
        let mut ran = self.session.run(&[call], self.until).map_err(|Late| server.silent())?;
        match (ran.answers.pop(), ran.failed) {
            (_, Some(Failure::Engine(error))) => Err(server.judge(error).into()),
            (Some(answer), None) => Ok(answer.rows),
            (_, other) => Err(server.strange(format!("{other:?}")).into()),
        }
    }
}
