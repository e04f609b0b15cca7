//! A connection to PostgreSQL as the store's threads use it: blocking, with a limit on every wait.
//!
//! Each thread drives its own connection instead of leaving that to a task, for two reasons. What the server says
//! beside its answers is seen, and before the answer it belongs to: "committed here, but no standby has it" comes as
//! a notice in front of a COMMIT that looks like a success. And there is no runtime that must outlive a system.

use std::borrow::Cow;
use std::collections::HashMap;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::TryStreamExt;
use seawall_policy::{Clock, Mono};
use tokio::runtime::Runtime;
use tokio_postgres::error::{DbError, Severity};
use tokio_postgres::tls::NoTlsStream;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{AsyncMessage, Client, Connection, Socket, Statement};

use super::server::{Server, ServerError};
use super::{Failure, values};
use crate::limits;
use crate::sql::{Room, invalid, named};
use crate::types::Sql;
use crate::value::{Rows, Value};

/// How often the clock is looked at while the server is waited for.
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// What holds for a connection's life. The second and third let a server go on when we do not: no lock of ours
/// outlives them. `client_connection_check_interval` is younger than some servers, so it is set where it exists.
/// Whoever configured commits that do not wait for the disk did not mean ours; all other levels stay.
const SETTINGS: &str = "
    SELECT set_config(s.name, w.value, false)
    FROM (VALUES ('search_path', $1),
                 ('statement_timeout', $2),
                 ('idle_in_transaction_session_timeout', $2),
                 ('client_connection_check_interval', '1000')) AS w (name, value)
    JOIN pg_settings AS s ON s.name = w.name
    UNION ALL
    SELECT set_config('synchronous_commit', 'on', false) WHERE current_setting('synchronous_commit') = 'off'";

/// Why there is no answer.
#[derive(Debug)]
pub(super) struct Late;

/// What a statement gave.
#[derive(Debug, Default)]
pub(super) struct Answer {
    pub(super) rows: Rows,
    /// Rows returned where the statement returns rows, else rows changed.
    pub(super) touched: u64,
    /// There were more rows than there was room.
    pub(super) is_cut: bool,
}

/// A statement and its arguments.
pub(super) type Call<'a> = (&'static Sql, Cow<'a, [Value]>);

/// A statement with arguments.
pub(super) fn call<'a>(sql: &'static Sql, args: impl Into<Cow<'a, [Value]>>) -> Call<'a> {
    (sql, args.into())
}

