//! The benchmark's requests outside its rounds.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use http::header::{self, LOCATION};
use http::{Method, Request, Response, StatusCode};
use http_body_util::Full;
use seawall_links::analytics::Stats;
use seawall_links::api::import::{ImportLink, ImportRequest, LINKS_MAX};
use seawall_links::storage::SEGMENT_LINKS_MAX;
use seawall_rig::Client;
use tokio::time::{sleep, timeout};

use super::dataset::{HOST, Link};
use crate::LabError;
use crate::bench::comparison::Side;

/// Enough for the store to commit many batches of an import at once.
const CLIENTS: usize = 16;
/// These only catch a hang.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
const SETTLE_TIMEOUT: Duration = Duration::from_secs(180);
const INDEX_TIMEOUT: Duration = Duration::from_secs(3600);
const SETTLE_INTERVAL: Duration = Duration::from_millis(50);
/// Folds that are requested between two looks at the metrics.
const SETTLE_FOLDS: usize = 32;
/// These requests can saturate the server, which then sheds them for a second or so.
const SHED_RETRIES: usize = 300;
const SHED_PAUSE: Duration = Duration::from_millis(100);

/// The address of links.
#[derive(Debug, Clone, Copy)]
pub(super) struct Api(pub SocketAddr);

/// Counters since the server's start.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Counters {
    pub served: u64,
    pub cache_misses: u64,
    /// Clicks that are in the statistics, or never will be.
    settled: u64,
    indexed: u64,
}

impl Api {
    pub(super) async fn import(self, links: &[Link]) -> Result<(), LabError> {
        let batches: Vec<&[Link]> = links.chunks(LINKS_MAX).collect();
        let import = async |client: &mut Client, batch: &&[Link]| {
            let link = |(path, url): &Link| ImportLink {
                url: url.clone(),
                code: Some(path[1..].to_owned()),
                ..ImportLink::default()
            };
            let request = ImportRequest { links: batch.iter().map(link).collect(), dry_run: false };
            let body = serde_json::to_vec(&request).map_err(LabError::io("encode links"))?;
            let response = call(client, Method::POST, "/api/v1/import", body, StatusCode::OK).await?;
            Ok(memchr::memmem::find_iter(response.body(), b"\"created\"").count() as u64)
        };
        match sum_over(self.0, &batches, import).await? {
            created if created == links.len() as u64 => Ok(()),
            created => Err(LabError::Void(format!("{created} of {} links were imported", links.len()))),
        }
    }

    /// Indexing belongs to the import of the `links`, and must not count as the cost of redirects.
    pub(super) async fn wait_until_indexed(self, links: usize) -> Result<(), LabError> {
        let mut client = self.client();
        let indexing = async {
            while Counters::read(&mut client).await?.indexed as usize + SEGMENT_LINKS_MAX <= links {
                sleep(SETTLE_INTERVAL).await;
            }
            Ok::<_, LabError>(())
        };
        timeout(INDEX_TIMEOUT, indexing).await.map_err(LabError::io("wait for the search index"))?
    }

    /// Returns once the click of every redirect so far is in the statistics.
    ///
    /// The server spreads that work over 100 s. Deleting a link's statistics makes it do the same work at once for
    /// a part of all links, so those of `unvisited` links are deleted until nothing is left.
    pub(super) async fn settle(self, unvisited: &[Link]) -> Result<Counters, LabError> {
        let (mut client, mut unvisited) = (self.client(), unvisited.iter().cycle());
        let settling = async {
            loop {
                sleep(SETTLE_INTERVAL).await;
                let counters = Counters::read(&mut client).await?;
                if counters.settled >= counters.served {
                    return Ok(counters);
                }
                for (path, _) in unvisited.by_ref().take(SETTLE_FOLDS) {
                    let path = format!("/api/v1/links{path}/stats");
                    call(&mut client, Method::DELETE, &path, Vec::new(), StatusCode::NO_CONTENT).await?;
                }
            }
        };
        let unsettled =
            |_| LabError::Void(format!("clicks were not in the statistics after {SETTLE_TIMEOUT:?}"));
        timeout(SETTLE_TIMEOUT, settling).await.map_err(unsettled)?
    }

