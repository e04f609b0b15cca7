//! The user's request to take locations over: a random id in the data directory, which each location honours once.

use std::io;
use std::path::Path;

use super::{Probation, state};

const FILE: &str = "take-over";

/// Lets the processes on `data` take their installation's locations from any other copy, at their next attempt.
pub fn request_take_over(data: &Path) -> io::Result<()> {
    let id = seawall_net::random::hex_id().map_err(io::Error::other)?;
    state::write(data, FILE, &id)?;
    Probation::end(data)
}

/// The id of the latest request.
pub(super) fn requested(data: &Path) -> Option<String> {
    state::read(data, FILE)
}
