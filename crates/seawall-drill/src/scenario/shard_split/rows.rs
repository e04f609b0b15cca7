//! The split's workload, and the comparison of the whole store with what it wrote.
//!
//! Besides the usual [`Traffic`] it deletes seeded links, which changes rows that may be copied already, and creates
//! links without an idempotency key, which no layer may retry unless it knows that nothing was written.

use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use http::{Method, Request, Response, StatusCode};
use http_body_util::Full;
use parking_lot::{Mutex, MutexGuard};
use seawall_rig::Client;
use serde::Deserialize;
use serde_json::json;

use crate::load::{Call, CallFuture, Failure, Operation, Workload};
use crate::scenario::fleet::wire;
use crate::scenario::traffic::{PRIMED, TIMEOUT, Traffic};
use crate::scenario::{DrillError, RunContext, Value};

pub(super) const PLAIN_CREATE: &str = "POST without key";
pub(super) const DELETE: &str = "DELETE";

/// Weights of [`Traffic`]'s follow, create and resend, then of this module's two operations.
const MIX: ([u32; 3], [u32; 2]) = ([40, 20, 5], [20, 15]);
/// The API's limits on an import and on a page.
const IMPORT_MAX: u64 = 100;
const PAGE_MAX: usize = 1_000;
const IMPORTERS: u64 = 4;
/// For imports and lists, which are not timed.
const BULK_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct Rows {
    pub(super) traffic: Traffic,
    seeded: u64,
    written: Mutex<Written>,
}

#[derive(Default)]
struct Written {
    /// Seeded links by number, and whether the delete was acknowledged.
    deleted: HashMap<u64, bool>,
    /// Acknowledged creates without a key: the code of each URL.
    created: HashMap<String, String>,
}

#[derive(Deserialize)]
struct Page {
    links: Vec<Link>,
    next: Option<String>,
}

#[derive(Deserialize)]
struct Link {
    code: String,
    url: String,
}

fn seeded_code(number: u64) -> String {
    format!("seed-{number}")
}

fn seeded_url(number: u64) -> String {
    format!("https://example.com/seed/{number}")
}

fn request(method: Method, path: &str, body: &serde_json::Value) -> Request<Full<Bytes>> {
    let mut request = wire::follow(path);
    *request.method_mut() = method;
    if !body.is_null() {
        *request.body_mut() = body.to_string().into();
    }
    request
}

async fn send(
    client: &mut Client,
    request: Request<Full<Bytes>>,
    expected: StatusCode,
    timeout: Duration,
) -> Result<Response<Bytes>, Failure> {
    let response = client.send(request, timeout).await.map_err(|error| Failure::from(&error))?;
    if response.status() == expected {
        Ok(response)
    } else {
        Err(Failure::Status(response.status().as_u16()))
    }
}

impl Rows {
    pub(super) fn new(ctx: &RunContext, seeded: u64) -> Rows {
        Rows { traffic: Traffic::new(ctx.clock.clone(), MIX.0), seeded, written: Mutex::default() }
    }

    /// Imports the seeded links.
    pub(super) async fn seed(&self, balancer: SocketAddr, seed: u64) -> Result<(), DrillError> {
        let import = async |importer: u64| {
            let mut client = Traffic::connect(balancer);
            for first in (importer * IMPORT_MAX..self.seeded).step_by((IMPORTERS * IMPORT_MAX) as usize) {
                let numbers = first..self.seeded.min(first + IMPORT_MAX);
                let links: Vec<_> =
                    numbers.map(|n| json!({ "code": seeded_code(n), "url": seeded_url(n) })).collect();
                let import = request(Method::POST, "api/v1/import", &json!({ "links": links }));
                send(&mut client, import, StatusCode::OK, BULK_TIMEOUT).await?;
            }
            Ok(())
        };
        try_join_all((0..IMPORTERS).map(import)).await.map_err(|failure: Failure| {
            DrillError::not_serving(
                format!("the links could not be imported ({})", failure.kind()),
                BULK_TIMEOUT,
            )
        })?;
        self.traffic.prime(balancer, PRIMED, seed).await
    }

    async fn create_without_key(&self, number: u64, client: &mut Client) -> Result<(), Failure> {
        let url = format!("https://example.com/plain/{number}");
        let create = request(Method::POST, "api/v1/links", &json!({ "url": url }));
        let code = wire::parse_created(&send(client, create, StatusCode::CREATED, TIMEOUT).await?)?;
        self.written().created.insert(url, code);
        Ok(())
    }