    /// The clicks of people and bots that the statistics of `links` show.
    pub(super) async fn clicks(self, links: &[Link]) -> Result<u64, LabError> {
        sum_over(self.0, links, async |client, (path, _)| clicks(client, path, "").await).await
    }

    pub(super) fn client(self) -> Client {
        Client::new(self.0, RESPONSE_TIMEOUT)
    }
}

impl Counters {
    async fn read(client: &mut Client) -> Result<Counters, LabError> {
        let metrics = call(client, Method::GET, "/metrics", Vec::new(), StatusCode::OK).await?;
        Ok(Counters::parse(&String::from_utf8_lossy(metrics.body())))
    }

    fn parse(metrics: &str) -> Counters {
        let sum = |name: &str| -> u64 {
            let samples =
                metrics.lines().filter_map(|line| line.strip_prefix("seawall_links_")?.strip_prefix(name));
            samples.filter_map(|sample| sample.rsplit_once(' ')?.1.parse::<u64>().ok()).sum()
        };
        let served = sum("redirects_total{outcome=\"found\"");
        Counters {
            served,
            cache_misses: served - sum("redirects_total{outcome=\"found\",tier=\"app\"}"),
            settled: sum("clicks_folded_total") + sum("clicks_dropped_total"),
            indexed: sum("indexed_total"),
        }
    }
}

/// The clicks of people and bots in the statistics of the link at `path`. `query` includes its `?`.
pub(super) async fn clicks(client: &mut Client, path: &str, query: &str) -> Result<u64, LabError> {
    let path = format!("/api/v1/links{path}/stats{query}");
    let response = call(client, Method::GET, &path, Vec::new(), StatusCode::OK).await?;
    let stats: Stats = serde_json::from_slice(response.body()).map_err(LabError::io("parse statistics"))?;
    Ok(stats.clicks + stats.bots)
}

/// Requests each link once. The speed of wrong responses is meaningless.
pub(super) async fn check_redirects(side: &Side, links: &[Link]) -> Result<(), LabError> {
    let check = async |client: &mut Client, (path, url): &Link| {
        let response = call(client, Method::GET, path, Vec::new(), StatusCode::FOUND).await?;
        match response.headers().get(LOCATION) {
            Some(location) if location == url => Ok(0),
            location => Err(LabError::wrong_response(side.name, path, format!("{location:?}"), url)),
        }
    };
    sum_over(side.address, links, check).await.map(drop)
}

/// Calls `visit` for each item, on [`CLIENTS`] connections, and adds up the results.
async fn sum_over<T>(
    address: SocketAddr,
    items: &[T],
    visit: impl AsyncFn(&mut Client, &T) -> Result<u64, LabError>,
) -> Result<u64, LabError> {
    let share = async |first| {
        let (mut client, mut sum) = (Api(address).client(), 0);
        for item in items.iter().skip(first).step_by(CLIENTS) {
            sum += visit(&mut client, item).await?;
        }
        Ok::<_, LabError>(sum)
    };
    Ok(try_join_all((0..CLIENTS).map(&share)).await?.into_iter().sum())
}

async fn call(
    client: &mut Client,
    method: Method,
    path: &str,
    body: Vec<u8>,
    expected: StatusCode,
) -> Result<Response<Bytes>, LabError> {
    let address = client.addr();
    let wrong = |actual| LabError::wrong_response(&address.to_string(), path, actual, expected.as_str());
    let request = Request::builder().method(method).uri(path).header(header::HOST, HOST);
    let request = request.body(Full::from(body)).map_err(|error| wrong(error.to_string()))?;
    let mut result = client.send(request.clone(), RESPONSE_TIMEOUT).await;
    for _ in 0..SHED_RETRIES {
        if !result.as_ref().is_ok_and(|response| response.status() == StatusCode::SERVICE_UNAVAILABLE) {
            break;
        }
        sleep(SHED_PAUSE).await;
        result = client.send(request.clone(), RESPONSE_TIMEOUT).await;
    }
    match result {
        Ok(response) if response.status() == expected => Ok(response),
        Ok(response) => {
            Err(wrong(format!("{} {}", response.status(), String::from_utf8_lossy(response.body()))))
        }
        Err(error) => Err(wrong(error.to_string())),
    }
}
