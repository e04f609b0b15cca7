//! Moves clients to other gateways at shutdown.

use std::sync::Arc;
use std::time::Duration;

use super::connection::{Connection, Phase};
use super::env::Env;
use super::identify::IdentifyLimiter;
use super::log::Log;
use super::payload::{CloseReason, RECONNECT};

/// Clients are asked to reconnect in at least this many waves, to spread the load on the balancer and the other
/// gateways.
const DRAIN_WAVES_MIN: u32 = 10;
/// A long drain has more waves, not larger gaps.
const WAVE_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// Time for balancers to learn of the drain before the first wave, which they would otherwise route back here.
const FIRST_WAVE_DELAY_MAX: Duration = Duration::from_secs(1);
/// A draining port accepts no health checks. Seawall's balancer then closes the connections that are silent for 2.5 s.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// Connections written to before yielding to other tasks.
const YIELD_EVERY: usize = 64;
/// Interval between checks for clients that connected after the last wave.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// At shutdown, asks clients to reconnect in waves.
pub(super) async fn drain(env: Arc<Env>, log: Arc<Log>, limiter: Arc<IdentifyLimiter>) {
    let grace = env.tasks.stopping().await;
    limiter.start_draining();
    let waves = async {
        let delay = FIRST_WAVE_DELAY_MAX.min(grace / 10);
        tokio::time::sleep(delay).await;
        // Reserve the last third of the grace period for slow clients.
        reconnect_in_waves(&log, grace * 2 / 3 - delay).await;
    };
    tokio::select! {
        () = waves => {}
        () = keep_alive(&log) => {}
    }
    // Keep disconnecting clients that resumed or identified meanwhile, until the process exits.
    loop {
        for conn in connections(&log).iter().filter(|conn| conn.phase() == Phase::Open) {
            conn.request_reconnect();
        }
        tokio::time::sleep(DRAIN_POLL_INTERVAL).await;
    }
}

/// Asks the clients that are connected now to reconnect, spread over at most `period`.
pub(super) async fn reconnect_in_waves(log: &Log, period: Duration) {
    let conns = connections(log);
    if !conns.is_empty() {
        tracing::info!(connections = conns.len(), "asking clients to reconnect");
    }
    let waves = period.div_duration_f64(WAVE_INTERVAL_MAX).ceil().max(DRAIN_WAVES_MIN.into());
    for wave in conns.chunks(conns.len().div_ceil(waves as usize).max(1)) {
        wave.iter().for_each(|conn| conn.send(RECONNECT));
        tokio::time::sleep(period.div_f64(waves)).await;
        wave.iter().for_each(|conn| _ = conn.close(CloseReason::Reconnect("Reconnect.")));
    }
}

/// Sends unsolicited pongs, which need no response (RFC 6455 §5.5.3). Never returns.
async fn keep_alive(log: &Log) {
    loop {
        tokio::time::sleep(KEEP_ALIVE_INTERVAL).await;
        for chunk in connections(log).chunks(YIELD_EVERY) {
            chunk.iter().for_each(|conn| conn.pong(&[]));
            tokio::task::yield_now().await;
        }
    }
}

fn connections(log: &Log) -> Vec<Arc<Connection>> {
    log.lock().index.sessions.values().filter_map(|session| session.lock().conn.clone()).collect()
}

#[cfg(test)]
mod tests {
    use seawall_policy::Clock;

    use super::*;
    use crate::gateway::fixture::{Fixture, connect, identify, try_resume};

    #[tokio::test]
    async fn clients_that_resume_during_drain_are_disconnected() {
        let fixture = Fixture::new().await;
        let (hub, ann) = (fixture.hub().await, fixture.create_user(5).await);
        let (conn, client) = connect().await;
        let session = identify(&hub, &conn, &ann).await;
        drop(client);
        session.disconnect(&mut session.lock(), &conn, fixture.clock.now());
        fixture.host.tasks.stop(Duration::ZERO);
        let reconnects = async {
            for _ in 0..2 {
                let (conn, mut client) = connect().await;
                assert!(try_resume(&hub, &conn, &ann, &session, 1).await);
                assert_eq!(client.next().await.unwrap()["op"], 7);
                assert_eq!(client.next().await, Err(4000));
            }
        };
        let limiter = hub.handler.identify.limiter.clone();
        tokio::select! {
            biased;
            () = drain(hub.env.clone(), hub.log.clone(), limiter) => panic!("drain returned early"),
            () = reconnects => {}
        }
    }
}
