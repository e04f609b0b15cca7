//! Lends pooled connections to a set that is being opened in another region's database.
//!
//! A login takes about ten round trips, which is most of a second between regions, and clients wait while a set is
//! reopened.

use super::session::Session;
use super::{Databases, Server};
use crate::error::OpenError;
use crate::limits;

/// A set's access to the pools of databases whose primary is in another region.
#[derive(Clone, Copy)]
pub(crate) struct RemotePools<'a> {
    pub(crate) databases: &'a Databases,
    pub(crate) set: &'static str,
}

impl RemotePools<'_> {
    /// Runs `work`, which must end its transactions, on a pooled connection. Returns `None` if there is none or `work`
    /// fails. The caller then logs in, which finds the current primary and reports any error.
    pub(super) fn read<T>(
        self,
        server: &Server,
        work: impl FnOnce(&mut Session) -> Result<T, OpenError>,
    ) -> Option<T> {
        if !server.is_remote() {
            return None;
        }
        let database = self.databases.find(server)?;
        database.pool.add_set(self.set);

        let deadline = self.databases.clock.now() + limits::POLL_TIME_MAX;
        let mut lease = database.checkout_if_watched(self.set, deadline)?;
        let result = work(&mut lease).ok()?;
        lease.release();
        Some(result)
    }
}
