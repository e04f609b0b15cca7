//! Sends statements now and receives their results later, so that one connection can carry several transactions.

use std::collections::{HashSet, VecDeque};
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker, ready};

use futures_util::future::{BoxFuture, FutureExt, MaybeDone, maybe_done};
use seawall_policy::{Clock, Mono};
use tokio_postgres::Statement;

use super::{Call, Failure, Method, Session, StatementResult, TimedOut};

struct Response {
    result: Result<StatementResult, Failure>,
    /// The statement's text and handle, if it was prepared on the way.
    prepared: Option<(&'static str, Statement)>,
}

/// Statements that were sent. Dropping it discards their results, but does not stop them.
#[derive(Default)]
pub(in crate::sql::postgres) struct Pending {
    awaited: VecDeque<MaybeDone<BoxFuture<'static, Response>>>,
    prepared: Vec<(&'static str, Statement)>,
    /// The results so far, in order, including those after a failure.
    pub(in crate::sql::postgres) results: Vec<Result<StatementResult, Failure>>,
    pub(in crate::sql::postgres) first_result_at: Option<Mono>,
}

impl Pending {
    /// The number of results that have yet to arrive.
    pub(in crate::sql::postgres) fn awaited(&self) -> usize {
        self.awaited.len()
    }

    fn poll_results(&mut self, cx: &mut Context<'_>, clock: &dyn Clock) -> Poll<()> {
        while let Some(next) = self.awaited.front_mut() {
            ready!(Pin::new(next).poll(cx));
            if let Some(MaybeDone::Done(response)) = self.awaited.pop_front() {
                self.results.push(response.result);
                self.prepared.extend(response.prepared);
                self.first_result_at.get_or_insert_with(|| clock.now());
            }
        }
        Poll::Ready(())
    }
}

impl Session {
    /// Queues statements, whose number of arguments must be right. They leave with the next wait on this session.
    pub(in crate::sql::postgres) fn send(&mut self, calls: Vec<Call<'static>>) -> Pending {
        let mut pending = Pending::default();
        let mut new = HashSet::new();
        for (sql, args) in calls {
            let method = match (self.control_sql(sql), self.find_prepared(sql, &args)) {
                (Some(text), _) => Method::Control(text),
                (None, Some(statement)) => Method::Prepared(statement),
                (None, None) => Method::Unnamed { prepare: self.prepares && new.insert(sql.text) },
            };
            let client = self.client.clone();
            let args = args.into_owned();
            let response = async move {
                let mut kept = None;
                let result = method.run(&client, sql.text, &args, |statement| kept = Some(statement)).await;
                Response { result, prepared: kept.map(|statement| (sql.text, statement)) }
            };

            // The first poll hands the request to the connection.
            let mut response = maybe_done(response.boxed());
            let _ = Pin::new(&mut response).poll(&mut Context::from_waker(Waker::noop()));
            pending.awaited.push_back(response);
        }
        pending
    }

    /// Waits until the oldest `pending` has all its results, or `interrupt` completes.
    pub(in crate::sql::postgres) fn receive(
        &mut self,
        pending: &mut Pending,
        interrupt: impl Future<Output = ()>,
        clock: &dyn Clock,
        deadline: Mono,
    ) -> Result<(), TimedOut> {
        let known = pending.results.len();
        let mut interrupt = pin!(interrupt);
        let work = poll_fn(|cx| match pending.poll_results(cx, clock) {
            Poll::Ready(()) => Poll::Ready(()),
            Poll::Pending => interrupt.as_mut().poll(cx),
        });
        let waited = self.driver.drive(pin!(work), deadline);

        self.keep_prepared(std::mem::take(&mut pending.prepared));
        for result in &pending.results[known..] {
            self.note(result.as_ref().err());
        }
        waited
    }
}
