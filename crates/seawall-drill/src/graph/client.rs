//! A graph client with its own connection and read-your-writes ticket. It retries a write with the same
//! idempotency key until it gets a reply, and presents its ticket again after reconnecting. Given several servers, it
//! moves to the next when one fails or is not ready.

use std::io;
use std::time::Duration;

use seawall_rig::Endpoint;

use super::resp::{Connection, Reply};

/// Timeout per request, including the time to connect.
const TIMEOUT: Duration = Duration::from_secs(8);
/// The timeout when there is another server to try.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// Attempts per command: enough for an outage of more than a minute.
const ATTEMPTS_MAX: u32 = 4_000;
/// Prefixes of the errors that call for a retry with the same key.
const RETRYABLE_ERRORS: [&str; 4] = ["TRYAGAIN", "LOADING", "UNKNOWN", "LATE"];
/// RESP's 500. Drills on several hosts take the database away, so there it is a failed request and no wrong reply.
const STORE_FAILED: &str = "ERR the store failed";

#[derive(Debug)]
pub struct GraphClient {
    endpoint: Endpoint,
    /// The server of the current or next connection.
    server: usize,
    timeout: Duration,
    connection: Option<Connection>,
    /// The ticket returned after the last write.
    ticket: Option<String>,
    connections_opened: u64,
}

impl GraphClient {
    /// Creates a client that connects on its first command.
    #[must_use]
    pub fn new(endpoint: impl Into<Endpoint>) -> GraphClient {
        let endpoint = endpoint.into();
        let timeout = if endpoint.count() > 1 { FAILOVER_TIMEOUT } else { TIMEOUT };
        GraphClient { endpoint, server: 0, timeout, connection: None, ticket: None, connections_opened: 0 }
    }

    #[must_use]
    pub fn connections_opened(&self) -> u64 {
        self.connections_opened
    }

    /// Sends a command once. `None` means no reply or a retryable error, so the outcome of a write is
    /// unknown.
    pub async fn send_once(&mut self, command: &[&str]) -> Option<Reply> {
        let command: Vec<String> = command.iter().map(|part| (*part).to_owned()).collect();
        self.exchange(&[command]).await?.pop().filter(|reply| !is_retryable(reply))
    }

    /// Retries a command until it gets a reply, at most 4,000 times, and updates the ticket.
    pub async fn send_with_retry(&mut self, command: &[&str]) -> Option<Reply> {
        let command: Vec<String> = command.iter().map(|part| (*part).to_owned()).collect();
        for _ in 0..ATTEMPTS_MAX {
            let replies = self.exchange(&[command.clone(), vec!["TICKET".to_owned()]]).await;
            if let Some([reply, ticket]) = replies.as_deref()
                && !is_retryable(reply)
            {
                self.ticket = ticket.text().map(str::to_owned).filter(|ticket| !ticket.is_empty());
                return Some(reply.clone());
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
        None
    }

    async fn exchange(&mut self, commands: &[Vec<String>]) -> Option<Vec<Reply>> {
        let fails_over = self.endpoint.count() > 1;
        let result = tokio::time::timeout(self.timeout, self.try_exchange(commands)).await;
        let has_failed = |reply: &Reply| {
            is_retryable(reply) || matches!(reply, Reply::Error(message) if message.starts_with(STORE_FAILED))
        };
        let result = result
            .ok()
            .and_then(Result::ok)
            .filter(|replies| !(fails_over && replies.iter().any(has_failed)));
        if result.is_none() {
            // A late reply may still arrive on this connection.
            self.connection = None;
            self.server = (self.server + 1) % self.endpoint.count();
        }
        result
    }

    async fn try_exchange(&mut self, commands: &[Vec<String>]) -> io::Result<Vec<Reply>> {
        let connection = match &mut self.connection {
            Some(connection) => connection,
            None => {
                let mut fresh = Connection::new(self.endpoint.connect(self.server, TIMEOUT).await?);
                // After a refusal, every command gets NOAUTH, which the caller sees.
                if let Some(token) = self.endpoint.token() {
                    let replies = fresh.pipeline(&[vec!["AUTH".to_owned(), token.to_owned()]]).await?;
                    if replies.iter().any(is_retryable) {
                        return Err(io::Error::other("the server accepts no tokens yet"));
                    }
                }
                if let Some(ticket) = &self.ticket {
                    fresh.pipeline(&[vec!["TICKET".to_owned(), ticket.clone()]]).await?;
                }
                self.connections_opened += 1;
                self.connection.insert(fresh)
            }
        };
        connection.pipeline(commands).await
    }
}

fn is_retryable(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(message) if RETRYABLE_ERRORS.iter().any(|word| message.starts_with(word)))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    /// The server closes the first connection, replies TRYAGAIN to the second attempt and accepts the third.
    #[tokio::test]
    async fn retries_writes_and_resends_ticket_on_reconnect() {
        let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = server.local_addr().unwrap();
        let serve = async {
            let mut received = Vec::new();
            for replies in [
                &[][..],
                &["-TRYAGAIN in 5 ms\r\n$1\r\nt\r\n", ":1\r\n$2\r\nt1\r\n", ""],
                &["+OK\r\n", ":2\r\n"],
            ] {
                let (mut stream, _) = server.accept().await.unwrap();
                for reply in replies {
                    let mut bytes = [0; 512];
                    let n = stream.read(&mut bytes).await.unwrap();
                    received.push(String::from_utf8_lossy(&bytes[..n]).into_owned());
                    stream.write_all(reply.as_bytes()).await.unwrap();
                }
            }
            received
        };
        let call = async {
            let mut client = GraphClient::new(addr);
            assert_eq!(client.send_with_retry(&["OBJ.DELETE", "7"]).await, Some(Reply::Integer(1)));
            assert_eq!(client.send_once(&["PING"]).await, None, "the server hung up");
            assert_eq!(client.send_once(&["OBJ.GET", "7"]).await, Some(Reply::Integer(2)));
        };
        let (received, ()) = tokio::join!(serve, call);
        assert_eq!(received[0], received[1], "the retry is identical");
        assert_eq!(received[3], "*2\r\n$6\r\nTICKET\r\n$2\r\nt1\r\n");
    }
}
