//! Questions to PostgreSQL: a snapshot each, in one round trip.

use std::sync::Arc;

use seawall_policy::Mono;
use tokio_postgres::error::SqlState;

use super::session::{Answer, Call, Session, call, plain};
use super::transaction::number;
use super::{Failure, Place, advised, chain, is_out_of_use};
use crate::changes::{self, ChangesError};
use crate::limits;
use crate::moving::forward;
use crate::reader::ReadError;
use crate::shard::Core;
use crate::sql::own;
use crate::types::{Event, Fresh, Position, Sql};
use crate::value::{Mismatch, Row, Rows, Value};

/// One snapshot for all that follows: an answer and its position belong together.
const BEGIN: Sql = Sql { name: "begin a read", text: "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY" };
const END: Sql = Sql { name: "end a read", text: "COMMIT" };

/// A reading connection to a shard.
pub(crate) struct Reading {
    core: Arc<Core>,
    place: Place,
    session: Option<Session>,
    /// The last question found no shard here.
    is_out_of_use: bool,
}

impl Reading {
    /// Connects when the first question comes.
    pub(crate) fn new(core: &Arc<Core>, place: &Place) -> Reading {
        Reading { core: core.clone(), place: place.clone(), session: None, is_out_of_use: false }
    }

    /// Whoever asks next connects anew.
    pub(crate) fn disconnect(&mut self) {
        self.session = None;
    }

    /// After a failure: whether the file that we came through knows better where the shard is.
    pub(crate) fn leads_back(&mut self) -> bool {
        forward::leads_back(&self.core, &self.place, std::mem::take(&mut self.is_out_of_use))
    }

    /// Which history a standby follows: every promotion begins one.
    pub(crate) fn standbys_timeline(&mut self, deadline: Mono) -> Result<i64, ReadError> {
        const FOLLOWED: Sql = Sql {
            name: "a standby's timeline",
            text: "SELECT min_recovery_end_timeline::int8 FROM pg_control_recovery()",
        };
        let [found] = self.snapshot(deadline, [plain(&FOLLOWED)])?;
        number(&found.rows)
            .ok_or_else(|| ReadError::Engine("a standby says nothing of its history".to_owned()))
    }

    pub(crate) fn rows(
        &mut self,
        deadline: Mono,
        sql: &'static Sql,
        args: &[Value],
    ) -> Result<Fresh<Rows>, ReadError> {
        let [newest, found] = self.snapshot(deadline, [plain(&own::NEWEST), call(sql, args)])?;
        if found.is_cut {
            return Err(ReadError::TooMany);
        }
        Ok(Fresh { rows: found.rows, at: position(&newest)? })
    }

    pub(crate) fn changes(
        &mut self,
        deadline: Mono,
        from: Position,
        max: usize,
    ) -> Result<Vec<(Position, Event)>, ChangesError> {
        let args = vec![from.to_sql().into(), Value::Int(max.min(limits::ROWS_MAX) as i64)];
        let [trimmed, found] = self.snapshot(deadline, [plain(&own::TRIMMED), call(&own::AFTER, args)])?;
        let oldest = position(&trimmed)?;
        if from < oldest {
            return Err(ChangesError::TooOld { oldest });
        }
        // Where there was no room for more, the rest is asked for next time.
        found.rows.iter().map(|row| event(row).map_err(|wrong| strange(&wrong).into())).collect()
    }

    pub(crate) fn newest(&mut self, deadline: Mono) -> Result<Position, ReadError> {
        let [newest] = self.snapshot(deadline, [plain(&own::NEWEST)])?;
        position(&newest)
    }