/// A statement without.
pub(super) fn plain(sql: &'static Sql) -> Call<'static> {
    (sql, Cow::Borrowed(&[]))
}

/// What several statements gave: the answers of all before the first that failed, and how that one did. Inside a
/// transaction the later ones then fail too, and say nothing new. A cut answer is the last.
pub(super) struct Ran {
    pub(super) answers: Vec<Answer>,
    pub(super) failed: Option<Failure>,
}

pub(super) struct Session {
    client: Client,
    wire: Wire,
    statements: HashMap<&'static str, Vec<Statement>>,
}

/// What moves the bytes.
struct Wire {
    /// None once it has ended.
    connection: Option<Connection<Socket, NoTlsStream>>,
    clock: Arc<dyn Clock>,
    /// The shard, for logs.
    name: String,
    /// A warning came since this was last set back.
    is_warned: bool,
    /// The last: what is above must not outlive it.
    runtime: Runtime,
}

impl Session {
    /// Connects to the server that takes writes, for statements on the tables of `schema`.
    pub(super) fn open(
        server: &Server,
        schema: &str,
        name: &str,
        clock: &Arc<dyn Clock>,
    ) -> Result<Session, ServerError> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(|error| server.no_runtime(error))?;
        let (client, connection) = runtime.block_on(server.connect())?;
        let (clock, name) = (clock.clone(), name.to_owned());
        let mut wire = Wire { connection: Some(connection), clock, name, is_warned: false, runtime };
        let millis = limits::STATEMENT_TIME_MAX.as_millis().to_string();
        let path = format!("\"{schema}\"");
        let until = wire.clock.now() + limits::CONNECT_TIME_MAX;
        let settings: [(&(dyn ToSql + Sync), Type); 2] = [(&path, Type::TEXT), (&millis, Type::TEXT)];
        let set = wire.drive(pin!(client.query_typed(SETTINGS, &settings)), until);
        set.map_err(|Late| server.silent())?.map_err(|error| server.judge(error))?;
        Ok(Session { client, wire, statements: HashMap::new() })
    }

    /// Several statements in one go, for definitions and settings. Waits as long as the server lets them run.
    pub(super) fn define(&mut self, text: &str) -> Result<(), tokio_postgres::Error> {
        let work = self.client.batch_execute(text);
        self.wire.drive(pin!(work), Mono(u64::MAX)).expect("nothing is later than that")
    }

    /// Does what needs the connection itself: bytes in a stream, or questions that are not known beforehand.
    pub(super) fn with<T>(&mut self, work: impl AsyncFnOnce(&Client) -> T, until: Mono) -> Result<T, Late> {
        self.wire.drive(pin!(work(&self.client)), until)
    }

    /// Makes a statement known to the server, once; gives what is wrong with it. To be done before a transaction
    /// begins: a wrong statement would break it.
    pub(super) fn prepare(
        &mut self,
        sql: &'static Sql,
        args: &[Value],
        until: Mono,
    ) -> Result<Result<(), Failure>, Late> {
        if self.known(sql, args).is_some() {
            return Ok(Ok(()));
        }
        if let Err(what) = values::check_arguments(sql.text, args.len()) {
            return Ok(Err(invalid(sql, &what)));
        }
        if self.statements.len() >= limits::STATEMENTS_MAX {
            self.statements.clear();
        }
        let types: Vec<Type> = args.iter().map(values::type_of).collect();
        Ok(match self.wire.drive(pin!(self.client.prepare_typed(sql.text, &types)), until)? {
            Ok(made) => {
                self.statements.entry(sql.text).or_default().push(made);
                Ok(())
            }
            Err(error) => Err(named(sql, error.into())),
        })
    }

    /// One that takes these kinds of values: the server fixes a statement's types when it is made.
    fn known(&self, sql: &Sql, args: &[Value]) -> Option<Statement> {
        let fits =
            |made: &&Statement| made.params().iter().zip(args).all(|(of, value)| values::fits(of, value));
        self.statements
            .get(sql.text)?
            .iter()
            .filter(|made| made.params().len() == args.len())
            .find(fits)
            .cloned()
    }

    /// Sends all statements at once and waits for their answers.
    pub(super) fn run(&mut self, calls: &[Call<'_>], until: Mono) -> Result<Ran, Late> {
        let mut made = Vec::with_capacity(calls.len());
        for (sql, args) in calls {
            if let Err(failure) = self.prepare(sql, args, until)? {
                return Ok(Ran { answers: Vec::new(), failed: Some(failure) });
            }
            made.push(self.known(sql, args).expect("it was just made"));
        }
        let client = &self.client;
        let asked = calls.iter().zip(&made).map(|((sql, args), made)| async move {
            ask(client, made, args).await.map_err(|failure| named(sql, failure))
        });
        self.wire.drive(pin!(pipeline(asked)), until)
    }

    /// Ends the transaction, and waits for that no longer than `until`. A COMMIT is never cancelled: a server that is told to
    /// stop waiting for its standby answers as if all were well.
    pub(super) fn commit(&mut self, until: Mono) -> Committed {
        self.wire.is_warned = false;
        match self.wire.drive(pin!(self.client.batch_execute("COMMIT")), until) {
            Ok(Ok(())) if !self.wire.is_warned => Committed::Surely,
            Ok(Ok(())) | Err(Late) => Committed::Unsure(None),
            Ok(Err(error)) => Committed::Unsure(Some(error)),
        }
    }

    /// The same; an error says that it may not last.
    pub(super) fn commit_by(&mut self, until: Mono, server: &Server) -> Result<(), ServerError> {
        match self.commit(until) {
            Committed::Surely => Ok(()),
            Committed::Unsure(Some(error)) => Err(server.judge(error)),
            Committed::Unsure(None) => Err(server.silent()),
        }
    }
}

/// What became of a COMMIT.
pub(super) enum Committed {
    /// It is as safe as the server is configured to make it.
    Surely,
    /// Nobody knows.
    Unsure(Option<tokio_postgres::Error>),
}

impl Wire {
    /// Moves bytes until `work` is done, or the time is over.
    fn drive<T>(&mut self, mut work: Pin<&mut impl Future<Output = T>>, until: Mono) -> Result<T, Late> {
        let Wire { connection, clock, name, is_warned, runtime } = self;
        runtime.block_on(async {
            loop {
                let look = tokio::time::sleep(LOOK_EVERY.min(until.since(clock.now())));
                let mut look = pin!(look);
                let step = std::future::poll_fn(|cx| {
                    listen(connection, cx, |notice| *is_warned |= tell(name, notice));
                    if let Poll::Ready(done) = work.as_mut().poll(cx) {
                        return Poll::Ready(Some(done));
                    }
                    look.as_mut().poll(cx).map(|()| None)
                });
                match step.await {
                    Some(done) => return Ok(done),
                    None if clock.now() >= until => return Err(Late),
                    None => {}
                }
            }
        })
    }
}

/// Moves what can be moved now. A connection that has ended is dropped, so that whoever waits for its answers hears.
fn listen(
    connection: &mut Option<Connection<Socket, NoTlsStream>>,
    cx: &mut Context<'_>,
    mut heard: impl FnMut(&DbError),
) {
    while let Some(open) = connection {
        match open.poll_message(cx) {
            Poll::Ready(Some(Ok(AsyncMessage::Notice(notice)))) => heard(&notice),
            Poll::Ready(Some(Ok(_))) => {}
            Poll::Ready(Some(Err(_)) | None) => *connection = None,
            Poll::Pending => return,
        }
    }
}

/// Logs what the server says beside its answers; true for a warning.
fn tell(shard: &str, notice: &DbError) -> bool {
    let (message, detail) = (notice.message(), notice.detail());
    let is_warning = !matches!(
        notice.parsed_severity(),
        Some(Severity::Notice | Severity::Debug | Severity::Info | Severity::Log)
    );
    if is_warning {
        tracing::warn!(shard, message, detail, "the database warns");
    } else {
        tracing::debug!(shard, message, detail, "the database says");
    }
    is_warning
}

/// Begins all in order, so that they are sent one behind the other, then waits for each. Nobody waits for what is
/// behind a failure or a cut answer: it is thrown away as it comes.
async fn pipeline(all: impl Iterator<Item = impl Future<Output = Result<Answer, Failure>>>) -> Ran {
    let mut begun: Vec<_> = all.map(|one| (Box::pin(one), None)).collect();
    std::future::poll_fn(|cx| {
        for (one, done) in &mut begun {
            if let Poll::Ready(answer) = one.as_mut().poll(cx) {
                *done = Some(answer);
            }
        }
        Poll::Ready(())
    })
    .await;
    let mut ran = Ran { answers: Vec::with_capacity(begun.len()), failed: None };
    for (one, done) in begun {
        let answer = match done {
            Some(answer) => answer,
            None => one.await,
        };
        match answer {
            Ok(answer) => ran.answers.push(answer),
            Err(failure) => ran.failed = Some(failure),
        }
        if ran.failed.is_some() || ran.answers.last().is_some_and(|answer| answer.is_cut) {
            break;
        }
    }
    ran
}

async fn ask(client: &Client, made: &Statement, args: &[Value]) -> Result<Answer, Failure> {
    let mut found = pin!(client.query_raw(made, args).await?);
    let (mut answer, mut room) = (Answer::default(), Room::new());
    while let Some(row) = found.try_next().await? {
        let row = values::row(&row)?;
        if !room.take(&row) {
            answer.is_cut = true;
            break;
        }
        answer.rows.push(row);
    }
    answer.touched = match made.columns() {
        [] => found.rows_affected().unwrap_or(0),
        _ => answer.rows.len() as u64,
    };
    Ok(answer)
}
