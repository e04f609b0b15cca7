//! A shard's history on PostgreSQL.

use std::sync::Arc;

use seawall_policy::Clock;

use super::SchemaLocation;
use super::schema::{SchemaSession, connect};
use crate::error::OpenError;
use crate::{history, limits};

/// Reads the history of a shard that is being opened.
pub(crate) fn load(location: &SchemaLocation, clock: &Arc<dyn Clock>) -> Result<u64, OpenError> {
    let mut session = connect(location, clock)?;
    let meta = SchemaSession::new(&mut session, location, clock.now() + limits::OPEN_TIME_MAX).meta()?;
    Ok(history::parse(meta.0.get(history::KEY).map(String::as_str)))
}
