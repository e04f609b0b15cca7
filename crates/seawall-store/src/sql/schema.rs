//! The store's own tables, what a file says about itself, and bringing it up to date.
//!
//! A file carries SQLite's `application_id` (it is one of ours), `user_version` (the format of the
//! tables here) and in `sw_meta` which shard of which set it is and how far its set's migrations went.
//! All of this is looked at before anything is changed: a file that is not ours stays untouched.

use std::collections::HashMap;
use std::path::Path;

use rusqlite::{Connection, params};
use seawall_policy::placement::spread::Spread;

use super::postgres::Place;
use super::{dialect, own};
use crate::error::OpenError;
use crate::files::Migration;
use crate::moving::forward;
use crate::value::Row;

/// "SEAW" in ASCII.
const APPLICATION_ID: i32 = 0x5345_4157;

/// The format of the tables below. Newer builds read older files; an older build refuses a newer one.
pub(crate) const FORMAT: u32 = 1;

pub(crate) const TABLES: &str = "
CREATE TABLE sw_meta (name TEXT PRIMARY KEY NOT NULL, value TEXT NOT NULL);

-- One row. trimmed: the highest position whose event was deleted.
CREATE TABLE sw_shard (
    one BIGINT PRIMARY KEY CHECK (one = 1),
    epoch BIGINT NOT NULL,
    seq BIGINT NOT NULL,
    trimmed BIGINT NOT NULL
);
INSERT INTO sw_shard (one, epoch, seq, trimmed) VALUES (1, 1, 0, 0);

CREATE TABLE sw_owner (scope TEXT PRIMARY KEY NOT NULL, epoch BIGINT NOT NULL);

-- What was answered to a batch with a key. at: milliseconds since 1970.
CREATE TABLE sw_idem (
    hk BIGINT NOT NULL,
    key BYTEA NOT NULL,
    fingerprint BIGINT NOT NULL,
    seq BIGINT NOT NULL,
    answer BYTEA NOT NULL,
    at BIGINT NOT NULL,
    PRIMARY KEY (hk, key)
);
CREATE INDEX sw_idem_at ON sw_idem (at);

CREATE TABLE sw_log (
    seq BIGINT PRIMARY KEY,
    hk BIGINT NOT NULL,
    at BIGINT NOT NULL,
    topic TEXT NOT NULL,
    key BYTEA NOT NULL,
    body BYTEA NOT NULL
);

CREATE TABLE sw_cursor (name TEXT PRIMARY KEY NOT NULL, seq BIGINT NOT NULL);
";

/// Which shard a file or a schema is.
pub(crate) struct Identity {
    pub(crate) set: &'static str,
    pub(crate) index: u32,
    pub(crate) shards: u32,
    pub(crate) spread: Spread,
}

impl Identity {
    /// What a new shard says about itself.
    pub(crate) fn said(&self) -> [(&'static str, String); 5] {
        [
            ("set", self.set.to_owned()),
            ("shard", self.index.to_string()),
            ("shards", self.shards.to_string()),
            ("spread", self.spread.as_str().to_owned()),
            ("schema", "0".to_owned()),
        ]
    }
}

/// What a shard says about itself.
pub(crate) struct Said(pub(crate) HashMap<String, String>);

impl Said {
    /// From rows of names and values.
    pub(crate) fn of(rows: &[Row]) -> Said {
        let pair = |row: &Row| Some((row.text(0).ok()?.to_owned(), row.text(1).ok()?.to_owned()));
        Said(rows.iter().filter_map(pair).collect())
    }

    /// -1 for what is not there or no number, so that it equals nothing we ask for.
    pub(crate) fn number(&self, name: &str) -> i64 {
        self.0.get(name).and_then(|text| text.parse().ok()).unwrap_or(-1)
    }

