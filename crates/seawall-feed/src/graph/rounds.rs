//! Shares a call among concurrent callers, each of which needs one that starts after it asked.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::error::FeedError;

#[derive(Debug, Default)]
pub(crate) struct Rounds {
    started: AtomicU64,
    /// The number of the last call that succeeded. Locked during a call.
    succeeded: Mutex<u64>,
}

impl Rounds {
    /// Runs `call`, unless one that started later than this function has succeeded. A failure is not shared, because it
    /// may be due to its caller's deadline.
    pub(crate) async fn join<'a>(
        &self,
        wait_max: Duration,
        call: impl FnOnce() -> BoxFuture<'a, Result<(), FeedError>>,
    ) -> Result<(), FeedError> {
        let earlier = self.started.load(Ordering::SeqCst);
        let locked = timeout(wait_max, self.succeeded.lock()).await;
        let mut succeeded = locked.map_err(|_| FeedError::DeadlineExceeded)?;
        if *succeeded <= earlier {
            let number = self.started.fetch_add(1, Ordering::SeqCst) + 1;
            call().await?;
            *succeeded = number;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use futures_util::future::join_all;

    use super::*;

    #[tokio::test]
    async fn callers_share_only_a_successful_call_that_began_after_them() {
        for (failing_call, expected_calls) in [(0, 2), (2, 3)] {
            let (rounds, calls) = (Rounds::default(), AtomicU64::new(0));
            let call = || {
                let number = calls.fetch_add(1, Ordering::SeqCst) + 1;
                let result = if number == failing_call { Err(FeedError::Overloaded) } else { Ok(()) };
                tokio::task::yield_now().map(|()| result).boxed()
            };
            let results = join_all((0..5).map(|_| rounds.join(Duration::from_secs(60), call))).await;
            assert_eq!(calls.into_inner(), expected_calls);
            assert_eq!(results.iter().filter(|result| result.is_err()).count() as u64, expected_calls - 2);
        }
    }
}
