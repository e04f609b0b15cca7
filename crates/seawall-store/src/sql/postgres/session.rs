//! A blocking PostgreSQL connection that runs pipelined statements, directly or through a transaction pooler.
//!
//! Behind a pooler each transaction may get another backend, so nothing may be left in the session. Settings,
//! prepared statements and advisory locks are used only if the connection is known to be direct. Otherwise
//! every transaction brings its settings along, and statements are unnamed.
//!
//! The search path, which selects the shard, is always set for one transaction only. A statement that strays
//! outside its transaction therefore fails, and cannot reach another shard.

mod pending;
mod prepare;
mod probe;

use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::{HashMap, HashSet};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use futures_util::future::{join, join3};
use futures_util::{FutureExt, TryStreamExt};
use seawall_policy::{Clock, Mono};
use tokio_postgres::error::SqlState;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, RowStream, Statement};

use super::driver::Driver;
pub(super) use super::driver::TimedOut;
use super::failure::{Failure, has_aborted, is_server_lost};
use super::location::direct_use_lock;
use super::server::{Server, ServerError};
use super::trace::{self, Trace};
use super::transaction::{Abort, COMMIT};
use super::values;
use crate::limits;
use crate::sql::{ResultBudget, invalid, with_statement_name};
use crate::types::Sql;
use crate::value::{Rows, Value};
pub(super) use pending::Pending;
pub(super) use prepare::Typed;
pub(super) use probe::{Probe, ProbeState};

/// Applies the session's settings, if `$1` is the real process id; see `backend_key`. Returns no rows
/// otherwise. The timeouts and keep-alives release our locks if this process hangs or its host loses power.
/// JIT compilation is repeated for each execution, and takes far longer than any of our queries. Settings that an older
/// server lacks are skipped.
const SETTINGS: &str = "
    SELECT set_config(s.name, w.value, false)
    FROM (VALUES ('statement_timeout', $2),
                 ('idle_in_transaction_session_timeout', $3),
                 ('tcp_user_timeout', '5000'),
                 ('tcp_keepalives_idle', '2'),
                 ('tcp_keepalives_interval', '1'),
                 ('client_connection_check_interval', '1000'),
                 ('jit', 'off'),
                 ('synchronous_commit', 'on')) AS w (name, value)
    JOIN pg_settings AS s ON s.name = w.name
    WHERE pg_backend_pid() = $1 AND (s.name <> 'synchronous_commit' OR s.setting = 'off')";

/// Raises `synchronous_commit = off` to `on` for one transaction; all other levels are kept.
const DURABLE_COMMIT: &str =
    "SELECT set_config('synchronous_commit', 'on', true) WHERE current_setting('synchronous_commit') = 'off'";

#[derive(Debug, Default)]
pub(super) struct StatementResult {
    pub(super) rows: Rows,
    /// Rows returned where the statement returns rows, else rows changed.
    pub(super) row_count: u64,
    /// The rows exceeded the result budget and were truncated.
    pub(super) is_truncated: bool,
}

/// A statement and its arguments.
pub(super) type Call<'a> = (&'static Sql, Cow<'a, [Value]>);

pub(super) fn call<'a>(sql: &'static Sql, args: impl Into<Cow<'a, [Value]>>) -> Call<'a> {
    (sql, args.into())
}

