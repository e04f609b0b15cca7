//! The reader threads of a shard: one connection each, one short read transaction per question.
//!
//! The transaction is what makes an answer and its position belong together. Its length is bounded by
//! the clock, so that no forgotten index holds a reader, or what the engine keeps for it, for long.

mod standbys;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use seawall_policy::Mono;
use tokio::sync::oneshot;

use crate::changes::ChangesError;
use crate::limits;
use crate::queue::Taken;
use crate::shard::Core;
use crate::sql::{postgres, sqlite};
use crate::types::{Event, Fresh, Freshness, Position, Sql};
use crate::value::{Rows, Value};

pub(crate) use standbys::{StandbyReader, Standbys};

/// How long a reader waits for a question before it waits again: closing wakes it.
const IDLE: Duration = Duration::from_secs(3600);

/// Why a read gave no answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// Too many reads are waiting.
    #[error("the shard is busy")]
    Busy,
    /// It took longer than [`limits::READ_TIME_MAX`], or the position waited for did not come.
    #[error("the read took longer than {:?}", limits::READ_TIME_MAX)]
    Deadline,
    /// More than [`limits::ROWS_MAX`] rows or [`limits::ROWS_BYTES_MAX`] bytes: ask with a LIMIT.
    #[error("the answer has more than {} rows or {} bytes", limits::ROWS_MAX, limits::ROWS_BYTES_MAX)]
    TooMany,
    /// The statement cannot work: unknown table, wrong arguments, or it writes.
    #[error("{0}")]
    Invalid(String),
    /// The engine failed: disk, file or server.
    #[error("the engine failed: {0}")]
    Engine(String),
    /// The store is closing, or its thread failed; ask again.
    #[error("the reader ended before it answered")]
    Lost,
}

/// A question and where the answer goes.
pub(crate) struct Ask {
    deadline: Mono,
    what: What,
}

enum What {
    Rows {
        freshness: Freshness,
        sql: &'static Sql,
        args: Vec<Value>,
        reply: oneshot::Sender<Result<Fresh<Rows>, ReadError>>,
    },
    Changes {
        from: Position,
        max: usize,
        reply: oneshot::Sender<Result<Vec<(Position, Event)>, ChangesError>>,
    },
}

impl Ask {
    pub(crate) fn rows(
        freshness: Freshness,
        sql: &'static Sql,
        args: Vec<Value>,
        deadline: Mono,
        reply: oneshot::Sender<Result<Fresh<Rows>, ReadError>>,
    ) -> Ask {
        Ask { deadline, what: What::Rows { freshness, sql, args, reply } }
    }

    pub(crate) fn changes(
        from: Position,
        max: usize,
        deadline: Mono,
        reply: oneshot::Sender<Result<Vec<(Position, Event)>, ChangesError>>,
    ) -> Ask {
        Ask { deadline, what: What::Changes { from, max, reply } }
    }

    /// Leaves it to a standby, if one is ready and may answer; else gives it back.
    pub(crate) fn offer(self, standbys: &Standbys) -> Option<Ask> {
        match &self.what {
            What::Rows { freshness, .. } if *freshness != Freshness::Primary => standbys.ask(self).err(),
            _ => Some(self),
        }
    }

    /// Nobody works for a caller who has left.
    fn is_abandoned(&self) -> bool {
        match &self.what {
            What::Rows { reply, .. } => reply.is_closed(),
            What::Changes { reply, .. } => reply.is_closed(),
        }
    }

    fn refuse(self, error: ReadError) {
        // A caller who left meanwhile needs no answer.
        match self.what {
            What::Rows { reply, .. } => drop(reply.send(Err(error))),
            What::Changes { reply, .. } => drop(reply.send(Err(error.into()))),
        }
    }
}

/// Who reads.
pub(crate) enum Engine {
    /// A file, and the server that its shard has moved to.
    Sqlite(sqlite::Reading, Option<Box<postgres::Reading>>),
    Postgres(Box<postgres::Reading>),
}

impl Engine {
    /// Asks, and where a shard has moved away, asks again there: it has left no tables behind.
    fn ask<T, E>(&mut self, question: impl Fn(&mut Engine) -> Result<T, E>) -> Result<T, E> {
        for _ in 1..limits::READ_PLACES_MAX {
            let answer = question(self);
            if answer.is_ok() || !self.follow() {
                return answer;
            }
        }
        question(self)
    }

    /// After a failure: whether there is another place to ask.
    fn follow(&mut self) -> bool {
        let Engine::Sqlite(file, there) = self else { return false };
        if there.is_some() {
            return there.take_if(|there| there.leads_back()).is_some();
        }
        *there = file.follow().map(Box::new);
        // It may have come back in this very moment.
        std::mem::take(&mut file.was_away) || there.is_some()
    }

    fn rows(&mut self, deadline: Mono, sql: &'static Sql, args: &[Value]) -> Result<Fresh<Rows>, ReadError> {
        self.ask(|engine| match engine {
            Engine::Sqlite(reading, None) => reading.rows(deadline, sql, args),
            Engine::Postgres(reading) | Engine::Sqlite(_, Some(reading)) => reading.rows(deadline, sql, args),
        })
    }

