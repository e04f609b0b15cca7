//! The workload for drills: read acknowledged items, create new ones, and resend earlier creates. The items are
//! links, or whatever another [`Api`] stores.
//!
//! Every write has an idempotency key and is recorded in the ledger before it is sent. Only acknowledged
//! items are read, so *not found* is an error.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::Full;
use seawall_policy::{Clock, Rng};
use seawall_rig::{Client, Endpoint};

use super::DrillError;
use super::fleet::wire;
use crate::check::ledger::{AcknowledgedWrite, Ledger, ReadBack, Verification};
use crate::load::{Call, CallFuture, Failure, Operation, Workload};

/// The operations' names in reports.
pub(super) const FOLLOW: &str = "GET";
pub(super) const CREATE: &str = "POST with key";
pub(super) const RESEND: &str = "POST again with the same key";

/// Timeout per request: longer than any server-side retries, and about when a user would give up.
pub(super) const TIMEOUT: Duration = Duration::from_secs(3);

/// Most writes per run: about 60 MB of ledger.
const WRITES_MAX: usize = 200_000;

/// Links that exist before the load begins, so that there is something to follow.
pub(super) const PRIMED: usize = 20;

/// How a system creates an item with an idempotency key, and reads it by the id that it chose.
pub(super) trait Api: Send + Sync {
    fn create(&self, key: &str, content: &str) -> Request<Full<Bytes>>;

    /// The new item's id.
    fn parse_created(&self, key: &str, response: &Response<Bytes>) -> Result<String, Failure>;

    fn read(&self, id: &str) -> Request<Full<Bytes>>;

    /// The item's content; `None` if it does not exist.
    fn parse_read(&self, response: &Response<Bytes>) -> Result<Option<String>, Failure>;

    /// The error kinds of a read that finds other content, and of one that finds nothing.
    fn read_errors(&self) -> [&'static str; 2] {
        ["wrong content", "acknowledged item not found"]
    }
}

pub(super) struct Links;

impl Api for Links {
    fn create(&self, key: &str, url: &str) -> Request<Full<Bytes>> {
        wire::create(key, url)
    }

    fn parse_created(&self, _key: &str, response: &Response<Bytes>) -> Result<String, Failure> {
        wire::parse_created(response)
    }

    fn read(&self, code: &str) -> Request<Full<Bytes>> {
        wire::follow(code)
    }

    fn parse_read(&self, response: &Response<Bytes>) -> Result<Option<String>, Failure> {
        Ok(wire::parse_redirect(response)?.map(str::to_owned))
    }

    fn read_errors(&self) -> [&'static str; 2] {
        ["led elsewhere", "acknowledged link not found"]
    }
}

pub(super) struct Traffic {
    api: Box<dyn Api>,
    pub(super) ledger: Ledger,
    clock: Arc<dyn Clock>,
    /// Weights of follow, create and resend.
    mix: [u32; 3],
}

impl Traffic {
    pub(super) fn new(clock: Arc<dyn Clock>, mix: [u32; 3]) -> Traffic {
        Traffic::with_api(Box::new(Links), clock, mix)
    }

    pub(super) fn with_api(api: Box<dyn Api>, clock: Arc<dyn Clock>, mix: [u32; 3]) -> Traffic {
        Traffic { api, ledger: Ledger::new(WRITES_MAX), clock, mix }
    }

    pub(super) fn connect(balancer: impl Into<Endpoint>) -> Client {
        Client::for_endpoint(balancer.into(), TIMEOUT)
    }

    /// Creates the initial links in sequence. If that fails, the drill is aborted.
    pub(super) async fn prime(
        &self,
        balancer: impl Into<Endpoint>,
        links: usize,
        seed: u64,
    ) -> Result<(), DrillError> {
        let mut client = Traffic::connect(balancer);
        // Invert the seed, because the load derives its keys from the seed's own stream.
        let mut rng = Rng::new(!seed);
        for _ in 0..links {
            self.create(&mut rng, &mut client).await.map_err(|failure| {
                DrillError::not_serving(
                    format!("the initial links could not be created ({})", failure.kind()),
                    TIMEOUT,
                )
            })?;
        }
        Ok(())
    }

    /// Creates an item and returns its id.
    pub(super) async fn create(&self, rng: &mut Rng, client: &mut Client) -> Result<String, Failure> {
        let key = format!("{:016x}{:016x}", rng.next_u64(), rng.next_u64());
        let url = format!("https://example.com/drill/{key}");
        self.write(&key, &url, client).await
    }

