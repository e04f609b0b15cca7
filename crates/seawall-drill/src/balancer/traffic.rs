//! Idempotent requests, each with a token of its own. A response is correct only if its body consists of
//! exactly that token, so bytes that belong to another request cannot pass.

use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::Full;
use seawall_policy::Rng;
use seawall_rig::client::Client;

use crate::load::{Call, CallFuture, Failure, Operation, Workload};

/// The failure of a 200 response whose body is not its request's.
pub(crate) const WRONG_BYTES: &str = "wrong bytes";
/// The failure of a 503 with `Retry-After`.
pub(crate) const REJECTED: &str = "rejected";

/// Timeout per request: longer than the balancer's attempts together.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(5);

/// Keeps bodies below 8 KiB. The balancer can only retry a broken response that fits its buffer.
const REPETITIONS_MAX: u64 = 500;

/// One request in this many is a PUT, whose body a retry has to replay.
const PUT_ONE_IN: u64 = 4;

/// Equal traffic to each pool. A pool's name is also its host and its operation in the report.
pub(crate) struct TokenTraffic {
    pub(crate) pools: Vec<&'static str>,
    /// Opens a connection for each request, instead of keeping it alive.
    pub(crate) reconnects: bool,
}

impl Workload for TokenTraffic {
    fn operations(&self) -> Vec<Operation> {
        self.pools.iter().map(|name| Operation { name, weight: 1 }).collect()
    }

    fn call<'a>(&'a self, operation: usize, mut call: Call, client: &'a mut Client) -> CallFuture<'a> {
        Box::pin(async move {
            let outcome = exchange(client, self.pools[operation], &mut call.rng).await;
            if self.reconnects {
                *client = Client::new(client.addr(), TIMEOUT);
            }
            outcome.map(drop)
        })
    }
}

/// Sends one request to `pool` and checks the response.
pub(crate) async fn exchange(
    client: &mut Client,
    pool: &str,
    rng: &mut Rng,
) -> Result<Response<Bytes>, Failure> {
    let (token, times) = (format!("{:016x}", rng.next_u64()), 1 + rng.below(REPETITIONS_MAX));
    let expected = Bytes::from(token.repeat(times as usize));
    let (method, body) = match rng.below(PUT_ONE_IN) {
        0 => (Method::PUT, expected.clone()),
        _ => (Method::GET, Bytes::new()),
    };
    let request =
        Request::builder().method(method).uri(format!("/{token}/{times}")).header(header::HOST, pool);
    let Ok(request) = request.body(Full::new(body)) else {
        unreachable!("tokens and pool names are plain text")
    };
    let response = client.send(request, TIMEOUT).await.map_err(|error| Failure::from(&error))?;
    check(&response, &expected).map(|()| response)
}

fn check(response: &Response<Bytes>, expected: &[u8]) -> Result<(), Failure> {
    match response.status() {
        StatusCode::OK if response.body() == expected => Ok(()),
        StatusCode::OK => Err(Failure::WrongResponse(WRONG_BYTES)),
        StatusCode::SERVICE_UNAVAILABLE if response.headers().contains_key(header::RETRY_AFTER) => {
            Err(Failure::WrongResponse(REJECTED))
        }
        status => Err(Failure::Status(status.as_u16())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_requests_own_bytes_pass() {
        let wrong = Err(Failure::WrongResponse(WRONG_BYTES));
        for (status, body, expected) in [
            (200, "abab", Ok(())),
            (200, "cdcd", wrong.clone()),
            (200, "abcd", wrong.clone()),
            (200, "ab", wrong.clone()),
            (200, "ababcd", wrong),
            (503, "abab", Err(Failure::Status(503))),
        ] {
            let response = Response::builder().status(status).body(Bytes::from(body)).unwrap();
            assert_eq!(check(&response, b"abab"), expected, "{status} {body}");
        }
    }
}
