//! A links process with Redis between its in-process cache and a slow store. The TTLs are shortened so that
//! seconds show what would otherwise take a day.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use seawall_rig::client::Client;
use seawall_rig::fault::process::{Process, Spec};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::{
    DisableArgs, DrillError, Member, POLL_INTERVAL, READY_TIMEOUT, RunContext, free_addresses, spec, wire,
};

/// Concurrent store reads allowed: the capacity of the slowed store.
pub(in crate::scenario) const STORE_PERMITS: usize = 4;

/// With TTLs of 200 ms in process and 2 s in Redis, 100 links and 600 requests per second, one request in 12
/// reaches the store. With a more typical one in 20, some baseline seconds would have no store reads to
/// compare with.
const SET: &[&str] = &["links.cache_ttl=200ms", "links.redis.ttl=2s", "links.store_in_flight_max=4"];

/// Limits the store to four concurrent reads of 20 ms each.
const FAILPOINT: &str = "slow-store";

/// Timeout for a metrics request or a Redis command.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

pub(in crate::scenario) struct CachedLinks {
    links: Member,
    redis: Process,
    redis_addr: SocketAddr,
}

impl CachedLinks {
    /// Starts both processes and waits until links is ready.
    pub(in crate::scenario) async fn start(ctx: &RunContext) -> Result<CachedLinks, DrillError> {
        let [redis_addr, links, registry] = free_addresses()?;
        let redis = start_redis(ctx, redis_addr).await?;
        // No registry listens at this address.
        let config = format!(
            "[discovery]\nregistry = [\"{registry}\"]\n\n[links]\nlisten = \"{links}\"\n\n\
             [links.redis]\nurl = \"redis://{redis_addr}\"\n"
        );
        let disabled = DisableArgs::new(&ctx.options.without);
        let mut spec =
            spec(ctx, "links", &["links"], "links-data", &config, &[SET, &disabled.links].concat())?;
        spec.args.extend(["--failpoint".into(), FAILPOINT.into()]);
        let links = Member::start_ready(links, spec).await?;
        Ok(CachedLinks { links, redis, redis_addr })
    }

    /// The address that clients connect to.
    pub(in crate::scenario) fn address(&self) -> SocketAddr {
        self.links.address
    }

    pub(in crate::scenario) async fn flush_redis(&self) -> Result<(), DrillError> {
        let flushing = async {
            let mut stream = TcpStream::connect(self.redis_addr).await?;
            stream.write_all(b"FLUSHALL\r\n").await?;
            let mut reply = [0; 5];
            stream.read_exact(&mut reply).await?;
            if &reply == b"+OK\r\n" { Ok(()) } else { Err(ErrorKind::InvalidData.into()) }
        };
        let flushed = tokio::time::timeout(QUERY_TIMEOUT, flushing).await;
        flushed.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into())).map_err(DrillError::setup("flush Redis"))
    }

    /// kill -9 of Redis.
    pub(in crate::scenario) fn kill_redis(&mut self) -> Result<(), DrillError> {
        Ok(self.redis.kill()?)
    }

    /// Total seconds spent in store reads so far.
    pub(in crate::scenario) async fn store_read_seconds(&self) -> Option<f64> {
        let mut client = Client::new(self.links.address, QUERY_TIMEOUT);
        let request = wire::get("/metrics", &self.links.address.to_string());
        parse_read_seconds(client.send(request, QUERY_TIMEOUT).await.ok()?.body())
    }
}

fn parse_read_seconds(page: &Bytes) -> Option<f64> {
    let line = |line: &str| line.strip_prefix("seawall_links_store_read_seconds_sum ")?.parse().ok();
    std::str::from_utf8(page).ok()?.lines().find_map(line)
}

pub(super) async fn start_redis(ctx: &RunContext, address: SocketAddr) -> Result<Process, DrillError> {
    let port = address.port().to_string();
    let args = ["--bind", "127.0.0.1", "--port", &port, "--save", "", "--appendonly", "no"];
    let mut process = Process::start(&Spec {
        name: "redis".to_owned(),
        // As Debian's package redis-server installs it.
        binary: "redis-server".into(),
        args: args.map(Into::into).into(),
        env: Vec::new(),
        dir: ctx.dir.clone(),
    })?;
    let connecting = async {
        while TcpStream::connect(address).await.is_err() {
            process.check_alive()?;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    };
    match tokio::time::timeout(READY_TIMEOUT, connecting).await {
        Ok(connected) => connected.map(|()| process),
        Err(_) => Err(DrillError::not_serving("Redis did not accept connections", READY_TIMEOUT)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_store_read_time_from_metrics() {
        let page =
            "# TYPE x\nseawall_links_store_read_seconds_sum 1.25\nseawall_links_store_read_seconds_count 9\n";
        assert_eq!(parse_read_seconds(&page.into()), Some(1.25));
        assert_eq!(parse_read_seconds(&"".into()), None);
    }

    #[test]
    fn permits_match_the_links_configuration() {
        assert!(SET.contains(&format!("links.store_in_flight_max={STORE_PERMITS}").as_str()));
    }
}