    async fn write(&self, key: &str, url: &str, client: &mut Client) -> Result<String, Failure> {
        self.ledger.record_attempt(key, url).map_err(|_| Failure::WrongResponse("the ledger is full"))?;
        let outcome = match client.send(self.api.create(key, url), TIMEOUT).await {
            Ok(response) => self.api.parse_created(key, &response),
            Err(error) => Err(Failure::from(&error)),
        };
        match outcome {
            Ok(code) if self.ledger.record_ack(key, &code, self.clock.now()) => Ok(code),
            Ok(_) => Err(Failure::WrongResponse("another code for the same key")),
            Err(failure) => {
                match failure {
                    // An explicit rejection: the write had no effect.
                    Failure::Status(400..500) => self.ledger.record_failure(key, &failure.kind()),
                    _ => self.ledger.record_unknown(&failure.kind()),
                }
                Err(failure)
            }
        }
    }

    async fn follow(&self, rng: &mut Rng, client: &mut Client) -> Result<(), Failure> {
        let link = self.ledger.sample(rng).ok_or(Failure::WrongResponse("nothing to follow"))?;
        let [wrong, missing] = self.api.read_errors();
        match read(self.api.as_ref(), &link, client).await? {
            Some(location) if location == link.content => Ok(()),
            Some(_) => Err(Failure::WrongResponse(wrong)),
            None => Err(Failure::WrongResponse(missing)),
        }
    }

    async fn resend(&self, rng: &mut Rng, client: &mut Client) -> Result<(), Failure> {
        let link = self.ledger.sample(rng).ok_or(Failure::WrongResponse("nothing to ask again"))?;
        self.write(&link.key, &link.content, client).await.map(drop)
    }

    /// Retries every write with an unknown outcome once, with the same key.
    pub(super) async fn retry_unknown(&self, balancer: impl Into<Endpoint>) {
        let mut client = Traffic::connect(balancer);
        for (key, url) in self.ledger.unresolved() {
            // A write that fails again is reported as unknown.
            let _ = self.write(&key, &url, &mut client).await;
        }
    }

    /// Reads every acknowledged link back.
    pub(super) async fn verify(&self, balancer: impl Into<Endpoint>) -> Verification {
        let mut client = Traffic::connect(balancer);
        self.ledger
            .verify(self.clock.now(), async |link| read_back(self.api.as_ref(), link, &mut client).await)
            .await
    }
}

/// The item's current content.
async fn read(
    api: &dyn Api,
    item: &AcknowledgedWrite,
    client: &mut Client,
) -> Result<Option<String>, Failure> {
    let response = client.send(api.read(&item.value), TIMEOUT).await.map_err(|e| Failure::from(&e))?;
    api.parse_read(&response)
}

/// Like [`read`], with the result converted for the ledger.
pub(super) async fn read_back(api: &dyn Api, item: &AcknowledgedWrite, client: &mut Client) -> ReadBack {
    match read(api, item, client).await {
        Ok(Some(location)) => ReadBack::Found(location),
        Ok(None) => ReadBack::Absent,
        Err(failure) => ReadBack::Unreadable(failure.kind()),
    }
}

impl Workload for Traffic {
    fn operations(&self) -> Vec<Operation> {
        let names = [FOLLOW, CREATE, RESEND];
        names.into_iter().zip(self.mix).map(|(name, weight)| Operation { name, weight }).collect()
    }

