//! Clients that list links: an open-loop workload, and a closed-loop spike that overloads the servers.
//!
//! The spike is a closed loop because the cost of a list varies between machines. A rate that is a 3x
//! overload on one is light on another, whereas three clients per permit overload any of them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use seawall_policy::Rng;
use seawall_rig::client::{Client, RESPONSE_BYTES_MAX};
use tokio::task::JoinSet;

use super::DrillError;
use super::common::random_duration;
use super::fleet::wire::{self, Rejection};
use crate::load::{Call, CallFuture, Failure, Operation, Workload};

/// The operation's name in reports.
const LIST: &str = "list";

/// Timeout per request, the same as for redirects.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Links per page, the API's maximum. Reading and serializing 1,000 rows takes milliseconds, which keeps a
/// permit busy.
const PAGE_SIZE: usize = 1000;

/// Length of each URL. Longer ones would add transfer cost without holding a permit any longer.
const URL_BYTES: usize = 100;

// The code, short URL, date and field names take less than 200 bytes.
const _: () = assert!(
    PAGE_SIZE * (URL_BYTES + 200) < RESPONSE_BYTES_MAX,
    "a page must fit in the client's response limit"
);

/// Concurrent creates during setup: fewer than the permits of any drill's fleet.
const CREATE_CONCURRENCY: usize = 8;

/// Pause after a rejection, in milliseconds. Shorter than the 1 s of Retry-After, which would reduce the
/// overload.
const REJECTED_PAUSE_MS: (u64, u64) = (50, 150);

pub(super) async fn create_page(balancer: SocketAddr, seed: u64) -> Result<(), DrillError> {
    let mut tasks = JoinSet::new();
    for task in 0..CREATE_CONCURRENCY {
        tasks.spawn(async move {
            let mut client = Client::new(balancer, TIMEOUT);
            for number in (task..PAGE_SIZE).step_by(CREATE_CONCURRENCY) {
                let url = format!("https://example.com/{:x<width$}", number, width = URL_BYTES);
                let request = wire::create(&format!("listed-{seed}-{number}"), &url);
                let response = client.send(request, TIMEOUT).await.map_err(|error| Failure::from(&error));
                response.and_then(|response| wire::parse_created(&response))?;
            }
            Ok::<_, Failure>(())
        });
    }
    while let Some(result) = tasks.join_next().await {
        result?.map_err(|failure| {
            DrillError::not_serving(
                format!("the links to list could not be created ({})", failure.kind()),
                TIMEOUT,
            )
        })?;
    }
    Ok(())
}

async fn list(client: &mut Client) -> Result<(), ListError> {
    match client.send(wire::list(PAGE_SIZE), TIMEOUT).await {
        Ok(response) => wire::check_listed(&response).map_err(ListError::Rejected),
        Err(error) => Err(ListError::Failed(Failure::from(&error))),
    }
}

enum ListError {
    Rejected(Rejection),
    Failed(Failure),
}

pub(super) struct ListWorkload;

impl Workload for ListWorkload {
    fn operations(&self) -> Vec<Operation> {
        vec![Operation { name: LIST, weight: 1 }]
    }

    fn call<'a>(&'a self, _operation: usize, _call: Call, client: &'a mut Client) -> CallFuture<'a> {
        Box::pin(async move {
            list(client).await.map_err(|reason| match reason {
                ListError::Rejected(rejection) => Failure::Status(rejection.status),
                ListError::Failed(failure) => failure,
            })
        })
    }
}

/// The outcomes of a spike's list requests.
#[derive(Debug, Default)]
pub(super) struct Tally {
    pub(super) succeeded: u64,
    /// Failures by API error code or failure kind.
    pub(super) rejected: BTreeMap<String, u64>,
    /// 503 responses without Retry-After.
    pub(super) missing_retry_after: u64,
}

impl Tally {
    fn count(&mut self, outcome: Result<(), ListError>) {
        let reason = match outcome {
            Ok(()) => {
                self.succeeded += 1;
                return;
            }
            Err(ListError::Failed(failure)) => failure.kind(),
            Err(ListError::Rejected(rejection)) => {
                self.missing_retry_after += u64::from(rejection.status == 503 && !rejection.has_retry_after);
                if rejection.code.is_empty() {
                    format!("status {}", rejection.status)
                } else {
                    rejection.code
                }
            }
        };
        *self.rejected.entry(reason).or_default() += 1;
    }

    fn add(&mut self, other: Tally) {
        self.succeeded += other.succeeded;
        self.missing_retry_after += other.missing_retry_after;
        for (reason, n) in other.rejected {
            *self.rejected.entry(reason).or_default() += n;
        }
    }