    async fn delete(&self, number: u64, client: &mut Client) -> Result<(), Failure> {
        self.written().deleted.entry(number).or_insert(false);
        let path = format!("api/v1/links/{}", seeded_code(number));
        send(client, request(Method::DELETE, &path, &json!(null)), StatusCode::NO_CONTENT, TIMEOUT).await?;
        self.written().deleted.insert(number, true);
        Ok(())
    }

    /// Lists all links, and counts those that are missing, changed, stored twice or back after a delete.
    pub(super) async fn count_wrong(&self, balancer: SocketAddr) -> Value {
        let mut audit = Audit::new(self.seeded, std::mem::take(&mut *self.written()));
        let (mut client, mut after) = (Traffic::connect(balancer), String::new());
        loop {
            let list = wire::follow(&format!("api/v1/links?limit={PAGE_MAX}{after}"));
            let page = match send(&mut client, list, StatusCode::OK, BULK_TIMEOUT).await {
                Ok(response) => serde_json::from_slice::<Page>(response.body()).map_err(|e| e.to_string()),
                Err(failure) => Err(failure.kind()),
            };
            match page {
                Ok(Page { links, next }) => {
                    links.into_iter().for_each(|link| audit.observe(link));
                    let Some(next) = next else { return Value::Measured(audit.wrong() as f64) };
                    after = format!("&after={next}");
                }
                Err(reason) => {
                    return Value::NotMeasured(format!("the links could not be listed ({reason})"));
                }
            }
        }
    }

    fn written(&self) -> MutexGuard<'_, Written> {
        self.written.lock()
    }
}

impl Workload for Rows {
    fn operations(&self) -> Vec<Operation> {
        let own =
            [PLAIN_CREATE, DELETE].into_iter().zip(MIX.1).map(|(name, weight)| Operation { name, weight });
        self.traffic.operations().into_iter().chain(own).collect()
    }

    fn call<'a>(&'a self, operation: usize, call: Call, client: &'a mut Client) -> CallFuture<'a> {
        match operation.checked_sub(MIX.0.len()) {
            None => self.traffic.call(operation, call, client),
            Some(0) => Box::pin(self.create_without_key(call.number, client)),
            Some(_) => Box::pin(self.delete(call.number % self.seeded, client)),
        }
    }
}

struct Audit {
    /// Its `created` has the links that were not listed yet.
    written: Written,
    /// Whether each seeded link was listed.
    is_listed: Vec<bool>,
    /// The URLs of the other links. Each was written once.
    urls: HashSet<String>,
    unexpected: usize,
}

impl Audit {
    fn new(seeded: u64, written: Written) -> Audit {
        Audit { written, is_listed: vec![false; seeded as usize], urls: HashSet::new(), unexpected: 0 }
    }

    fn observe(&mut self, Link { code, url }: Link) {
        let is_expected = match code.strip_prefix("seed-").and_then(|number| number.parse::<u64>().ok()) {
            Some(number) => {
                let is_first =
                    self.is_listed.get_mut(number as usize).is_some_and(|is| !std::mem::replace(is, true));
                is_first && url == seeded_url(number) && self.written.deleted.get(&number) != Some(&true)
            }
            None => {
                self.written.created.remove(&url).is_none_or(|given| given == code) && self.urls.insert(url)
            }
        };
        self.unexpected += usize::from(!is_expected);
    }

    fn wrong(&self) -> usize {
        let is_missing =
            |(number, is_listed): &(u64, &bool)| !**is_listed && !self.written.deleted.contains_key(number);
        self.unexpected + self.written.created.len() + (0..).zip(&self.is_listed).filter(is_missing).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn audit_counts_each_kind_of_wrong_row() {
        let seeded = |number| (seeded_code(number), seeded_url(number));
        let link = |code: &str, url: &str| (code.to_owned(), url.to_owned());
        for (case, listed, wrong) in [
            ("intact", vec![seeded(0), link("a", "u")], 0),
            ("delete without a response", vec![seeded(0), seeded(2), link("a", "u")], 0),
            ("seeded link lost", vec![link("a", "u")], 1),
            ("new link lost", vec![seeded(0)], 1),
            ("delete lost", vec![seeded(0), seeded(1), link("a", "u")], 1),
            ("changed", vec![link("seed-0", "other"), link("a", "u")], 1),
            ("in both halves", vec![seeded(0), seeded(0), link("a", "u")], 1),
            ("created twice", vec![seeded(0), link("a", "u"), link("b", "u")], 1),
        ] {
            let written =
                Written { deleted: [(1, true), (2, false)].into(), created: [link("u", "a")].into() };
            let mut audit = Audit::new(3, written);
            listed.into_iter().for_each(|(code, url)| audit.observe(Link { code, url }));
            assert_eq!(audit.wrong(), wrong, "{case}");
        }
    }
}
