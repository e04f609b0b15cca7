//! A shard on a server, as the side that it moves out of.
//!
//! Changes are noted by triggers, as in a file. Logical replication would need `wal_level = logical` and a role that may
//! replicate; its slots fill the disk when nobody reads them, and before version 17 do not outlive a failover.
//!
//! All our writers hold the row of `sw_shard` until they commit, so the numbers of notes rise in the order of commits.

use std::cell::{RefCell, RefMut};
use std::sync::Arc;

use seawall_policy::Clock;
use tokio_postgres::types::Type;

use super::schema::take_turn;
use super::visit::Visit;
use crate::limits;
use crate::moving::MoveError;
use crate::moving::source::{Changed, Page, Source, notes};
use crate::moving::table::Table;
use crate::sql::own;
use crate::value::Value;

/// For each table, the last note that was worked off. It is there for as long as changes are noted.
pub(super) const NOTED: &str = "sw_touched";

/// What this connection changes is not noted.
pub(super) const UNNOTED: &str = "SET seawall.moving = on";

/// Takes away all that [`note_changes`] made, inside of a transaction. A vacuum takes a second to give way, so that is waited
/// for while others still work; then all wait at the table they begin with, and none holds a lock that is needed here.
pub(super) const FORGET_CHANGES: &str = "DO $$ DECLARE t text; BEGIN
    IF to_regclass('sw_touched') IS NULL THEN RETURN; END IF;
    FOR t IN SELECT name FROM sw_touched LOOP
        EXECUTE format('LOCK TABLE %I, %I IN SHARE UPDATE EXCLUSIVE MODE', t, 'sw_touched_' || t);
    END LOOP;
    LOCK TABLE sw_shard;
    FOR t IN SELECT name FROM sw_touched LOOP
        EXECUTE format('DROP FUNCTION %I CASCADE; DROP TABLE %I', 'sw_touch_' || t, 'sw_touched_' || t);
    END LOOP;
    DROP TABLE sw_touched;
END $$";

pub(crate) struct Departure {
    visit: RefCell<Visit>,
    clock: Arc<dyn Clock>,
    tables: Vec<Table>,
}

impl Departure {
    pub(crate) fn open(
        visit: Visit,
        clock: &Arc<dyn Clock>,
        tables: Vec<Table>,
    ) -> Result<Departure, MoveError> {
        let departure = Departure { visit: RefCell::new(visit), clock: clock.clone(), tables };
        // Others queue behind a lock that we wait for. And a changed row is found by its key, however many notes the planner
        // believes in.
        departure.visit().define(&format!(
            "SET lock_timeout = {}; SET enable_hashjoin = off; SET enable_mergejoin = off; SET jit = off",
            limits::SWITCH_TIME_MAX.as_millis()
        ))?;
        Ok(departure)
    }

    /// Whether all changes were noted that the other side lacks.
    pub(crate) fn is_noted(&self) -> Result<bool, MoveError> {
        Ok(self.row(&format!("SELECT count(to_regclass('{NOTED}'))"))? == [1] && !self.has_lost_notes()?)
    }

    /// Has the changes of these tables noted from now on.
    pub(crate) fn begin(&mut self, tables: Vec<Table>) -> Result<(), MoveError> {
        self.tables = tables;
        let names: Vec<String> = self.tables.iter().map(|table| format!("\"{}\"", table.name)).collect();
        let text = note_changes(&self.visit().place.schema, &self.tables);
        // The locks in the order of `FORGET_CHANGES`.
        let begin = format!(
            "BEGIN; {}; LOCK TABLE {} IN SHARE UPDATE EXCLUSIVE MODE; LOCK TABLE sw_shard IN EXCLUSIVE MODE",
            take_turn(&self.visit().place),
            names.join(", ")
        );
        self.within(&begin, || Ok(self.visit().define(&text)?))
    }

    /// Whether nobody has fetched them for so long that some were not taken any more.
    fn has_lost_notes(&self) -> Result<bool, MoveError> {
        let drawn = self.numbers(|table| {
            let (log, name) = (notes(table), &table.name);
            format!("SELECT last_value - taken FROM \"{log}_n\", {NOTED} WHERE name = '{name}'")
        })?;
        Ok(drawn.iter().any(|drawn| *drawn > limits::MOVE_CHANGES_MAX))
    }

    /// A transaction that begins so.
    fn within<T>(&self, begin: &str, work: impl FnOnce() -> Result<T, MoveError>) -> Result<T, MoveError> {
        let begun = self.visit().define(begin);
        let done = begun.map_err(MoveError::from).and_then(|()| work());
        match &done {
            Ok(_) => self.visit().commit()?,
            // The first error is the one to tell.
            Err(_) => drop(self.visit().define("ROLLBACK")),
        }
        done
    }

    /// The connection, for one step.
    fn visit(&self) -> RefMut<'_, Visit> {
        let mut visit = self.visit.borrow_mut();
        visit.until = self.clock.now() + limits::MOVE_STEP_TIME_MAX;
        visit
    }
}

impl Source for Departure {
    fn tables(&self) -> &[Table] {
        &self.tables
    }

    fn rows(&self, text: &str, args: &[Value], most: usize, room: usize) -> Result<Page, MoveError> {
        Ok(self.visit().page(text, args, most, room)?)
    }

