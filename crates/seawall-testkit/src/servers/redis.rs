//! Starts Debian's redis-server as an in-memory cache.
//!
//! Snapshots and the append-only file are off: a cache can be refilled, and the benchmark baseline runs at
//! its best.

pub mod nodes;

use std::path::Path;

use super::memory::in_cgroup;
use super::program::{REDIS, pinned};
use super::{Server, free_address, temp_dir};
use crate::ServerError;

/// Starts it on a free port, pinned to `core` and inside the cgroup `group` if given. Above `memory_max`
/// bytes it evicts the least recently used keys.
pub async fn start(
    core: Option<u32>,
    memory_max: Option<u64>,
    group: Option<&Path>,
) -> Result<Server, ServerError> {
    let binary = REDIS.find()?;
    let address = free_address()?;
    let data_dir = temp_dir()?;
    let port = address.port().to_string();
    let dir = data_dir.path().display().to_string();
    let mut args: Vec<String> = ["--bind", "127.0.0.1", "--port", &port, "--dir", &dir]
        .into_iter()
        .chain(["--save", "", "--appendonly", "no", "--maxclients", "1000"])
        .map(str::to_owned)
        .collect();
    if let Some(bytes) = memory_max {
        let limit = ["--maxmemory", &bytes.to_string(), "--maxmemory-policy", "allkeys-lru"];
        args.extend(limit.map(str::to_owned));
    }
    let command = pinned(&binary, args.into_iter().map(Into::into).collect(), core);
    Server::start_listening("redis", in_cgroup(group, command), data_dir, address, &[address]).await
}