    fn changes(
        &mut self,
        deadline: Mono,
        from: Position,
        max: usize,
    ) -> Result<Vec<(Position, Event)>, ChangesError> {
        self.ask(|engine| match engine {
            Engine::Sqlite(reading, None) => reading.changes(deadline, from, max),
            Engine::Postgres(reading) | Engine::Sqlite(_, Some(reading)) => {
                reading.changes(deadline, from, max)
            }
        })
    }

    /// The newest committed position.
    fn newest(&mut self, deadline: Mono) -> Result<Position, ReadError> {
        self.ask(|engine| match engine {
            Engine::Sqlite(reading, None) => reading.newest(deadline),
            Engine::Postgres(reading) | Engine::Sqlite(_, Some(reading)) => reading.newest(deadline),
        })
    }

    /// How long asks for a position that is not committed yet are left before it is looked for again.
    fn behind_pause(&self) -> Duration {
        match self {
            Engine::Sqlite(_, None) => limits::BEHIND_PAUSE,
            Engine::Postgres(_) | Engine::Sqlite(_, Some(_)) => limits::BEHIND_PAUSE_REMOTE,
        }
    }
}

pub(crate) struct Reader {
    core: Arc<Core>,
    engine: Engine,
    /// What waits for a position that is not committed yet, kept aside so that no other read waits with
    /// it. At most [`limits::READ_QUEUE_MAX`].
    behind: Vec<(Position, Ask)>,
    /// When to look again whether it is.
    look_at: Mono,
    /// Metrics of its shard.
    readers: Gauge,
    busy_seconds: Counter<f64, AtomicU64>,
}

impl Reader {
    pub(crate) fn new(core: &Arc<Core>, engine: Engine) -> Reader {
        let shard = [("shard", core.name.clone())];
        let readers = core.metrics.readers.get_or_create_owned(&shard);
        let busy_seconds = core.metrics.readers_busy_seconds.get_or_create_owned(&shard);
        Reader { core: core.clone(), engine, behind: Vec::new(), look_at: Mono(0), readers, busy_seconds }
    }

    pub(crate) fn run(mut self) {
        self.readers.inc();
        self.serve();
        self.readers.dec();
    }

    fn serve(&mut self) {
        loop {
            let patience = if self.behind.is_empty() { IDLE } else { self.engine.behind_pause() };
            match self.core.reads.take(1, usize::MAX, patience) {
                Taken::Items(asks) => self.answer_all(asks),
                Taken::Nothing => {}
                // Whoever still waits for a position hears that its answer is lost.
                Taken::Closed => return,
            }
            if !self.behind.is_empty() && self.core.clock.now() >= self.look_at {
                let asks = self.caught_up();
                self.answer_all(asks);
                self.look_at = self.core.clock.now() + self.engine.behind_pause();
            }
        }
    }

    /// Takes out what need not wait any longer: its position is committed, or nobody waits for it. One look
    /// serves all of them.
    fn caught_up(&mut self) -> Vec<Ask> {
        let now = self.core.clock.now();
        // Where the engine cannot be read, only deadlines end the wait.
        let newest = self.engine.newest(now + limits::LOOK_TIME_MAX).unwrap_or_default();
        let is_over =
            |at_least: Position, ask: &Ask| at_least <= newest || now >= ask.deadline || ask.is_abandoned();
        self.behind.extract_if(.., |(at_least, ask)| is_over(*at_least, ask)).map(|(_, ask)| ask).collect()
    }

    /// A panic loses the question in hand, and nothing else.
    fn answer_all(&mut self, asks: Vec<Ask>) {
        let round = AssertUnwindSafe(|| asks.into_iter().for_each(|ask| self.answer(ask)));
        if catch_unwind(round).is_err() {
            tracing::error!(shard = self.core.name, "a reader panicked; it goes on with the next question");
        }
    }

    fn answer(&mut self, ask: Ask) {
        if ask.is_abandoned() {
            return;
        }
        let begun = self.core.clock.now();
        let is_ok = match ask.what {
            What::Rows { freshness, sql, args, reply } => {
                let found = self.engine.rows(ask.deadline, sql, &args);
                let at_least = freshness.at_least();
                if matches!(&found, Ok(fresh) if fresh.at < at_least) {
                    return self.wait(at_least, Ask::rows(freshness, sql, args, ask.deadline, reply));
                }
                let is_ok = found.is_ok();
                // Whoever stopped waiting needs no answer; the same below.
                let _ = reply.send(found);
                is_ok
            }
            What::Changes { from, max, reply } => {
                let found = self.engine.changes(ask.deadline, from, max);
                let is_ok = found.is_ok();
                let _ = reply.send(found);
                is_ok
            }
        };
        let metrics = &self.core.metrics;
        let seconds = self.core.clock.now().since(begun).as_secs_f64();
        metrics.read_seconds.observe(seconds);
        self.busy_seconds.inc_by(seconds);
        if is_ok {
            metrics.reads.inc()
        } else {
            metrics.read_failures.inc()
        };
    }

    /// Asks again later: the position is one that somebody is still committing.
    fn wait(&mut self, at_least: Position, ask: Ask) {
        if self.core.clock.now() >= ask.deadline {
            return ask.refuse(ReadError::Deadline);
        }
        if self.behind.len() >= limits::READ_QUEUE_MAX {
            return ask.refuse(ReadError::Busy);
        }
        self.behind.push((at_least, ask));
    }
}
