//! `WATCH`: makes the next `EXEC` depend on the versions of objects.

use std::collections::BTreeMap;

use seawall_net::resp::{Command, Next, Reply};
use seawall_policy::deadline::Deadline;

use super::errors::reply_error;
use super::parse::Args;
use super::{Deferred, GraphCommands, Session};
use crate::call::Version;
use crate::follower::ReadOptions;
use crate::id::Id;
use crate::transaction::OPERATIONS_MAX;

#[derive(Default)]
pub(super) struct Watched {
    pub(super) versions: BTreeMap<Id, Version>,
    /// `WATCH` commands that have not succeeded. A client may pipeline its transaction behind one.
    pub(super) failed: usize,
}

impl Watched {
    pub(super) fn parse(
        &mut self,
        command: &Command<'_>,
        deadline: Deadline,
        reply: &mut Reply<'_>,
    ) -> Next<Deferred> {
        self.failed += 1;
        let mut args = Args::new(command);
        match args.ids(OPERATIONS_MAX).and_then(|ids| args.finish().map(|()| ids)) {
            Ok(ids) if self.versions.len() + ids.len() <= OPERATIONS_MAX => {
                return Next::Later(Deferred::Watch(ids, deadline));
            }
            Ok(_) => reply.error(format!("ERR a connection watches at most {OPERATIONS_MAX} objects")),
            Err(message) => reply.error(message),
        }
        Next::Answered
    }
}

impl GraphCommands {
    /// Reads through the cache, as the client's next reads will. With a newer version from the store, `EXEC` would
    /// accept a write that is based on a stale read.
    pub(super) async fn watch(
        &self,
        ids: Vec<Id>,
        session: &mut Session,
        deadline: Deadline,
        reply: &mut Reply<'_>,
    ) {
        let options = ReadOptions { ticket: Some(&session.ticket), critical: false, deadline };
        let states = match self.service.follower().objects(&ids, &options).await {
            Ok(found) => found.value,
            Err(error) => return reply_error(&error, reply),
        };

        for (id, state) in ids.into_iter().zip(states) {
            session.watched.versions.entry(id).or_insert(state.version);
        }
        session.watched.failed -= 1;
        reply.ok();
    }
}