    /// Number of rejections with this error code.
    pub(super) fn rejected_with(&self, code: &str) -> u64 {
        self.rejected.get(code).copied().unwrap_or_default()
    }

    pub(super) fn total(&self) -> u64 {
        self.succeeded + self.rejected.values().sum::<u64>()
    }

    pub(super) fn summary(&self) -> String {
        let rejected: Vec<String> = self.rejected.iter().map(|(reason, n)| format!("{n} {reason}")).collect();
        let rejected = if rejected.is_empty() { "none rejected".to_owned() } else { rejected.join(", ") };
        format!("of {} lists {} succeeded; {rejected}", self.total(), self.succeeded)
    }
}

/// Closed-loop clients, each sending its next request as soon as it has a response.
pub(super) struct Spike {
    is_stopped: Arc<AtomicBool>,
    clients: JoinSet<Tally>,
}

impl Spike {
    /// Starts `size` clients at once.
    pub(super) fn start(size: usize, balancer: SocketAddr, seed: u64) -> Spike {
        let is_stopped = Arc::new(AtomicBool::new(false));
        let mut seeds = Rng::new(seed);
        let mut clients = JoinSet::new();
        for _ in 0..size {
            clients.spawn(run_client(balancer, Rng::new(seeds.next_u64()), is_stopped.clone()));
        }
        Spike { is_stopped, clients }
    }

    /// Stops new requests; [`Spike::join`] waits for those in flight.
    pub(super) fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }

    /// Stops the clients, waits for them, and returns their combined outcomes.
    pub(super) async fn join(mut self) -> Result<Tally, DrillError> {
        self.stop();
        let mut all = Tally::default();
        while let Some(result) = self.clients.join_next().await {
            all.add(result?);
        }
        Ok(all)
    }
}

async fn run_client(balancer: SocketAddr, mut rng: Rng, is_stopped: Arc<AtomicBool>) -> Tally {
    let mut client = Client::new(balancer, TIMEOUT);
    let mut tally = Tally::default();
    while !is_stopped.load(Ordering::Relaxed) {
        let outcome = list(&mut client).await;
        let has_failed = outcome.is_err();
        tally.count(outcome);
        if has_failed {
            tokio::time::sleep(random_duration(REJECTED_PAUSE_MS, &mut rng)).await;
        }
    }
    tally
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use seawall_testkit::http::mock::{Server, mock_response};
    use seawall_testkit::wait::eventually;

    use super::*;

    async fn run_spike(status: &'static str, body: &'static str) -> Tally {
        let requests = Arc::new(AtomicUsize::new(0));
        let counter = requests.clone();
        let server = Server::start(move |_| {
            counter.fetch_add(1, Ordering::Relaxed);
            async move { mock_response(status, body) }
        })
        .await;
        let spike = Spike::start(3, server.address, 1);
        eventually("a client sends again", async || requests.load(Ordering::Relaxed) > 3).await;
        spike.join().await.unwrap()
    }

    #[tokio::test]
    async fn spike_clients_send_requests_back_to_back() {
        let tally = run_spike("200 OK", r#"{"links":[]}"#).await;
        assert!(tally.succeeded > 3 && tally.succeeded == tally.total(), "{tally:?}");
    }

    #[tokio::test]
    async fn rejections_are_counted_by_code_and_retry_after() {
        let with_header = run_spike("503 Busy\r\nretry-after: 1", r#"{"error":{"code":"shed"}}"#).await;
        assert!(
            with_header.total() >= 3 && with_header.rejected_with("shed") == with_header.total(),
            "{with_header:?}"
        );
        assert_eq!(with_header.missing_retry_after, 0);

        let without_header = run_spike("503 Busy", "").await;
        assert!(
            without_header.total() >= 3
                && without_header.rejected_with("status 503") == without_header.total(),
            "{without_header:?}"
        );
        assert_eq!(without_header.missing_retry_after, without_header.total());
    }

    #[test]
    fn summary_lists_successes_and_rejections() {
        let mut tally = Tally { succeeded: 2, ..Tally::default() };
        assert_eq!(tally.summary(), "of 2 lists 2 succeeded; none rejected");
        tally.count(Err(ListError::Failed(Failure::Timeout)));
        tally.add(Tally { rejected: [("shed".to_owned(), 4)].into(), ..Tally::default() });
        assert_eq!(tally.summary(), "of 7 lists 2 succeeded; 4 shed, 1 timeout");
    }
}
