//! A connection to a standby, for all shards of a database: the nearest, or one in this process's region.

use std::sync::Arc;

use seawall_policy::Mono;

use super::Server;
use super::failure::with_advice;
use super::history::STANDBY_STAMP;
use super::pool::Pool;
use super::read::{SnapshotError, changes_queries, events, in_snapshot, position, response, run_snapshot};
use super::session::{Call, Session, StatementResult, call, call_no_args};
use crate::read_request::ReadError;
use crate::shard_core::Core;
use crate::types::{Event, Position, ReadResponse, Sql};
use crate::value::{Rows, Value};

pub(crate) struct StandbyConnection {
    server: Server,
    primary: Arc<Pool>,
    session: Option<Session>,
    /// The connected standby's index among those of the region.
    local: usize,
    /// Where the next attempt begins.
    first_local: usize,
}

impl StandbyConnection {
    pub(super) fn new(server: &Server, primary: &Arc<Pool>) -> StandbyConnection {
        StandbyConnection {
            server: server.clone(),
            primary: primary.clone(),
            session: None,
            local: 0,
            first_local: 0,
        }
    }

    /// Connects, and returns the primary's timeline from before. The stamp of each read shows whether the standby follows
    /// it. The standby's control file does not: it may name the old timeline for minutes after a promotion.
    pub(crate) fn connect(&mut self) -> Option<i64> {
        let timeline = self.primary_timeline();
        if self.server.region().is_some() {
            return self.connect_local().then_some(timeline);
        }
        // On a server that hides its timeline, no stamp reveals a promotion.
        if timeline == 0 {
            return None;
        }
        self.session = Some(Session::open_shared(&self.server, &self.primary.clock).ok()?);
        Some(timeline)
    }

    /// In the order of the URL, so that all processes of the region read from the same standby.
    fn connect_local(&mut self) -> bool {
        let (standbys, first) = (self.server.local_standbys(), std::mem::take(&mut self.first_local));
        for local in (first..first + standbys.len()).map(|index| index % standbys.len()) {
            if let Ok(session) = Session::open_shared(&standbys[local], &self.primary.clock) {
                (self.session, self.local) = (Some(session), local);
                return true;
            }
        }
        false
    }

    /// Disconnects from a standby that is of no use, if the region has another to try next.
    pub(crate) fn try_another(&mut self) {
        if self.server.local_standbys().len() > 1 {
            (self.session, self.first_local) = (None, self.local + 1);
        }
    }

    pub(crate) fn disconnect(&mut self) {
        self.session = None;
    }

    pub(crate) fn is_connected(&self) -> bool {
        self.session.is_some()
    }

    /// Whether the primary is in another region.
    pub(crate) fn is_primary_remote(&self) -> bool {
        self.server.is_remote()
    }

    /// The primary's timeline; 0 until it is known.
    pub(crate) fn primary_timeline(&self) -> i64 {
        self.primary.timeline()
    }

    pub(crate) fn rows(
        &mut self,
        (core, schema): (&Core, &str),
        deadline: Mono,
        sql: &'static Sql,
        args: &[Value],
    ) -> Result<ReadResponse<Rows>, ReadError> {
        response(self.snapshot(core, schema, deadline, [call_no_args(&STANDBY_STAMP), call(sql, args)])?)
    }

    /// `None` after any error, which the primary then reports.
    pub(crate) fn changes(
        &mut self,
        (core, schema): (&Core, &str),
        deadline: Mono,
        from: Position,
        max: usize,
    ) -> Option<ReadResponse<Vec<(Position, Event)>>> {
        let queries = changes_queries(call_no_args(&STANDBY_STAMP), from, max);
        let results = self.snapshot(core, schema, deadline, queries).ok()?;
        Some(ReadResponse { rows: events(&results, from).ok()?, at: position(&results[0]).ok()? })
    }

    /// The position that the standby has replayed.
    pub(crate) fn replayed(&mut self, (core, schema): (&Core, &str), deadline: Mono) -> Option<Position> {
        let [stamp] = self.snapshot(core, schema, deadline, [call_no_args(&STANDBY_STAMP)]).ok()?;
        position(&stamp).ok()
    }

    /// Disconnects after an error that leaves the connection unusable.
    fn snapshot<const N: usize>(
        &mut self,
        core: &Core,
        schema: &str,
        deadline: Mono,
        queries: [Call<'_>; N],
    ) -> Result<[StatementResult; N], ReadError> {
        let session = self.session.as_mut().ok_or(ReadError::Lost)?;
        session.use_schema(schema);
        let (result, is_reusable) = run_snapshot(session, &in_snapshot(queries), deadline);
        self.session.take_if(|_| !is_reusable);
        let results: [StatementResult; N] = result.map_err(|error| match error {
            SnapshotError::Read(error) => error,
            SnapshotError::Engine(error) => ReadError::Engine(with_advice(&error)),
        })?;
        // The standby may have followed a promotion since it was connected, or this process may have.
        if !results[0].rows.first().is_some_and(|stamp| core.witness.record_standby_read(stamp)) {
            self.try_another();
            return Err(ReadError::Engine("the standby is on another timeline".to_owned()));
        }
        Ok(results)
    }
}
