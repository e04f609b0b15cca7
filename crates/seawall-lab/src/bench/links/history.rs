//! Times the statistics of a link with a year of clicks.
//!
//! Requests could only add clicks to the current hour, which is the easy case. So this process opens the server's data
//! as a second links process would, and records the year through the same pipeline.

use std::path::Path;
use std::time::Duration;

use http::header::{REFERER, USER_AGENT};
use http::{HeaderMap, HeaderValue};
use seawall_links::visitor::Visit;
use seawall_net::host::{Host, chain};
use seawall_policy::{Rng, Wall};
use seawall_store::{Files, Options};

use super::api::{self, Api};
use super::dataset::{self, HOST, Link, USER_AGENTS};
use crate::LabError;

const YEAR_MS: i64 = 365 * 24 * 3600 * 1000;
/// Fewer than the buffer of clicks holds.
const CLICKS_PER_SETTLE: u64 = 100_000;
const READS: usize = 9;

/// Returns how long each read of the whole year by day took, in order.
pub(super) async fn measure(
    api: Api,
    data: &Path,
    (path, _): &Link,
    clicks: u64,
) -> Result<Vec<Duration>, LabError> {
    let host = seawall_testkit::host("links");
    let start = Wall(host.clock.wall().0 - YEAR_MS);
    let recorded = record(&host, data, &path[1..], start, clicks).await;
    host.tasks.stop(Duration::ZERO);
    recorded.map_err(|reason| LabError::Store { operation: "record a year of clicks", reason })?;

    let (mut client, query, mut times) = (api.client(), format!("?from={start}"), Vec::new());
    for _ in 0..READS {
        let sent = host.clock.now();
        let shown = api::clicks(&mut client, path, &query).await?;
        times.push(host.clock.now().since(sent));
        if shown != clicks {
            return Err(LabError::Void(format!("the statistics show {shown} of a link's {clicks} clicks")));
        }
    }
    Ok(times)
}

async fn record(host: &Host, data: &Path, code: &str, start: Wall, clicks: u64) -> Result<(), String> {
    let options = Options {
        data: data.to_owned(),
        clock: host.clock.clone(),
        seed: host.seed,
        plants: Default::default(),
    };
    let service = seawall_links::open(&Default::default(), host, Files::new(options)).await;
    let analytics = &service.map_err(|error| chain(&error))?.analytics;
    let browser = |agent| {
        let referrers = dataset::referrers().filter_map(|from| HeaderValue::try_from(from).ok());
        referrers.map(move |from| {
            HeaderMap::from_iter([(USER_AGENT, HeaderValue::from_static(agent)), (REFERER, from)])
        })
    };
    let browsers: Vec<HeaderMap> = USER_AGENTS.into_iter().flat_map(browser).collect();
    let mut rng = Rng::new(host.seed);
    for click in 1..=clicks {
        let headers = &browsers[rng.below(browsers.len() as u64) as usize];
        let address = dataset::address(rng.next_u64() as u32).into();
        let at = Wall(start.0 + YEAR_MS / clicks as i64 * click as i64);
        analytics.record_at(&Visit { code, host: HOST, query: None, headers, address }, None, at);
        if click.is_multiple_of(CLICKS_PER_SETTLE) || click == clicks {
            analytics.settle().await.map_err(|error| error.to_string())?;
        }
    }
    Ok(())
}
