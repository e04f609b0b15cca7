//! Process resource limits.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Raises the soft limit on open files to the hard limit. Each connection uses a descriptor, so the usual
/// 1,024 would be the first limit hit under load.
pub(crate) fn raise_open_files() {
    let limit = getrlimit(Resource::Nofile);
    if limit.current == limit.maximum {
        return;
    }
    match setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, maximum: limit.maximum }) {
        Ok(()) => tracing::debug!(from = ?limit.current, to = ?limit.maximum, "open files limit raised"),
        Err(e) => tracing::warn!(limit = ?limit.current, error = %e, "cannot raise the limit on open files"),
    }
}
