//! Keeps a split or rebalance from running in a distant region.
//!
//! The copy takes thousands of round trips, and the cutover takes dozens while it blocks writers for at most 2 s.

use std::time::Duration;

use futures_util::future::select_ok;
use seawall_policy::Clock;
use seawall_store::Server;
use tokio::runtime::Builder;
use tokio::time::timeout;

use crate::exit::Failure;

const ROUND_TRIP_MAX: Duration = Duration::from_millis(25);
/// The fastest counts, so that a busy server does not look distant.
const SAMPLES: usize = 5;
/// For each database. The job itself reports one that does not respond.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Fails if every primary is distant. With homes in several regions, no host is near all of them.
pub(super) fn require_near_primary(databases: &[Server], clock: &dyn Clock) -> Result<(), Failure> {
    let runtime = Builder::new_current_thread().enable_all().build().map_err(Failure::internal)?;
    let mut distant = Vec::new();
    for database in databases {
        match runtime.block_on(measure_primary(database, clock)) {
            Some((host, time)) if time > ROUND_TRIP_MAX => {
                distant.push(format!("{host}: {} ms", time.as_millis()))
            }
            _ => return Ok(()),
        }
    }

    if distant.is_empty() {
        return Ok(());
    }
    Err(Failure::Failed(format!(
        "a round trip to the primary takes too long for a cutover ({}); run this command in the primary's region",
        distant.join(", ")
    )))
}

/// The primary's host and the round trip to it.
async fn measure_primary(database: &Server, clock: &dyn Clock) -> Option<(String, Duration)> {
    let attempts = database.host_addresses().into_iter().enumerate().map(|(index, (host, _))| {
        Box::pin(async move { measure_host(database, index, clock).await.map(|time| (host, time)).ok_or(()) })
    });
    let (found, _) = timeout(TIMEOUT, select_ok(attempts)).await.ok()?.ok()?;
    Some(found)
}

/// `None` unless the host is a primary.
async fn measure_host(database: &Server, index: usize, clock: &dyn Clock) -> Option<Duration> {
    let mut session = database.open_host(index).await.ok()?;
    let mut times = Vec::new();
    for _ in 0..SAMPLES {
        let started = clock.now();
        if session.query_text("SELECT pg_is_in_recovery()::text").await.ok()? == "false" {
            times.push(clock.now().since(started));
        }
    }
    session.close().await;
    times.into_iter().min()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use seawall_policy::{Mono, Wall};
    use seawall_testkit::servers::postgres::Cluster;

    use super::*;

    /// Advances with each reading.
    struct SteppingClock {
        millis: AtomicU64,
        step: u64,
    }

    impl Clock for SteppingClock {
        fn now(&self) -> Mono {
            Mono(0) + Duration::from_millis(self.millis.fetch_add(self.step, Ordering::Relaxed))
        }

        fn coarse(&self) -> Mono {
            self.now()
        }

        fn wall(&self) -> Wall {
            Wall(0)
        }
    }

    #[test]
    fn only_a_distant_primary_is_refused() {
        seawall_testkit::needs!(POSTGRES);
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let cluster = runtime.block_on(Cluster::start_new(&[])).unwrap();
        let databases = [Server::parse(&cluster.url(), None).unwrap()];
        let check =
            |step: u64| require_near_primary(&databases, &SteppingClock { millis: AtomicU64::new(0), step });

        seawall_testkit::wait::eventually_blocking("80 ms are refused", || {
            check(80).is_err_and(|failure| failure.to_string().contains(": 80 ms)"))
        });
        check(25).unwrap();
    }
}
