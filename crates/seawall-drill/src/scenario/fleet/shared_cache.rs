//! Several links processes on one store and one Redis, with the default TTLs: only invalidation makes an entry go.

use std::net::SocketAddr;

use seawall_rig::fault::process::Process;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use super::cached::start_redis;
use super::{DrillError, Member, READY_TIMEOUT, RunContext, free_addresses, spec};

/// Returns 1 if the entry of the code in `ARGV[1]` is a plain redirect. An entry is a position, a space and `+VALUE`.
const HAS_REDIRECT: &str = "for _, key in ipairs(redis.call('KEYS', '*:entry:' .. ARGV[1])) do \
                            if string.find(redis.call('GET', key) or '', ' +http', 1, true) then return 1 end end return 0";

pub(in crate::scenario) struct SharedCacheLinks {
    members: Vec<Member>,
    _redis: Process,
    redis_addr: SocketAddr,
}

impl SharedCacheLinks {
    /// Starts Redis and three links processes, and waits until they are ready.
    pub(in crate::scenario) async fn start(ctx: &RunContext) -> Result<SharedCacheLinks, DrillError> {
        // No registry listens at its address.
        let [redis_addr, registry, addresses @ ..] = free_addresses::<5>()?;
        let _redis = start_redis(ctx, redis_addr).await?;
        let mut members = Vec::new();
        for (n, address) in addresses.into_iter().enumerate() {
            let config = format!(
                "[discovery]\nregistry = [\"{registry}\"]\n\n[links]\nlisten = \"{address}\"\n\n\
                 [links.redis]\nurl = \"redis://{redis_addr}\"\n"
            );
            let spec = spec(ctx, &format!("links-{n}"), &["links"], "links-data", &config, &[])?;
            members.push(Member::start_ready(address, spec).await?);
        }
        Ok(SharedCacheLinks { members, _redis, redis_addr })
    }

    pub(in crate::scenario) fn addresses(&self) -> Vec<SocketAddr> {
        self.members.iter().map(|member| member.address).collect()
    }

    /// Whether Redis holds a redirect for `code`. `None` if it gives no result.
    pub(in crate::scenario) async fn redis_redirects(&self, code: &str) -> Option<bool> {
        let asking = async {
            let mut stream = BufReader::new(TcpStream::connect(self.redis_addr).await.ok()?);
            stream.write_all(format!("EVAL \"{HAS_REDIRECT}\" 0 {code}\r\n").as_bytes()).await.ok()?;
            let mut reply = String::new();
            stream.read_line(&mut reply).await.ok()?;
            reply.starts_with(':').then(|| reply.trim() == ":1")
        };
        tokio::time::timeout(READY_TIMEOUT, asking).await.ok()?
    }
}
