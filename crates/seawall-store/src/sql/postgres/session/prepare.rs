//! Prepares statements ahead of the transaction that runs them.
//!
//! A statement that is new to a connection is parsed and planned for each of its calls in the first pipeline, which takes several
//! times as long as running it, and happens under the shard's lock. New connections and large groups come together after an outage.

use std::collections::HashSet;

use futures_util::future::{OptionFuture, join_all, join3};
use seawall_policy::Mono;
use tokio_postgres::types::Type;
use tokio_postgres::{Client, Statement};

use super::{Call, Failure, Session, is_control, values};
use crate::sql::postgres::failure::is_lock_timeout;
use crate::sql::postgres::transaction::{Abort, BEGIN};
use crate::types::Sql;

/// Repeated calls of new statements that are worth another round trip. The server needs 0.3 to 3 ms more for each.
const REPEATS_MIN: usize = 16;

/// A statement and the types of its arguments.
pub(in crate::sql::postgres) type Typed = (&'static Sql, Vec<Type>);

pub(in crate::sql::postgres) struct Prepared<T> {
    /// One for each statement before the failure.
    pub(in crate::sql::postgres) kept: Vec<T>,
    failure: Option<Failure>,
}

impl Session {
    /// Prepares the new statements of `calls`, if they would otherwise be parsed many times. No transaction may be open.
    pub(in crate::sql::postgres) fn prepare_repeated(
        &mut self,
        calls: &[Call<'_>],
        deadline: Mono,
    ) -> Result<(), Abort> {
        if !self.prepares_ahead || calls.len() <= REPEATS_MIN {
            return Ok(());
        }

        let mut seen = HashSet::new();
        let mut new: Vec<Typed> = Vec::new();
        let mut repeats = 0;
        for (sql, args) in calls {
            if is_control(sql) || self.find_prepared(sql, args).is_some() {
                continue;
            }
            if seen.insert(sql.text) {
                new.push((*sql, args.iter().map(values::type_of).collect()));
            } else {
                repeats += 1;
            }
        }
        if repeats < REPEATS_MIN {
            return Ok(());
        }

        let prepared = self.prepare_all(&new, |sql, statement| (sql.text, statement), deadline)?;
        self.keep_prepared(prepared.kept);
        match prepared.failure {
            Some(Failure::Engine(error)) if is_lock_timeout(&error) => Err(Abort::Locked),
            // The transaction meets any other failure again, and can tell which batch it concerns.
            _ => Ok(()),
        }
    }

    /// Prepares statements in a transaction of their own, and passes each to `keep`.
    ///
    /// Through a pooler `keep` must drop them, and it takes a second round trip: they must be closed before the transaction ends.
    pub(in crate::sql::postgres) fn prepare_all<T>(
        &mut self,
        statements: &[Typed],
        keep: impl Fn(&'static Sql, Statement) -> T,
        deadline: Mono,
    ) -> Result<Prepared<T>, Abort> {
        // Parsing locks tables, and every client must lock `sw_shard` first.
        let begin = format!("{}; SELECT FROM sw_shard", self.begin_sql(BEGIN.text));
        let is_direct = self.is_direct;
        let work = async |client: &Client| {
            let prepare =
                join_all(statements.iter().map(|(sql, types)| client.prepare_typed(sql.text, types)));
            let end = OptionFuture::from(is_direct.then(|| client.batch_execute("ROLLBACK")));
            let (begun, results, ended) = join3(client.batch_execute(&begin), prepare, end).await;

            let mut prepared = Prepared { kept: Vec::new(), failure: begun.err().map(Failure::from) };
            for ((sql, _), result) in statements.iter().zip(results) {
                match result {
                    Ok(statement) => prepared.kept.push(keep(sql, statement)),
                    Err(error) => prepared.failure = prepared.failure.or_else(|| Some(error.into())),
                }
            }
            match ended {
                Some(ended) => (prepared, ended),
                None => (prepared, client.batch_execute("ROLLBACK").await),
            }
        };

        let (prepared, ended) = self.with_client(work, deadline)?;
        self.note(prepared.failure.as_ref());
        ended.inspect_err(|error| self.note_error(error)).map_err(Failure::from)?;
        Ok(prepared)
    }
}
