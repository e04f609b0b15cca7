//! Times reads in a region that is not the database's home. One that asks the home takes a round trip of 80 ms.

use std::time::Duration;

use bytes::Bytes;
use http::Request;
use http_body_util::Full;
use seawall_policy::Rng;
use seawall_rig::Client;

use super::super::Run;
use super::super::journal::System;
use super::super::load::Store;
use super::{DELAY, WEST};
use crate::scenario::traffic::{TIMEOUT, Traffic};
use crate::scenario::{DrillError, Target, Value};

const fn local(name: &'static str, rationale: &'static str) -> Target {
    Target::at_most(name, DELAY.as_millis() as f64 / 4.0, "ms", rationale)
}

pub(super) const REDIRECT: Target = local("remote redirect, median", "the first request for each link");
pub(super) const GRAPH: Target = local("remote graph read, median", "the second request for each object");
pub(super) const HISTORY: Target = local("remote chat history, median", "the newest 20 messages");
pub(super) const WRITE: Target =
    Target::informational("remote link creation, median", "ms", "it goes to the home and pays the delay");

const SAMPLES: usize = 15;

/// Records the four measures. The reads are of what the load has written in the home.
pub(super) async fn measure(run: &mut Run<'_>) -> Result<(), DrillError> {
    let (mut rng, mut values) = (Rng::new(run.ctx.seed.wrapping_add(1)), Vec::new());
    for store in &run.load.stores {
        let mut client = Traffic::connect(store.endpoint_on(&run.cluster, &run.cluster.nodes()[WEST]));
        let items = store.traffic.ledger.all_acknowledged();
        let reads = || items.iter().take(SAMPLES).map(|item| store.api.read(&item.value)).collect();
        let (target, requests): (Target, Vec<_>) = match store.system {
            System::Links => (REDIRECT, reads()),
            System::Graph => {
                median(run, store, &mut client, reads()).await?;
                (GRAPH, reads())
            }
            System::Chat => (HISTORY, vec![history(store); SAMPLES]),
            _ => continue,
        };
        values.push((target.name, median(run, store, &mut client, requests).await?));
        if store.system == System::Links {
            let keys = (0..SAMPLES).map(|_| format!("{:032x}", rng.next_u64()));
            let writes =
                keys.map(|key| store.api.create(&key, &format!("https://example.com/{key}"))).collect();
            values.push((WRITE.name, median(run, store, &mut client, writes).await?));
        }
    }
    values
        .into_iter()
        .for_each(|(name, time)| run.repeat.record(name, Value::Measured(time.as_secs_f64() * 1e3)));
    Ok(())
}

/// The request for a page of the channel, made from that for one of its messages.
fn history(chat: &Store) -> Request<Full<Bytes>> {
    let mut request = chat.api.read("");
    let path = format!("{}?limit=20", request.uri().path().trim_end_matches('/'));
    *request.uri_mut() = path.parse().expect("a path with a query is a URI");
    request
}

async fn median(
    run: &Run<'_>,
    store: &Store,
    client: &mut Client,
    requests: Vec<Request<Full<Bytes>>>,
) -> Result<Duration, DrillError> {
    let (mut times, name) = (Vec::new(), store.system.name());
    for request in requests {
        let start = run.now();
        if !client.send(request, TIMEOUT).await.is_ok_and(|response| response.status().as_u16() < 400) {
            let problem =
                format!("{name} did not serve in the remote region ({})", client.describe_attempts());
            return Err(DrillError::not_serving(problem, TIMEOUT));
        }
        times.push(run.now().since(start));
    }
    times.sort();
    times
        .get(times.len() / 2)
        .copied()
        .ok_or_else(|| DrillError::not_serving(format!("{name} had no item"), TIMEOUT))
}