    /// How far the last note is from the last that was worked off.
    fn left(&self) -> Result<Vec<u64>, MoveError> {
        self.numbers(|table| {
            let (log, name) = (notes(table), &table.name);
            let last = format!("SELECT max(n) FROM \"{log}\" WHERE n > taken");
            format!("SELECT coalesce(({last}) - taken, 0) FROM {NOTED} WHERE name = '{name}'")
        })
    }

    fn forget(&self, done: &[(usize, Changed)]) -> Result<bool, MoveError> {
        // Looked at here, because only this makes room for new ones.
        if self.has_lost_notes()? {
            return Ok(false);
        }
        for (table, Changed { last, .. }) in done {
            let (log, name) = (notes(&self.tables[*table]), &self.tables[*table].name);
            self.visit().define(&format!(
                "DELETE FROM \"{log}\" WHERE n <= {last}; UPDATE {NOTED} SET taken = {last} WHERE name = '{name}'"
            ))?;
        }
        Ok(true)
    }

    fn snapshot<T>(&self, work: impl FnOnce() -> Result<T, MoveError>) -> Result<T, MoveError> {
        self.within(
            "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; LOCK TABLE sw_shard IN ACCESS SHARE MODE",
            work,
        )
    }

    /// The whole table is locked, not its row: a writer who waited for the row would keep the table from being renamed.
    fn transaction<T>(&mut self, work: impl FnOnce(&Self) -> Result<T, MoveError>) -> Result<T, MoveError> {
        self.within("BEGIN ISOLATION LEVEL READ COMMITTED; LOCK TABLE sw_shard IN EXCLUSIVE MODE", || {
            work(self)
        })
    }

    /// Takes a turn among the writers, so that no vacuum is in the way.
    fn forget_now(&mut self, done: &[(usize, Changed)]) -> Result<bool, MoveError> {
        self.within("BEGIN ISOLATION LEVEL READ COMMITTED; SELECT FROM sw_shard FOR UPDATE", || {
            self.forget(done)
        })
    }

    /// As the server's statistics have them: counting a large table takes minutes.
    fn counts(&self) -> Result<Vec<u64>, MoveError> {
        const ROWS: &str = "SELECT greatest(pg_stat_get_live_tuples(oid), reltuples::bigint) FROM pg_class";
        self.numbers(|table| format!(r#"{ROWS} WHERE oid = '"{}"'::regclass"#, table.name))
    }

    fn leave(&self, address: &[(&str, String)]) -> Result<(), MoveError> {
        // One may have come while rows were copied.
        if self.visit().is_named()? {
            return Err(MoveError::Named { shard: self.visit().place.schema.clone() });
        }
        for (name, value) in address {
            self.visit()
                .ask(own::SAY.text, &[(&(*name).into(), Type::TEXT), (&value.as_str().into(), Type::TEXT)])?;
        }
        Ok(self.visit().define("ALTER TABLE sw_shard RENAME TO moved_sw_shard")?)
    }

    fn stop_noting(&mut self) -> Result<(), MoveError> {
        let begin = format!("BEGIN; {}", take_turn(&self.visit().place));
        self.within(&begin, || Ok(self.visit().define(FORGET_CHANGES)?))
    }
}

/// Statements after which the key of every changed row is noted, up to [`limits::MOVE_CHANGES_MAX`] for each table. Beyond
/// that numbers are still drawn, which tells that notes are missing.
pub(super) fn note_changes(schema: &str, tables: &[Table]) -> String {
    let mut text = format!("CREATE TABLE {NOTED} (name text PRIMARY KEY, taken bigint NOT NULL);");
    for table in tables {
        let (name, log, most) = (&table.name, notes(table), limits::MOVE_CHANGES_MAX);
        let (keys, old, new) = (table.keys(""), table.keys("OLD."), table.keys("NEW."));
        // With the schema's name: who writes by hand has another search path.
        let [note_old, note_new] = [&old, &new].map(|key| {
            format!(
                r#"INSERT INTO "{schema}"."{log}" SELECT n, {key} FROM nextval('"{schema}"."{log}_n"') AS n
                   WHERE n <= {most} + (SELECT taken FROM "{schema}".{NOTED} WHERE name = '{name}')"#
            )
        });
        text.push_str(&format!(
            r#"CREATE TABLE "{log}" AS SELECT 0::bigint AS n, {keys} FROM "{name}" WITH NO DATA;
               ALTER TABLE "{log}" ADD PRIMARY KEY (n), SET (vacuum_truncate = off);
               CREATE SEQUENCE "{log}_n" OWNED BY "{log}".n;
               INSERT INTO {NOTED} VALUES ('{name}', 0);
               CREATE FUNCTION "sw_touch_{name}"() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
                   IF TG_OP <> 'INSERT' AND ({old}) IS DISTINCT FROM ({new}) THEN {note_old}; END IF;
                   IF TG_OP <> 'DELETE' THEN {note_new}; END IF;
                   RETURN NULL;
               END $$;
               CREATE TRIGGER sw_touch AFTER INSERT OR UPDATE OR DELETE ON "{name}" FOR EACH ROW
                   WHEN (current_setting('seawall.moving', true) IS DISTINCT FROM 'on')
                   EXECUTE FUNCTION "sw_touch_{name}"();"#
        ));
    }
    text
}
