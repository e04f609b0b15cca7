//! A blocking PostgreSQL connection for the store's threads, with a deadline on every wait.
//!
//! Each thread drives its own connection instead of spawning a task, for two reasons. It sees server notices
//! before the response they belong to: "committed locally, but not replicated" arrives as a warning ahead of
//! a COMMIT that looks successful. And no runtime has to outlive a system.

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
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{AsyncMessage, Client, Statement};

use super::server::{Connection, Server, ServerError};
use super::transaction::Abort;
use super::{Failure, values};
use crate::limits;
use crate::sql::{ResultBudget, invalid, with_statement_name};
use crate::types::Sql;
use crate::value::{Rows, Value};

/// How often the deadline is checked while waiting for the server.
const DEADLINE_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// Session settings. The two timeouts release our locks if this process hangs.
/// `client_connection_check_interval` is missing on older servers, so it is set only where it exists.
/// `synchronous_commit = off` is raised to `on`; all other levels are kept.
const SETTINGS: &str = "
    SELECT set_config(s.name, w.value, false)
    FROM (VALUES ('search_path', $1),
                 ('statement_timeout', $2),
                 ('idle_in_transaction_session_timeout', $2),
                 ('client_connection_check_interval', '1000')) AS w (name, value)
    JOIN pg_settings AS s ON s.name = w.name
    UNION ALL
    SELECT set_config('synchronous_commit', 'on', false) WHERE current_setting('synchronous_commit') = 'off'";

/// The deadline passed before the server responded.
#[derive(Debug)]
pub(super) struct TimedOut;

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

/// The output of a pipeline: the results up to the first failure, and that failure. Inside a transaction
/// later statements fail too, which adds no information. A truncated result is always the last.
pub(super) struct PipelineOutput {
    pub(super) results: Vec<StatementResult>,
    pub(super) failed: Option<Failure>,
}

pub(super) struct Session {
    client: Client,
    driver: Driver,
    statements: HashMap<&'static str, Vec<Statement>>,
}

/// Drives the connection's I/O.
struct Driver {
    /// `None` once the connection has closed.
    connection: Option<Connection>,
    clock: Arc<dyn Clock>,
    /// The shard, for logs.
    name: String,
    /// Whether a warning arrived since the last reset.
    has_warning: bool,
    /// Must be the last field, so that it is dropped after the others.
    runtime: Runtime,
}

