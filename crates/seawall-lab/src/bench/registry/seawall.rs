//! Client for our registry: Consul's HTTP API over keep-alive connections.

use std::net::SocketAddr;

use super::{Operation, VALUE};
use crate::LabError;
use crate::bench::transport::{Transport, http_response_end, wrong_response};

/// One connection, with one request in flight.
#[derive(Debug)]
pub(super) struct Connection(Transport);

impl Connection {
    pub(super) async fn open(address: SocketAddr) -> Result<Connection, LabError> {
        Ok(Connection(Transport::connect(address).await?))
    }

    pub(super) fn queue_request(&mut self, operation: Operation, key: &str) {
        let request = match operation {
            Operation::Put => format!(
                "PUT /v1/kv/{key} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {}\r\n\r\n",
                VALUE.len()
            ),
            Operation::Read => format!("GET /v1/kv/{key}?consistent HTTP/1.1\r\nhost: localhost\r\n\r\n"),
            Operation::StaleRead => format!("GET /v1/kv/{key}?stale HTTP/1.1\r\nhost: localhost\r\n\r\n"),
        };
        self.0.out.extend_from_slice(request.as_bytes());
        if operation == Operation::Put {
            self.0.out.extend_from_slice(&VALUE);
        }
    }

    pub(super) async fn next_response(&mut self, operation: Operation) -> Result<(), LabError> {
        let reply = self.0.read_response(http_response_end).await?;
        let is_valid = match operation {
            Operation::Put => reply.ends_with(b"true"),
            // The value is base64-encoded.
            Operation::Read | Operation::StaleRead => reply.len() > VALUE.len() * 4 / 3,
        };
        if is_valid && reply.starts_with(b"HTTP/1.1 200") {
            return Ok(());
        }
        Err(wrong_response("seawall registry", operation.name(), reply, "200 and true, or a value"))
    }
}
