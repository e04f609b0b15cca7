//! Checks that a graph leader that has been replaced cannot write.
//!
//! The probe's write is sent to the former leader after its successor has acknowledged one. A paused process finds
//! it in a socket when it resumes, possibly before it looks at its lease. Whatever the reply, the write must not be
//! in the database afterwards. The probe uses RESP, because a standby rightly forwards HTTP requests to the leader.

use std::time::Duration;

use tokio::time::timeout;

use crate::Endpoint;
use crate::graph::client::GraphClient;

pub(super) struct Probe {
    /// Already connected, because a paused process completes no TLS handshake.
    leader: GraphClient,
    /// An object that only the probe writes.
    id: String,
    is_acknowledged: bool,
}

impl Probe {
    /// Call it before the fault. `timeout` is for each command. `None` if the leader accepts no write.
    pub(super) async fn prepare(leader: Endpoint, timeout: Duration) -> Option<Probe> {
        let mut leader = GraphClient::new(leader).with_timeout(timeout);
        let id = leader.send_once(&["OBJ.ADD", "user", "FIELDS", "name", "created"]).await?.number()?;
        Some(Probe { leader, id: id.to_string(), is_acknowledged: false })
    }

    pub(super) async fn write(&mut self) {
        let reply = self.leader.send_once(&["OBJ.UPDATE", &self.id, "FIELDS", "name", "fenced"]).await;
        self.is_acknowledged = reply.is_some_and(|reply| reply.number().is_some());
    }

    /// Whether the write was acknowledged or applied. `None` if `graph` does not tell within `limit`.
    pub(super) async fn has_written(&self, graph: Endpoint, limit: Duration) -> Option<bool> {
        if self.is_acknowledged {
            return Some(true);
        }
        let mut client = GraphClient::new(graph);
        let object =
            timeout(limit, client.send_with_retry(&["OBJ.GET", &self.id, "CRITICAL"])).await.ok()??;
        Some(object.field("version")?.number()? > 1)
    }
}

#[cfg(test)]
mod tests {
    use seawall_testkit::wait::HANG;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;
    use tokio::task::JoinSet;

    use super::*;

    /// A server that answers the requests of one connection with `replies`.
    async fn scripted(replies: Vec<String>, tasks: &mut JoinSet<()>) -> Endpoint {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tasks.spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            for reply in replies {
                assert!(stream.read(&mut [0; 512]).await.unwrap() > 0);
                stream.write_all(reply.as_bytes()).await.unwrap();
            }
        });
        address.into()
    }

    #[tokio::test]
    async fn write_is_detected_if_acknowledged_or_applied() {
        for (reply, version, has_written) in [("-LOADING", 1, false), ("-UNKNOWN", 2, true), (":2", 1, true)]
        {
            let mut tasks = JoinSet::new();
            let former = scripted(vec![":7\r\n".to_owned(), format!("{reply}\r\n")], &mut tasks).await;
            let object_and_ticket = format!("*2\r\n+version\r\n:{version}\r\n+ticket\r\n");
            let successor = scripted(vec![object_and_ticket], &mut tasks).await;
            let mut probe = Probe::prepare(former, HANG).await.unwrap();
            probe.write().await;
            assert_eq!(probe.has_written(successor, HANG).await, Some(has_written), "{reply}");
        }
    }
}
