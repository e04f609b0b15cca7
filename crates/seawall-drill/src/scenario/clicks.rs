//! Measures how many seconds of clicks the kill of a links process loses.

use std::net::SocketAddr;
use std::time::Duration;

use seawall_policy::{Mono, Rng};
use tokio::time::sleep;

use super::fleet::wire;
use super::traffic::{TIMEOUT, Traffic};
use super::{DrillError, RunContext, Value};

/// Together they last longer than the second that may be lost.
const CLICKS: usize = 75;
const PAUSE: Duration = Duration::from_millis(20);

/// Clicks on a link that nothing else requests.
pub(super) struct Clicks {
    code: String,
    /// When each redirect was received.
    times: Vec<Mono>,
}

impl Clicks {
    /// Creates a link on one process, and follows it there. Returns right after the last click.
    pub(super) async fn send(
        links: SocketAddr,
        rng: &mut Rng,
        ctx: &RunContext,
    ) -> Result<Clicks, DrillError> {
        let failed = || DrillError::not_serving("links did not serve the link to click".to_owned(), TIMEOUT);
        let (mut client, mut times) = (Traffic::connect(links), Vec::new());
        let code =
            Traffic::new(ctx.clock.clone(), [0; 3]).create(rng, &mut client).await.map_err(|_| failed())?;
        for _ in 0..CLICKS {
            sleep(PAUSE).await;
            let response = client.send(wire::follow(&code), TIMEOUT).await;
            response.ok().filter(|response| response.status().is_redirection()).ok_or_else(failed)?;
            times.push(ctx.clock.now());
        }
        Ok(Clicks { code, times })
    }

    /// The time from the first click that the statistics lack until `killed`.
    pub(super) async fn lost(&self, balancer: SocketAddr, killed: Mono) -> Value {
        let request = wire::get(&format!("/api/v1/links/{}/stats", self.code), wire::HOST);
        let response = Traffic::connect(balancer).send(request, TIMEOUT).await.ok();
        let stats =
            response.and_then(|response| serde_json::from_slice::<serde_json::Value>(response.body()).ok());
        // The drill is no browser.
        match stats.and_then(|stats| stats["bots"].as_u64()).map(|counted| counted as usize) {
            Some(counted @ ..=CLICKS) => Value::Measured(
                self.times.get(counted).map_or(0.0, |first| killed.since(*first).as_secs_f64()),
            ),
            Some(counted) => Value::NotMeasured(format!("{counted} of {CLICKS} clicks were counted")),
            None => Value::NotMeasured("the link's statistics could not be read".to_owned()),
        }
    }
}