    /// Asks all of it in one snapshot. A connection that broke while nobody used it is no failure: the question is
    /// asked once more on a new one. A server that is not there is, at once: whoever has an older answer can give it.
    fn snapshot<const N: usize>(
        &mut self,
        deadline: Mono,
        asked: [Call<'_>; N],
    ) -> Result<[Answer; N], ReadError> {
        let calls: Vec<Call<'_>> = [plain(&BEGIN)].into_iter().chain(asked).chain([plain(&END)]).collect();
        loop {
            if self.core.clock.now() >= deadline {
                return Err(ReadError::Deadline);
            }
            let is_new = self.session.is_none();
            let session = match &mut self.session {
                Some(session) => session,
                none => {
                    none.insert(self.place.connect(&self.core).map_err(|e| ReadError::Engine(chain(&e)))?)
                }
            };
            // This may be a standby that took over without having heard of a rollback.
            if is_new && forward::leads_back(&self.core, &self.place, false) {
                self.session = None;
                return Err(ReadError::Engine("the shard has moved".to_owned()));
            }
            // Behind a host that is silent, connecting takes longer than some ever wait: it is kept for the next question.
            if is_new && self.core.clock.now() >= deadline {
                return Err(ReadError::Deadline);
            }
            let Ok(mut ran) = session.run(&calls, deadline) else {
                self.session = None;
                return Err(ReadError::Deadline);
            };
            match ran.failed {
                None => {
                    if ran.answers.last().is_some_and(|answer| answer.is_cut) {
                        // What is still to come would be in the way of the next question.
                        self.session = None;
                    }
                    ran.answers.truncate(1 + N);
                    ran.answers.remove(0);
                    return Ok(ran.answers.try_into().expect("one answer for each question"));
                }
                Some(Failure::Engine(error)) => match error.code() {
                    Some(&SqlState::READ_ONLY_SQL_TRANSACTION) => {
                        let name = calls[ran.answers.len()].0.name;
                        return Err(ReadError::Invalid(format!("statement {name}: a read must not write")));
                    }
                    Some(&SqlState::QUERY_CANCELED) => return Err(ReadError::Deadline),
                    _ if is_out_of_use(&error) => {
                        self.is_out_of_use = true;
                        return Err(ReadError::Engine(advised(&error)));
                    }
                    _ => {
                        self.session = None;
                        if is_new {
                            let error = advised(&error);
                            tracing::error!(
                                shard = self.core.name,
                                error,
                                "a read failed; the next one tries again"
                            );
                            return Err(ReadError::Engine(error));
                        }
                    }
                },
                Some(Failure::Invalid(what)) => return Err(ReadError::Invalid(what)),
                Some(Failure::Conflict | Failure::TooMany) => {
                    return Err(ReadError::Invalid("a read met a uniqueness rule".to_owned()));
                }
            }
        }
    }
}

/// Looks for other processes' commits while somebody watches.
pub(crate) fn watch(core: &Arc<Core>, place: &Place) {
    let mut reading = Reading::new(core, place);
    changes::watch(core, || look(core, &mut reading));
}

/// One look.
pub(crate) fn look(core: &Core, reading: &mut Reading) -> Result<(), String> {
    let begun = core.clock.now();
    let newest = reading.newest(begun + limits::LOOK_TIME_MAX).map_err(|error| error.to_string())?;
    if let Some(standbys) = &core.standbys {
        standbys.looks.note(begun, newest);
    }
    core.moved_to(newest);
    Ok(())
}

/// The number that a question to the shard's own row gives.
fn position(answer: &Answer) -> Result<Position, ReadError> {
    let number =
        answer.rows.first().ok_or_else(|| ReadError::Engine("the shard's own row is gone".to_owned()))?;
    number.int(0).map(|seq| Position(seq as u64)).map_err(|wrong| strange(&wrong))
}

fn event(row: &Row) -> Result<(Position, Event), Mismatch> {
    let (topic, key, body) = (row.text(1)?.to_owned(), row.blob(2)?.to_vec(), row.blob(3)?.to_vec());
    Ok((Position(row.int(0)? as u64), Event { topic, key, body, numbers: None }))
}

/// Our own tables hold something else than we put there.
fn strange(wrong: &Mismatch) -> ReadError {
    ReadError::Engine(format!("the store's own tables are not as it left them: {wrong}"))
}
