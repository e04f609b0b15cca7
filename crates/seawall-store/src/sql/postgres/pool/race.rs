//! Lets a checkout take a connection that is returned while it logs in to another region.
//!
//! Such a login takes about ten round trips, and a transaction one or two. The login goes on in the background, and the
//! next checkout that finds no idle connection continues it. So logins and leases together stay within the budget, except
//! for the logins that are still running when the pool discards its connections.

use std::sync::mpsc::{self, Receiver, TryRecvError};
use std::sync::{Arc, PoisonError};
use std::thread;

use super::{DEADLINE_CHECK_INTERVAL, Pool, ServerError, Session};

/// A login on a thread of its own. Dropping it closes the connection once that is open.
pub(super) struct Login(Receiver<Result<Session, ServerError>>);

impl Login {
    /// Returns `None` if no thread can be started.
    fn start(pool: &Arc<Pool>) -> Option<Login> {
        let pool = pool.clone();
        let (sender, result) = mpsc::channel();
        let log_in = move || {
            drop(sender.send(pool.connect()));
            // With the lock, a checkout is either waiting already or has yet to look at the result.
            let _state = pool.lock();
            pool.turn.notify_all();
        };
        thread::Builder::new().name("store-login".to_owned()).spawn(log_in).ok()?;
        Some(Login(result))
    }

    pub(super) fn result(&self) -> Result<Result<Session, ServerError>, TryRecvError> {
        self.0.try_recv()
    }
}

pub(super) enum Winner {
    /// The pool has an idle connection again.
    Idle,
    Login(Box<Result<Session, ServerError>>),
}

impl Pool {
    /// Continues `login` or starts one, for a checkout of `generation`. Returns `None` if that needs a thread and there is
    /// none.
    pub(super) fn race(self: &Arc<Pool>, login: Option<Login>, generation: u64) -> Option<Winner> {
        let login = login.or_else(|| Login::start(self))?;

        let mut state = self.lock();
        loop {
            match login.result() {
                Ok(result) => return Some(Winner::Login(Box::new(result))),
                Err(TryRecvError::Disconnected) => return None,
                Err(TryRecvError::Empty) => {}
            }
            state.collect(self.clock.now());
            if !state.idle.is_empty() {
                let is_current = state.generation == generation;
                state.background_logins.extend(is_current.then_some(login));
                return Some(Winner::Idle);
            }

            state.racers += 1;
            let woken = self.turn.wait_timeout(state, DEADLINE_CHECK_INTERVAL);
            state = woken.unwrap_or_else(PoisonError::into_inner).0;
            state.racers -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use seawall_net::clock::SystemClock;
    use seawall_policy::Clock;
    use seawall_testkit::needs;
    use seawall_testkit::servers::postgres::Cluster;
    use seawall_testkit::wait::eventually_blocking;

    use super::super::{Access, Metrics, Server};
    use super::*;

    #[test]
    fn checkout_takes_a_connection_that_is_returned_during_its_login() {
        needs!(POSTGRES);
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let cluster = runtime.block_on(Cluster::start_new(&[])).unwrap();
        let server = Server::parse(&format!("{}?connect_timeout=60", cluster.url()), None).unwrap();
        let hosts = [("east".to_owned(), vec![cluster.address().to_string()])].into();
        let server = server.with_regions("west", &hosts, Some("east")).unwrap();
        let clock: Arc<dyn Clock> = Arc::new(SystemClock::new());
        let pool = Arc::new(Pool::new(&server, 32, None, &clock, &Metrics::new()));
        let checkout = || pool.checkout(("test", Access::Read), clock.now()).ok().unwrap();
        let first = checkout();
        let pid = first.driver.link.pid;

        let (finish_login, login) = mpsc::channel();
        pool.lock().background_logins.push_back(Login(login));
        let (finish_login, second) = thread::scope(|scope| {
            // A panic drops it, which ends the wait.
            let finish_login = finish_login;
            let second = scope.spawn(checkout);
            eventually_blocking("the checkout waits for the login", || pool.lock().racers == 1);
            first.release();
            eventually_blocking("the checkout has a connection", || second.is_finished());
            (finish_login, second.join().unwrap())
        });
        assert_eq!(second.driver.link.pid, pid);

        let session = pool.connect().unwrap();
        let new_pid = session.driver.link.pid;
        assert!(finish_login.send(Ok(session)).is_ok(), "the login was given up");
        assert_eq!(checkout().driver.link.pid, new_pid);
    }
}
