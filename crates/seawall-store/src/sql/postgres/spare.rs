//! Lets consecutive steps of one job share a login.
//!
//! Opening a set takes several steps for each shard, outside the pool. A login costs the server a process with empty
//! caches, and takes about ten round trips. The steps are called through code that knows no engine, so the session is
//! kept by the thread.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use seawall_policy::Clock;

use super::location::SchemaLocation;
use super::server::Server;
use super::session::Session;

/// After a longer pause the host may have gone silent, which a login notices sooner than a query.
const IDLE_MAX: Duration = Duration::from_millis(500);

thread_local! {
    static IS_SHARING: Cell<bool> = const { Cell::new(false) };
    static SPARE: RefCell<Option<(Server, Session)>> = const { RefCell::new(None) };
}

/// While it exists, this thread keeps at most one session between steps.
pub(crate) struct SharedLogin {
    was_sharing: bool,
}

impl SharedLogin {
    pub(crate) fn begin() -> SharedLogin {
        SharedLogin { was_sharing: IS_SHARING.replace(true) }
    }
}

impl Drop for SharedLogin {
    fn drop(&mut self) {
        IS_SHARING.set(self.was_sharing);
        SPARE.set(None);
    }
}

/// Offers `session` to the next step. It must have no transaction, lock or setting of its own.
pub(super) fn keep(server: &Server, session: Session) {
    if IS_SHARING.get() {
        SPARE.set(Some((server.clone(), session)));
    }
}

/// The last step's session, if it can serve `location`. Otherwise that is closed.
pub(super) fn take(location: &SchemaLocation, clock: &dyn Clock) -> Option<Session> {
    let (server, mut session) = SPARE.take()?;
    session.driver.catch_up();
    session.use_schema(&location.schema);

    let is_recent = clock.now().since(session.driver.link.responded_at) <= IDLE_MAX;
    (is_recent && server.is_same_primary(&location.server) && !session.is_lost()).then_some(session)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use seawall_testkit::clock::TestClock;
    use seawall_testkit::needs;
    use seawall_testkit::servers::postgres::Cluster;

    use super::super::schema::connect;
    use super::*;

    #[test]
    fn only_prompt_steps_of_one_job_on_one_server_share_a_login() {
        needs!(POSTGRES);
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let cluster = runtime.block_on(Cluster::start_new(&[])).unwrap();
        let parse = || Server::parse(&format!("{}?connect_timeout=60", cluster.url()), None).unwrap();
        let stopped = TestClock::with_speed(0);
        let clock: Arc<dyn Clock> = stopped.clone();
        let step = |server: &Server, schema: &str| {
            let location = SchemaLocation { server: server.clone(), schema: schema.to_owned() };
            let session = connect(&location, &clock).unwrap();
            assert!(session.begin_sql("BEGIN").contains(schema));
            let pid = session.driver.link.pid;
            keep(server, session);
            pid
        };

        let server = parse();
        let login = SharedLogin::begin();
        for (case, next, pause, is_shared) in [
            ("another URL", parse(), Duration::ZERO, false),
            ("any host", server.read_only(), Duration::ZERO, false),
            ("a long pause", server.clone(), IDLE_MAX * 2, false),
            ("the next shard", server.clone(), IDLE_MAX, true),
        ] {
            let first = step(&server, "set_0");
            stopped.advance(pause);
            assert_eq!(step(&next, "set_1") == first, is_shared, "{case}");
        }

        drop(login);
        assert!(SPARE.take().is_none());
        assert_ne!(step(&server, "set_0"), step(&server, "set_0"));
    }
}