    /// Whether it is the shard we look for, and not newer than we know.
    pub(crate) fn check(
        &self,
        place: &str,
        identity: &Identity,
        migrations: &[Migration],
    ) -> Result<(), OpenError> {
        let place = || place.to_owned();
        let (set, index) = (self.0.get("set").cloned().unwrap_or_default(), self.number("shard"));
        if set != identity.set || index != i64::from(identity.index) {
            return Err(OpenError::OtherShard { place: place(), set, index });
        }
        let (found, asked) = (self.number("shards"), identity.shards);
        if found != i64::from(asked) {
            return Err(OpenError::Shards { place: place(), found, asked });
        }
        // Shards made before there was a choice do not say.
        let found = self.0.get("spread").map_or(Spread::Ranges.as_str(), String::as_str);
        if found != identity.spread.as_str() {
            let (found, asked) = (found.to_owned(), identity.spread.as_str());
            return Err(OpenError::Spread { place: place(), found, asked });
        }
        let known = migrations.last().map_or(0, |m| m.version);
        newer(&place(), "schema", self.number("schema"), known)
    }
}

/// What was found at a path.
#[derive(PartialEq)]
pub(crate) enum Found {
    /// Nothing yet: a file of no pages.
    Fresh,
    /// One of ours.
    Ours,
}

/// Looks at a file without changing it.
pub(crate) fn inspect(connection: &Connection, path: &Path) -> Result<Found, Trouble> {
    let pragma = |name: &str| connection.pragma_query_value(None, name, |row| row.get::<_, i64>(0));
    // Reading the list of tables is what finds a file that is no database, or a broken one.
    let tables: i64 = connection.query_row("SELECT count(*) FROM sqlite_master", [], |row| row.get(0))?;
    let id = pragma("application_id")?;
    if id == 0 && tables == 0 {
        return Ok(Found::Fresh);
    }
    if id != i64::from(APPLICATION_ID) {
        return Err(OpenError::NotOurs { place: path.display().to_string() }.into());
    }
    newer(&path.display().to_string(), "format", pragma("user_version")?, FORMAT)?;
    Ok(Found::Ours)
}

/// Makes our tables in a fresh file, checks an old one, and applies the migrations it lacks. The caller
/// holds no transaction; each step here is one, so that a crash leaves a whole version behind. A shard that has moved
/// stays as it left; the answer is where it is now, and the id of its set.
pub(crate) fn bring_up(
    connection: &Connection,
    path: &Path,
    identity: &Identity,
    migrations: &[Migration],
) -> Result<Option<(Place, i64)>, Trouble> {
    let place = path.display().to_string();
    let moved = transaction(connection, || {
        // Another process may have been faster.
        if inspect(connection, path)? == Found::Fresh {
            create(connection, identity)?;
        }
        let said = said(connection)?;
        said.check(&place, identity, migrations)?;
        Ok(forward::read(&said)?.map(|place| (place, said.number("id"))))
    })?;
    if moved.is_some() {
        return Ok(moved);
    }
    for migration in migrations {
        transaction(connection, || {
            if said(connection)?.number("schema") < i64::from(migration.version) {
                connection
                    .execute_batch(&dialect::sqlite(migration.sql))
                    .and_then(|()| set_meta(connection, "schema", &migration.version.to_string()))
                    .map_err(|source| {
                        // A full disk is not the migration's fault.
                        if super::sqlite::is_read_only(&source) {
                            return Trouble::Engine(source);
                        }
                        let (place, version) = (place.clone(), migration.version);
                        OpenError::Migration { place, version, source: source.into() }.into()
                    })?;
            }
            Ok(())
        })?;
    }
    Ok(None)
}

fn create(connection: &Connection, identity: &Identity) -> Result<(), Trouble> {
    connection.execute_batch(&dialect::sqlite(TABLES))?;
    for (name, value) in identity.said() {
        set_meta(connection, name, &value)?;
    }
    connection.pragma_update(None, "application_id", APPLICATION_ID)?;
    connection.pragma_update(None, "user_version", FORMAT)?;
    Ok(())
}

/// Refuses what a newer build wrote.
pub(crate) fn newer(place: &str, what: &'static str, found: i64, known: u32) -> Result<(), OpenError> {
    if found > i64::from(known) {
        return Err(OpenError::TooNew { place: place.to_owned(), what, found, known });
    }
    Ok(())
}

pub(crate) fn said(connection: &Connection) -> rusqlite::Result<Said> {
    let mut all = connection.prepare(own::SAID.text)?;
    let pairs = all.query_map([], |row| Ok((row.get(0)?, row.get(1)?)))?;
    pairs.collect::<rusqlite::Result<_>>().map(Said)
}

pub(crate) fn set_meta(connection: &Connection, name: &str, value: &str) -> rusqlite::Result<()> {
    connection.execute(own::SAY.text, params![name, value]).map(drop)
}

pub(crate) fn transaction<T>(
    connection: &Connection,
    work: impl FnOnce() -> Result<T, Trouble>,
) -> Result<T, Trouble> {
    connection.execute_batch("BEGIN IMMEDIATE")?;
    let done = work().and_then(|done| {
        connection.execute_batch("COMMIT")?;
        Ok(done)
    });
    if done.is_err() && !connection.is_autocommit() {
        // The first error is the one to tell; a rollback that fails too changes nothing on disk.
        let _ = connection.execute_batch("ROLLBACK");
    }
    done
}

/// An error of the engine, which may mean "try again", or a verdict on the file.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub(crate) enum Trouble {
    Engine(#[from] rusqlite::Error),
    Verdict(#[from] OpenError),
}