    fn call<'a>(&'a self, operation: usize, mut call: Call, client: &'a mut Client) -> CallFuture<'a> {
        Box::pin(async move {
            match operation {
                0 => self.follow(&mut call.rng, client).await,
                1 => self.create(&mut call.rng, client).await.map(drop),
                _ => self.resend(&mut call.rng, client).await,
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;
    use std::sync::atomic::{AtomicU64, Ordering};

    use parking_lot::Mutex;
    use seawall_testkit::clock::TestClock;
    use seawall_testkit::http::mock::{MockResponse, Server, mock_response};

    use super::*;

    /// A bug of the mock links server.
    #[derive(Clone, Copy, PartialEq)]
    enum Bug {
        None,
        /// Acknowledges writes without storing them.
        DropsWrites,
        /// Creates a new link for a known key.
        IgnoresKeys,
        /// Returns the same code for every link.
        RepeatsCodes,
        /// Applies the write but returns 500.
        LosesResponses,
    }

    #[derive(Default)]
    struct MockLinks {
        codes: Mutex<HashMap<String, String>>,
        urls: Mutex<HashMap<String, String>>,
        next: AtomicU64,
    }

    impl MockLinks {
        fn respond(&self, bug: Bug, request: &str) -> MockResponse {
            let (head, body) = request.split_once("\r\n\r\n").unwrap();
            assert!(head.contains("\r\nhost: links.localhost"), "{head}");
            if let Some(rest) = head.strip_prefix("GET /") {
                let code = rest.split(' ').next().unwrap();
                return match self.urls.lock().get(code) {
                    Some(url) => mock_response(&format!("302 Found\r\nlocation: {url}"), ""),
                    None => mock_response("404 Not Found", ""),
                };
            }
            let key = head.split("\r\nidempotency-key: ").nth(1).unwrap().split("\r\n").next().unwrap();
            let url =
                serde_json::from_str::<serde_json::Value>(body).unwrap()["url"].as_str().unwrap().to_owned();
            let mut codes = self.codes.lock();
            if bug == Bug::IgnoresKeys {
                codes.remove(key);
            }
            let number = match bug {
                Bug::RepeatsCodes => 1,
                _ => self.next.fetch_add(1, Ordering::Relaxed),
            };
            let code = codes.entry(key.to_owned()).or_insert_with(|| format!("c{number}")).clone();
            if bug != Bug::DropsWrites {
                self.urls.lock().insert(code.clone(), url);
            }
            match bug {
                Bug::LosesResponses if number < 10 => mock_response("500 Internal Server Error", ""),
                _ => mock_response("201 Created", &format!(r#"{{"code":"{code}"}}"#)),
            }
        }
    }

    /// Runs ten creates, ten resends and ten reads. Returns the client errors and the verification.
    async fn drill(bug: Bug) -> (Vec<String>, Verification) {
        let links = Arc::new(MockLinks::default());
        let server = Server::start(move |request| {
            let response = links.respond(bug, &request);
            async move { response }
        })
        .await;
        let traffic = Traffic::new(TestClock::new(), [1, 1, 1]);
        let mut client = Traffic::connect(server.address);
        let mut errors = Vec::new();
        for operation in [1, 2, 0] {
            for number in 0..10 {
                let call = Call {
                    number,
                    scheduled: seawall_policy::Mono(0),
                    rng: Rng::new(operation * 100 + number),
                };
                if let Err(failure) = traffic.call(operation as usize, call, &mut client).await {
                    errors.push(failure.kind());
                }
            }
        }
        traffic.retry_unknown(server.address).await;
        (errors, traffic.verify(server.address).await)
    }

    #[tokio::test]
    async fn correct_server_passes_verification() {
        let (errors, v) = drill(Bug::None).await;
        assert_eq!(errors, Vec::<String>::new());
        assert_eq!((v.acknowledged, v.found, v.lost, v.duplicated, v.unknown), (10, 10, 0, 0, 0));
    }

    #[tokio::test]
    async fn dropped_writes_fail_reads_and_verification() {
        let (errors, v) = drill(Bug::DropsWrites).await;
        assert_eq!(errors, vec!["acknowledged link not found"; 10]);
        assert_eq!((v.lost, v.found), (10, 0));
    }

    #[tokio::test]
    async fn resend_detects_ignored_idempotency_keys() {
        let (errors, v) = drill(Bug::IgnoresKeys).await;
        assert_eq!(errors, vec!["another code for the same key"; 10]);
        assert!(v.duplicated > 0 && v.lost == 0);
    }

    #[tokio::test]
    async fn duplicate_code_is_detected_by_redirect_target() {
        let (errors, v) = drill(Bug::RepeatsCodes).await;
        assert!(errors.contains(&"led elsewhere".to_owned()));
        assert_eq!((v.duplicated, v.lost), (9, 9));
    }

    #[tokio::test]
    async fn lost_response_is_resolved_by_retry_with_same_key() {
        let (errors, v) = drill(Bug::LosesResponses).await;
        assert_eq!(errors.iter().filter(|kind| *kind == "status 500").count(), 10);
        assert_eq!((v.attempted, v.acknowledged, v.unknown), (10, 10, 0));
        assert_eq!((v.found, v.lost, v.duplicated), (10, 0, 0));
    }
}