impl Session {
    /// Connects to `server`, with `schema` as the search path.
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
        let mut driver = Driver { connection: Some(connection), clock, name, has_warning: false, runtime };
        let millis = limits::STATEMENT_TIME_MAX.as_millis().to_string();
        let path = format!("\"{schema}\"");
        let deadline = driver.clock.now() + limits::CONNECT_TIME_MAX;
        let settings: [(&(dyn ToSql + Sync), Type); 2] = [(&path, Type::TEXT), (&millis, Type::TEXT)];
        let set = driver.drive(pin!(client.query_typed(SETTINGS, &settings)), deadline);
        set.map_err(|TimedOut| server.no_response())?.map_err(|error| server.classify(error))?;
        Ok(Session { client, driver, statements: HashMap::new() })
    }

    /// Executes several statements at once, for DDL and settings. Bounded only by the server's timeout.
    pub(super) fn execute(&mut self, text: &str) -> Result<(), tokio_postgres::Error> {
        let work = self.client.batch_execute(text);
        self.driver.drive(pin!(work), Mono(u64::MAX)).expect("there is no deadline")
    }

    /// Runs `work` on the raw client, for COPY streams and dynamic queries.
    pub(super) fn with_client<T>(
        &mut self,
        work: impl AsyncFnOnce(&Client) -> T,
        deadline: Mono,
    ) -> Result<T, TimedOut> {
        self.driver.drive(pin!(work(&self.client)), deadline)
    }

    /// Prepares a statement once, and returns its error if it is invalid. Call before the transaction begins,
    /// which an invalid statement would abort.
    pub(super) fn prepare(
        &mut self,
        sql: &'static Sql,
        args: &[Value],
        deadline: Mono,
    ) -> Result<Result<(), Failure>, TimedOut> {
        if self.find_prepared(sql, args).is_some() {
            return Ok(Ok(()));
        }
        if let Err(message) = values::check_arguments(sql.text, args.len()) {
            return Ok(Err(invalid(sql, &message)));
        }
        if self.statements.len() >= limits::STATEMENTS_MAX {
            self.statements.clear();
        }
        let types: Vec<Type> = args.iter().map(values::type_of).collect();
        Ok(match self.driver.drive(pin!(self.client.prepare_typed(sql.text, &types)), deadline)? {
            Ok(statement) => {
                self.statements.entry(sql.text).or_default().push(statement);
                Ok(())
            }
            Err(error) => Err(with_statement_name(sql, error.into())),
        })
    }

    /// Finds a prepared statement for these argument types; the server fixes them at prepare time.
    fn find_prepared(&self, sql: &Sql, args: &[Value]) -> Option<Statement> {
        let fits = |statement: &&Statement| {
            statement.params().iter().zip(args).all(|(param_type, value)| values::fits(param_type, value))
        };
        self.statements
            .get(sql.text)?
            .iter()
            .filter(|statement| statement.params().len() == args.len())
            .find(fits)
            .cloned()
    }

    /// Pipelines all statements and waits for their results.
    pub(super) fn run(&mut self, calls: &[Call<'_>], deadline: Mono) -> Result<PipelineOutput, TimedOut> {
        let mut prepared = Vec::with_capacity(calls.len());
        for (sql, args) in calls {
            if let Err(failure) = self.prepare(sql, args, deadline)? {
                return Ok(PipelineOutput { results: Vec::new(), failed: Some(failure) });
            }
            prepared.push(self.find_prepared(sql, args).expect("the statement was just prepared"));
        }
        let client = &self.client;
        let queries = calls.iter().zip(&prepared).map(|((sql, args), statement)| async move {
            run_statement(client, statement, args).await.map_err(|failure| with_statement_name(sql, failure))
        });
        self.driver.drive(pin!(pipeline(queries)), deadline)
    }

    /// The same, for statements that must all succeed.
    pub(super) fn run_all(
        &mut self,
        calls: &[Call<'_>],
        deadline: Mono,
    ) -> Result<Vec<StatementResult>, Abort> {
        let PipelineOutput { results, failed } = self.run(calls, deadline)?;
        failed.map_or(Ok(results), |failure| Err(failure.into()))
    }

    /// Commits, waiting until `deadline` at most. Never cancels the COMMIT: a server told to stop waiting for
    /// its standby reports success.
    pub(super) fn commit(&mut self, deadline: Mono) -> CommitOutcome {
        self.driver.has_warning = false;
        match self.driver.drive(pin!(self.client.batch_execute("COMMIT")), deadline) {
            Ok(Ok(())) if !self.driver.has_warning => CommitOutcome::Durable,
            Ok(Ok(())) | Err(TimedOut) => CommitOutcome::Unknown(None),
            Ok(Err(error)) => CommitOutcome::Unknown(Some(error)),
        }
    }

    /// The same, with an unknown outcome as an error.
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

impl Driver {
    /// Drives I/O until `work` completes or the deadline passes.
    fn drive<T>(
        &mut self,
        mut work: Pin<&mut impl Future<Output = T>>,
        deadline: Mono,
    ) -> Result<T, TimedOut> {
        let Driver { connection, clock, name, has_warning, runtime } = self;
        runtime.block_on(async {
            loop {
                let tick = tokio::time::sleep(DEADLINE_CHECK_INTERVAL.min(deadline.since(clock.now())));
                let mut tick = pin!(tick);
                let step = std::future::poll_fn(|cx| {
                    poll_connection(connection, cx, |notice| *has_warning |= log_notice(name, notice));
                    if let Poll::Ready(output) = work.as_mut().poll(cx) {
                        return Poll::Ready(Some(output));
                    }
                    tick.as_mut().poll(cx).map(|()| None)
                });
                match step.await {
                    Some(output) => return Ok(output),
                    None if clock.now() >= deadline => return Err(TimedOut),
                    None => {}
                }
            }
        })
    }
}

/// Drives pending I/O. Drops a closed connection, so that its pending queries fail.
fn poll_connection(
    connection: &mut Option<Connection>,
    cx: &mut Context<'_>,
    mut on_notice: impl FnMut(&DbError),
) {
    while let Some(open) = connection {
        match open.poll_message(cx) {
            Poll::Ready(Some(Ok(AsyncMessage::Notice(notice)))) => on_notice(&notice),
            Poll::Ready(Some(Ok(_))) => {}
            Poll::Ready(Some(Err(_)) | None) => *connection = None,
            Poll::Pending => return,
        }
    }
}

/// Logs a server notice, and returns whether it is a warning.
fn log_notice(shard: &str, notice: &DbError) -> bool {
    let (message, detail) = (notice.message(), notice.detail());
    let is_warning = !matches!(
        notice.parsed_severity(),
        Some(Severity::Notice | Severity::Debug | Severity::Info | Severity::Log)
    );
    if is_warning {
        tracing::warn!(shard, message, detail, "database warning");
    } else {
        tracing::debug!(shard, message, detail, "database notice");
    }
    is_warning
}

/// Polls all queries once, in order, so that they are sent back to back, then awaits each. Results after a
/// failure or truncation are discarded as they arrive.
async fn pipeline(
    queries: impl Iterator<Item = impl Future<Output = Result<StatementResult, Failure>>>,
) -> PipelineOutput {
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
    let mut all = PipelineOutput { results: Vec::with_capacity(started.len()), failed: None };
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
    all
}

async fn run_statement(
    client: &Client,
    statement: &Statement,
    args: &[Value],
) -> Result<StatementResult, Failure> {
    let mut stream = pin!(client.query_raw(statement, args).await?);
    let (mut result, mut budget) = (StatementResult::default(), ResultBudget::new());
    while let Some(row) = stream.try_next().await? {
        let row = values::row(&row)?;
        if !budget.take(&row) {
            result.is_truncated = true;
            break;
        }
        result.rows.push(row);
    }
    result.row_count = match statement.columns() {
        [] => stream.rows_affected().unwrap_or(0),
        _ => result.rows.len() as u64,
    };
    Ok(result)
}