pub(super) fn call_no_args(sql: &'static Sql) -> Call<'static> {
    (sql, Cow::Borrowed(&[]))
}

/// Whether the statement begins or ends a transaction, ends a savepoint, or notifies.
fn is_control(sql: &Sql) -> bool {
    ["BEGIN", "COMMIT", "ROLLBACK", "RELEASE", "NOTIFY"].iter().any(|word| sql.text.starts_with(word))
}

/// The output of a pipeline: the results up to the first failure, and that failure. Inside a transaction
/// later statements fail too, which adds no information. A truncated result is always the last.
#[derive(Default)]
pub(super) struct PipelineOutput {
    pub(super) results: Vec<StatementResult>,
    pub(super) failed: Option<Failure>,
}

pub(super) struct Session {
    /// Dropped before the driver, which then says goodbye to the server.
    client: Arc<Client>,
    pub(super) driver: Driver,
    /// Whether this is a PostgreSQL backend of our own, not a pooler.
    is_direct: bool,
    /// Whether statements are prepared, which pays only on a direct connection that lives long.
    prepares: bool,
    /// Whether preparing may take a round trip of its own, which does not pay between regions.
    prepares_ahead: bool,
    /// The search path of the next transaction.
    schema: String,
    /// An error showed that the server is stopping or is no longer the primary.
    has_lost_server: bool,
    /// By schema and text. One statement under several search paths would be planned again at each change.
    statements: HashMap<String, HashMap<&'static str, Vec<Statement>>>,
    /// The last statement of [`Session::query_between`], with its text.
    last_query: Option<(String, Statement)>,
    /// The schemas whose [`direct_use_lock`] this session holds.
    marked: HashSet<String>,
}

impl Session {
    /// Connects for a short job on one schema.
    pub(super) fn open(
        server: &Server,
        schema: &str,
        clock: &Arc<dyn Clock>,
    ) -> Result<Session, ServerError> {
        let started = clock.now();
        let (client, mut driver) = Driver::connect(server, clock)?;
        let [statement, idle] = [limits::STATEMENT_TIME_MAX, limits::TRANSACTION_IDLE_MAX]
            .map(|timeout| timeout.as_millis().to_string());
        let pid = driver.link.pid;
        let args: [(&(dyn ToSql + Sync), Type); 3] =
            [(&pid, Type::INT4), (&statement, Type::TEXT), (&idle, Type::TEXT)];
        // A server that was slow to log in is slow here too.
        let deadline = clock.now() + limits::CONNECT_TIME_MAX.max(clock.now().since(started));
        let set = driver.drive(pin!(client.query_typed(SETTINGS, &args)), deadline);
        let set = set.map_err(|TimedOut| server.no_response())?.inspect_err(|error| driver.link.note(error));
        let set = set.map_err(|error| server.classify(error))?;
        Ok(Session {
            client: Arc::new(client),
            driver,
            is_direct: !set.is_empty(),
            prepares: false,
            prepares_ahead: false,
            schema: schema.to_owned(),
            has_lost_server: false,
            statements: HashMap::new(),
            last_query: None,
            marked: HashSet::new(),
        })
    }

    /// Connects for use by many shards; see [`Session::use_schema`].
    pub(super) fn open_shared(server: &Server, clock: &Arc<dyn Clock>) -> Result<Session, ServerError> {
        let session = Session::open(server, "pg_catalog", clock)?;
        let prepares = session.is_direct;
        Ok(Session { prepares, prepares_ahead: prepares && !server.is_remote(), ..session })
    }

    pub(super) fn is_direct(&self) -> bool {
        self.is_direct
    }

    /// Whether the server has gone away, so that its other connections are suspect too.
    pub(super) fn is_lost(&self) -> bool {
        self.has_lost_server || self.driver.is_lost()
    }

    /// Whether a long wait has timed out on a connection that is still open. The server is either gone or slow.
    pub(super) fn is_silent(&self) -> bool {
        self.driver.link.is_silent && !self.is_lost()
    }

    /// Selects the shard of the following transactions. Returns whether it is new to this session.
    pub(super) fn use_schema(&mut self, schema: &str) -> bool {
        schema.clone_into(&mut self.schema);
        let is_new = !self.statements.contains_key(schema);
        if is_new {
            if self.statements.len() >= limits::SCHEMAS_PER_CONNECTION_MAX {
                self.statements.clear();
            }
            self.statements.insert(schema.to_owned(), HashMap::new());
        }
        is_new
    }

    /// Shares the [`direct_use_lock`] of these schemas until the session ends. A pooler cannot hold it.
    pub(super) fn mark_direct_use<'a>(
        &mut self,
        schemas: impl IntoIterator<Item = &'a str>,
        deadline: Mono,
    ) -> Result<(), TimedOut> {
        let Some(sql) = self.direct_use_sql(schemas) else { return Ok(()) };
        // After an error the next statement fails too, and reports it.
        self.execute_by(&sql, deadline).map(drop)
    }

    /// Like [`Session::mark_direct_use`], but sent in front of the next statement, in the same round trip.
    pub(super) fn queue_direct_use(&mut self, schema: &str) {
        if let Some(sql) = self.direct_use_sql([schema]) {
            // The first poll queues the request. The driver discards the response of a dropped one.
            drop(self.client.batch_execute(&sql).now_or_never());
        }
    }

    /// The caller must send the result, or close the session.
    fn direct_use_sql<'a>(&mut self, schemas: impl IntoIterator<Item = &'a str>) -> Option<String> {
        let room = if self.is_direct { limits::SCHEMAS_PER_CONNECTION_MAX - self.marked.len() } else { 0 };
        let new: Vec<&str> = schemas.into_iter().filter(|s| !self.marked.contains(*s)).take(room).collect();
        self.marked.extend(new.iter().copied().map(str::to_owned));

        // Only a rollback's switchover holds the lock exclusively, and it is then too late to stop it.
        let lock =
            |schema: &&str| format!("SELECT pg_try_advisory_lock_shared({});", direct_use_lock(schema));
        (!new.is_empty()).then(|| new.iter().map(lock).collect())
    }

    /// `begin` followed by the settings that its transaction needs.
    pub(super) fn begin_sql(&self, begin: &str) -> String {
        let mut text = format!("{begin}; SET LOCAL search_path = \"{}\"", self.schema);
        if !self.is_direct {
            text.push_str(&format!(
                "; SET LOCAL statement_timeout = {}; SET LOCAL idle_in_transaction_session_timeout = {}; \
                 SET LOCAL jit = off",
                limits::STATEMENT_TIME_MAX.as_millis(),
                limits::TRANSACTION_IDLE_MAX.as_millis()
            ));
            if !begin.ends_with("READ ONLY") {
                text.extend(["; ", DURABLE_COMMIT]);
            }
        }
        text
    }

    /// Executes several statements at once, for DDL and settings. Bounded only by the server's timeout.
    pub(super) fn execute(&mut self, text: &str) -> Result<(), tokio_postgres::Error> {
        self.execute_by(text, Mono(u64::MAX)).expect("there is no deadline")
    }

    /// The same, with a deadline.
    pub(super) fn execute_by(
        &mut self,
        text: &str,
        deadline: Mono,
    ) -> Result<Result<(), tokio_postgres::Error>, TimedOut> {
        self.try_with_client(async |client| client.batch_execute(text).await, deadline)
    }

    /// Runs a query that names its schemas in a transaction of its own, in one round trip. After a failure
    /// the caller must roll back.
    pub(super) fn query_between(
        &mut self,
        begin: &str,
        (text, args): (&str, &[Value]),
        end: &str,
        deadline: Mono,
    ) -> Result<Result<Rows, Failure>, TimedOut> {
        let Session { client, driver, prepares, last_query, .. } = self;
        let work = async {
            let method = match &*last_query {
                Some((last, statement)) if last == text => Method::Prepared(statement.clone()),
                _ => Method::Unnamed { prepare: *prepares },
            };
            let keep = |statement| *last_query = Some((text.to_owned(), statement));
            let query = method.run(client, text, args, keep);
            let (begun, result, ended) =
                join3(client.batch_execute(begin), query, client.batch_execute(end)).await;
            begun?;
            let rows = result?.rows;
            Ok(ended.map(|()| rows)?)
        };
        let result = driver.drive(pin!(work), deadline)?;
        self.note(result.as_ref().err());
        Ok(result)
    }

    fn note(&mut self, failure: Option<&Failure>) {
        if let Some(Failure::Engine(error)) = failure {
            self.note_error(error);
        }
    }

    /// A server that shuts down sends one error on each connection. If a statement is running, only its caller sees that
    /// error, and must pass it here for calls to be held.
    pub(super) fn note_error(&mut self, error: &tokio_postgres::Error) {
        self.has_lost_server |= is_server_lost(error);
        self.driver.link.note(error);
    }

    /// Runs `work` on the raw client, for COPY streams and dynamic queries.
    pub(super) fn with_client<T>(
        &mut self,
        work: impl AsyncFnOnce(&Client) -> T,
        deadline: Mono,
    ) -> Result<T, TimedOut> {
        self.driver.drive(pin!(work(&self.client)), deadline)
    }

    /// The same, for `work` that can fail. Passes its error to [`Session::note_error`].
    pub(super) fn try_with_client<T>(
        &mut self,
        work: impl AsyncFnOnce(&Client) -> Result<T, tokio_postgres::Error>,
        deadline: Mono,
    ) -> Result<Result<T, tokio_postgres::Error>, TimedOut> {
        Ok(self.with_client(work, deadline)?.inspect_err(|error| self.note_error(error)))
    }

    /// Finds a prepared statement for these argument types; the server fixes them at prepare time.
    fn find_prepared(&self, sql: &Sql, args: &[Value]) -> Option<Statement> {
        let fits = |statement: &&Statement| {
            statement.params().iter().zip(args).all(|(param_type, value)| values::fits(param_type, value))
        };
        self.statements
            .get(&self.schema)?
            .get(sql.text)?
            .iter()
            .filter(|statement| statement.params().len() == args.len())
            .find(fits)
            .cloned()
    }

    /// Pipelines all statements and waits for their results. A BEGIN gets the settings of
    /// [`Session::begin_sql`].
    ///
    /// A new statement runs unnamed and is prepared in the same pipeline, so it costs no extra round trip.
    pub(super) fn run(&mut self, calls: &[Call<'_>], deadline: Mono) -> Result<PipelineOutput, TimedOut> {
        let mut output = PipelineOutput::default();
        self.run_into(calls, deadline, &mut output).map(|()| output)
    }

    /// The same. After a timeout, `output` has the results that arrived before it.
    pub(super) fn run_into(
        &mut self,
        calls: &[Call<'_>],
        deadline: Mono,
        output: &mut PipelineOutput,
    ) -> Result<(), TimedOut> {
        let (mut methods, mut new) = (Vec::with_capacity(calls.len()), HashSet::new());
        for (sql, args) in calls {
            methods.push(match (self.control_sql(sql), self.find_prepared(sql, args)) {
                (Some(text), _) => Method::Control(text),
                (None, Some(statement)) => Method::Prepared(statement),
                (None, None) => match values::check_arguments(sql.text, args.len()) {
                    Ok(()) => Method::Unnamed { prepare: self.prepares && new.insert(sql.text) },
                    Err(message) => {
                        output.failed = Some(invalid(sql, &message));
                        return Ok(());
                    }
                },
            });
        }
        let (client, prepared) = (&self.client, &RefCell::new(Vec::new()));
        let queries = calls.iter().zip(&methods).map(|((sql, args), method)| async move {
            let keep = |statement| prepared.borrow_mut().push((sql.text, statement));
            let result = method.run(client, sql.text, args, keep).await;
            result.map_err(|failure| with_statement_name(sql, failure))
        });
        self.driver.drive(pin!(pipeline(queries, output)), deadline)?;
        self.keep_prepared(prepared.take());
        self.note(output.failed.as_ref());
        Ok(())
    }

    fn keep_prepared(&mut self, prepared: Vec<(&'static str, Statement)>) {
        for (text, statement) in prepared {
            let statements = self.statements.entry(self.schema.clone()).or_default();
            if statements.len() >= limits::STATEMENTS_MAX {
                statements.clear();
            }
            statements.entry(text).or_default().push(statement);
        }
    }

    /// The text to send for a statement that [`is_control`].
    fn control_sql(&self, sql: &Sql) -> Option<Cow<'static, str>> {
        if sql.text.starts_with("BEGIN") {
            return Some(self.begin_sql(sql.text).into());
        }
        is_control(sql).then_some(sql.text.into())
    }

    /// Like [`Session::run`], for statements that must all succeed.
    pub(super) fn run_all(
        &mut self,
        calls: &[Call<'_>],
        deadline: Mono,
    ) -> Result<Vec<StatementResult>, Abort> {
        self.run_after_checks(calls, calls.len(), deadline).map(|(results, _)| results)
    }

    /// Like [`Session::run`]. The first `checks` statements must succeed, and their results are returned apart.
    pub(super) fn run_after_checks(
        &mut self,
        calls: &[Call<'_>],
        checks: usize,
        deadline: Mono,
    ) -> Result<(Vec<StatementResult>, PipelineOutput), Abort> {
        let PipelineOutput { mut results, mut failed } = self.run(calls, deadline)?;
        // Callers write, so the server has been demoted.
        self.has_lost_server |= matches!(&failed, Some(Failure::Engine(error))
            if error.code() == Some(&SqlState::READ_ONLY_SQL_TRANSACTION));
        if results.len() < checks {
            return Err(failed.take().unwrap_or(Failure::TooMany).into());
        }
        let rest = results.split_off(checks);
        Ok((results, PipelineOutput { results: rest, failed }))
    }

    /// Commits, waiting until `deadline` at most. Never cancels the COMMIT: a server told to stop waiting for
    /// its standby reports success.
    pub(super) fn commit(&mut self, deadline: Mono) -> CommitOutcome {
        self.driver.link.has_warning = false;
        let result = self.driver.drive(pin!(self.client.batch_execute("COMMIT")), deadline);
        self.outcome_of(result)
    }

    /// Like [`Session::commit`], after `calls`. If the server has standbys, also returns what it takes to find out the
    /// outcome from a promoted one. All of that takes one round trip.
    pub(super) fn commit_traced(
        &mut self,
        mut calls: Vec<Call<'_>>,
        deadline: Mono,
    ) -> Result<(CommitOutcome, Trace), Abort> {
        if self.driver.link.is_superseded() {
            return Err(Abort::Failed("a standby has been promoted".to_owned()));
        }
        let (timeline, identity_at) = (self.driver.link.timeline, calls.len());
        calls.extend((timeline != 0).then(|| call_no_args(&trace::IDENTIFY)));
        calls.push(call_no_args(&COMMIT));
        self.driver.link.has_warning = false;
        let mut output = PipelineOutput::default();
        let responded = self.run_into(&calls, deadline, &mut output);
        let PipelineOutput { results, failed } = output;
        let is_before_commit = results.len() + 1 < calls.len();
        let goodbye = &self.driver.link.goodbye;
        let error = match failed {
            None => None,
            Some(Failure::Engine(error))
                if !is_before_commit || !goodbye.iter().chain([&error]).any(has_aborted) =>
            {
                Some(error)
            }
            // The server rolls back after an error, and reports that COMMIT as a success.
            Some(failure) if is_before_commit => return Err(failure.into()),
            Some(_) => return Ok((CommitOutcome::Unknown(None), Trace::None)),
        };
        let trace = results.get(identity_at).map_or(Trace::None, |id| Trace::identified(&id.rows, timeline));
        Ok((self.outcome_of(responded.map(|()| error.map_or(Ok(()), Err))), trace))
    }

    fn outcome_of(&mut self, commit: Result<Result<(), tokio_postgres::Error>, TimedOut>) -> CommitOutcome {
        match commit {
            Ok(Ok(())) if !self.driver.link.has_warning => CommitOutcome::Durable,
            Ok(Ok(())) | Err(TimedOut) => CommitOutcome::Unknown(None),
            Ok(Err(error)) => {
                self.note_error(&error);
                CommitOutcome::Unknown(Some(error))
            }
        }
    }

    /// Like [`Session::commit`], with an unknown outcome as an error.
    pub(super) fn commit_by(&mut self, deadline: Mono, server: &Server) -> Result<(), ServerError> {
        match self.commit(deadline) {
            CommitOutcome::Durable => Ok(()),
            CommitOutcome::Unknown(Some(error)) => Err(server.classify(error)),
            CommitOutcome::Unknown(None) => Err(server.no_response()),
        }
    }
}

pub(super) enum CommitOutcome {
    /// As durable as the server is configured to make it.
    Durable,
    Unknown(Option<tokio_postgres::Error>),
}

/// How a statement is sent.
enum Method {
    /// As a simple query, which also works in an aborted transaction.
    Control(Cow<'static, str>),
    Prepared(Statement),
    Unnamed {
        prepare: bool,
    },
}

impl Method {
    /// Sends everything when first polled. Passes a newly prepared statement to `keep`.
    async fn run(
        &self,
        client: &Client,
        text: &str,
        args: &[Value],
        keep: impl FnOnce(Statement),
    ) -> Result<StatementResult, Failure> {
        match self {
            Method::Control(text) => {
                Ok(client.batch_execute(text).await.map(|()| StatementResult::default())?)
            }
            Method::Prepared(statement) => run_statement(client, text, Some(statement), args).await,
            Method::Unnamed { prepare: false } => run_statement(client, text, None, args).await,
            Method::Unnamed { prepare: true } => {
                let types: Vec<Type> = args.iter().map(values::type_of).collect();
                let (statement, result) =
                    join(client.prepare_typed(text, &types), run_statement(client, text, None, args)).await;
                keep(statement?);
                result
            }
        }
    }
}

/// Polls all queries once, in order, so that they are sent back to back, then awaits each. Results after a
/// failure or truncation are discarded as they arrive.
async fn pipeline(
    queries: impl Iterator<Item = impl Future<Output = Result<StatementResult, Failure>>>,
    all: &mut PipelineOutput,
) {
    let mut started: Vec<_> = queries.map(|query| (Box::pin(query), None)).collect();
    std::future::poll_fn(|cx| {
        for (query, output) in &mut started {
            if let Poll::Ready(result) = query.as_mut().poll(cx) {
                *output = Some(result);
            }
        }
        Poll::Ready(())
    })
    .await;
    all.results.reserve(started.len());
    for (query, output) in started {
        let result = match output {
            Some(result) => result,
            None => query.await,
        };
        match result {
            Ok(result) => all.results.push(result),
            Err(failure) => all.failed = Some(failure),
        }
        if all.failed.is_some() || all.results.last().is_some_and(|result| result.is_truncated) {
            break;
        }
    }
}

/// Runs `statement`, or else `text` as an unnamed statement.
async fn run_statement(
    client: &Client,
    text: &str,
    statement: Option<&Statement>,
    args: &[Value],
) -> Result<StatementResult, Failure> {
    let stream: RowStream = match statement {
        Some(statement) => client.query_raw(statement, args).await?,
        None => {
            let typed = Vec::from_iter(args.iter().map(|value| (value, values::type_of(value))));
            client.query_typed_raw(text, typed).await?
        }
    };
    let mut stream = pin!(stream);
    let (mut result, mut budget) = (StatementResult::default(), ResultBudget::new());
    while let Some(row) = stream.try_next().await? {
        let row = values::row(&row)?;
        if !budget.take(&row) {
            result.is_truncated = true;
            break;
        }
        result.rows.push(row);
    }
    result.row_count = stream.rows_affected().unwrap_or(result.rows.len() as u64);
    Ok(result)
}
