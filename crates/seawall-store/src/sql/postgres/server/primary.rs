//! Finds the primary among several hosts, and notices when another host takes its place.
//!
//! Accepting writes does not make a host the primary: one whose failover agent hangs keeps accepting them, and serving
//! stale reads, after its standby was promoted. Each promotion starts a higher timeline, so the primary is the
//! writable host with the highest one. A process never returns to a lower timeline.
//!
//! The old primary cannot report a promotion, and may be silent. So [`Server::watch_standbys`] asks the other hosts,
//! and a connection stops waiting as soon as its timeline is superseded.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::{Either, join_all, select};
use futures_util::stream::FuturesUnordered;
use seawall_policy::{Clock, Mono};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_postgres::config::TargetSessionAttrs;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, SimpleQueryMessage};

use super::{Connection, Server, ServerError, ServerErrorKind};

/// How long calls are held for each half of a switchover: until the promotion, and from then until a standby confirms
/// commits again. Patroni takes 1 to 3.5 s for each, most of it in fixed pauses.
const HOLD_MAX: Duration = Duration::from_secs(5);
/// How often each standby is asked whether it has been promoted.
const WATCH_EVERY: Duration = Duration::from_millis(250);
/// The same while calls are held.
const WATCH_EVERY_HELD: Duration = Duration::from_millis(50);
/// Pause before the watcher reconnects to a host.
const RECONNECT_PAUSE: Duration = Duration::from_millis(500);
/// How long the last known primary may take to accept a connection before the other hosts are tried too.
const HEAD_START: Duration = Duration::from_millis(500);

/// How long the first login may be rejected after a second host has come up. Patroni accepts connections before its
/// bootstrap has created the role and the database, but starts no standby until then.
const BOOTSTRAP_MAX: Duration = Duration::from_secs(10);

/// The first eight digits of a WAL file's name are its timeline. NULL on a standby.
const TIMELINE: &str = "SELECT CASE WHEN NOT pg_is_in_recovery()
    THEN ('x' || substr(pg_walfile_name(pg_current_wal_insert_lsn()), 1, 8))::bit(32)::int8 END";

/// A connection and its server's timeline, which is 0 unless it is the primary among several hosts.
pub(in crate::sql::postgres) type Opened = (Client, Connection, i64);

/// What a process knows about the primary of a database with several hosts.
#[derive(Default)]
pub(in crate::sql::postgres) struct Primary {
    known: watch::Sender<Option<Known>>,
    held_until: AtomicU64,
    /// The end of the last hold that a failed login or a promotion has confirmed.
    confirmed_until: AtomicU64,
    /// Cleared by a hold and set by the next connection, so that a server that stays down causes only one hold.
    may_hold: AtomicBool,
    /// Until when a refusal may come from a server that is still being created.
    excused_until: AtomicU64,
    /// A bit for each of the first 64 hosts that the watcher currently sees in recovery. No caller tries those: during
    /// a failover, the logins of all waiting threads would slow the promotion down.
    standbys: AtomicU64,
}

/// Marks a host as a standby until it is dropped.
struct StandbyMark<'a> {
    primary: &'a Primary,
    host: usize,
}

impl<'a> StandbyMark<'a> {
    fn new(primary: &'a Primary, host: usize) -> StandbyMark<'a> {
        primary.standbys.fetch_or(bit(host), Ordering::AcqRel);
        StandbyMark { primary, host }
    }
}

impl Drop for StandbyMark<'_> {
    fn drop(&mut self) {
        self.primary.standbys.fetch_and(!bit(self.host), Ordering::AcqRel);
    }
}

fn bit(host: usize) -> u64 {
    if host < u64::BITS as usize { 1 << host } else { 0 }
}

#[derive(Clone, Copy)]
struct Known {
    /// An index into the URL's hosts.
    host: usize,
    timeline: i64,
}

impl Primary {
    /// 0 until it is known, and on a server that does not tell.
    pub(in crate::sql::postgres) fn timeline(&self) -> i64 {
        self.known.borrow().map_or(0, |known| known.timeline)
    }

    /// Its index among the URL's hosts, once it is known.
    pub(super) fn host(&self) -> Option<usize> {
        self.known.borrow().map(|known| known.host)
    }

    /// Whether a server on `timeline` has been replaced by a promoted standby.
    pub(in crate::sql::postgres) fn supersedes(&self, timeline: i64) -> bool {
        timeline != 0 && timeline < self.timeline()
    }

    /// Starts a hold if `error` says that the primary is shutting down, as it does in a switchover. A lost host sends
    /// no such error, and its failover takes longer than any caller waits.
    pub(in crate::sql::postgres) fn note(&self, error: &tokio_postgres::Error, now: Mono) {
        let is_planned =
            matches!(error.code(), Some(&SqlState::ADMIN_SHUTDOWN | &SqlState::CANNOT_CONNECT_NOW));
        if is_planned && self.may_hold.load(Ordering::Acquire) {
            // In this order, every thread that returns from here sees the hold.
            self.held_until.fetch_max((now + HOLD_MAX).0, Ordering::AcqRel);
            if self.may_hold.swap(false, Ordering::AcqRel) {
                tracing::info!(max = ?HOLD_MAX, "the primary is shutting down; holding calls for a switchover");
            }
        }
    }

    /// Starts the second half of a hold. A promotion after a crash starts none.
    fn note_promotion(&self, now: Mono) {
        if !self.hold_left(now).is_zero() {
            self.confirmed_until.fetch_max((now + HOLD_MAX).0, Ordering::AcqRel);
            self.held_until.fetch_max((now + HOLD_MAX).0, Ordering::AcqRel);
        }
    }

    fn confirm_hold(&self) {
        self.confirmed_until.fetch_max(self.held_until.load(Ordering::Acquire), Ordering::AcqRel);
    }

    /// Ends an unconfirmed hold after a login; `held_until` is from before the login. `pg_terminate_backend` gives the
    /// same error as a shutdown, but a server that is shutting down accepts no login.
    fn note_login(&self, held_until: u64) {
        let confirmed = self.confirmed_until.load(Ordering::Acquire);
        if confirmed < held_until
            && self
                .held_until
                .compare_exchange(held_until, confirmed, Ordering::AcqRel, Ordering::Acquire)
                .is_ok()
        {
            tracing::info!("the primary accepts connections; no longer holding calls");
        }
        self.may_hold.store(true, Ordering::Release);
    }

    /// Makes a refusal transient if the process has just started, or at most one host was up a moment ago.
    fn excuse(&self, mut error: ServerError, hosts_up: usize, now: Mono) -> ServerError {
        if hosts_up <= 1 || error.is_transient() || self.excused_until.load(Ordering::Acquire) == 0 {
            self.excused_until.store((now + BOOTSTRAP_MAX).0, Ordering::Release);
        }
        if !error.is_transient() && now.0 < self.excused_until.load(Ordering::Acquire) {
            error.kind = ServerErrorKind::Starting;
        }
        error
    }

    /// For how much longer calls wait for a new primary instead of failing.
    pub(in crate::sql::postgres) fn hold_left(&self, now: Mono) -> Duration {
        Mono(self.held_until.load(Ordering::Acquire)).since(now)
    }
}

impl Server {
    /// Connects to the writable host with the highest timeline.
    pub(super) async fn connect_primary(
        &self,
        primary: &Primary,
        clock: &dyn Clock,
    ) -> Result<Opened, ServerError> {
        let mut changes = primary.known.subscribe();
        // Each further round needs a promotion, or another thread's first connection.
        loop {
            let known = *changes.borrow_and_update();
            let held_until = primary.held_until.load(Ordering::Acquire);
            let search = async {
                match known {
                    Some(known) => self.race_hosts(known, primary, clock).await,
                    None => self.compare_hosts(primary, clock).await,
                }
            };
            let is_newer = |new: &Option<Known>| new.map(|new| new.timeline) > known.map(|old| old.timeline);
            let promoted = async { drop(changes.wait_for(is_newer).await) };
            if let Either::Left((found, _)) = select(pin!(search), pin!(promoted)).await {
                let (host, opened) = found.inspect_err(|_| primary.confirm_hold())?;
                self.record(primary, Known { host, timeline: opened.2 }, clock.now());
                primary.note_login(held_until);
                return Ok(opened);
            }
        }
    }

    /// Waits for every host. Of equal timelines, as behind several poolers, the first in the URL wins.
    async fn compare_hosts(
        &self,
        primary: &Primary,
        clock: &dyn Clock,
    ) -> Result<(usize, Opened), ServerError> {
        let (mut best, mut errors) = (None::<(usize, Opened)>, Vec::new());
        let attempts = (0..self.settings.hosts.len()).map(|host| self.connect_writable(host));
        for (host, attempt) in join_all(attempts).await.into_iter().enumerate() {
            match attempt {
                Ok(opened) if best.as_ref().is_none_or(|(_, best)| opened.2 > best.2) => {
                    best = Some((host, opened));
                }
                Ok(_) => {}
                Err(error) => errors.push(error),
            }
        }
        let hosts_up = errors.iter().filter(|error| error.kind == ServerErrorKind::Refused).count();
        best.ok_or_else(|| primary.excuse(self.most_informative(errors), hosts_up, clock.now()))
    }

    /// Takes the first writable host that is not superseded, and usually contacts only the known one.
    async fn race_hosts(
        &self,
        known: Known,
        primary: &Primary,
        clock: &dyn Clock,
    ) -> Result<(usize, Opened), ServerError> {
        let attempt = |host| async move { (host, self.connect_writable(host).await) };
        let mut attempts: FuturesUnordered<_> = [attempt(known.host)].into_iter().collect();
        let mut ended = timeout(HEAD_START, attempts.next()).await.ok().flatten();
        let skipped = primary.standbys.load(Ordering::Acquire);
        let others =
            (0..self.settings.hosts.len()).filter(|host| *host != known.host && skipped & bit(*host) == 0);
        attempts.extend(others.map(attempt));
        let (mut errors, mut has_superseded) = (Vec::new(), false);
        while let Some((host, result)) = if ended.is_some() { ended.take() } else { attempts.next().await } {
            match result {
                Ok(opened) if primary.supersedes(opened.2) => has_superseded = true,
                Ok(opened) => return Ok((host, opened)),
                Err(error) => {
                    if let Some(cause) = error.source.downcast_ref().filter(|_| host == known.host) {
                        primary.note(cause, clock.now());
                    }
                    errors.push(error);
                }
            }
        }
        if has_superseded {
            let advice = "only a former primary accepts writes; start the current one, or restart Seawall to use the former";
            let detail = format!("the primary was last seen on timeline {}", primary.timeline());
            return Err(self.error(ServerErrorKind::Starting, advice, detail.into()));
        }
        Err(self.most_informative(errors))
    }

    async fn connect_writable(&self, host: usize) -> Result<Opened, ServerError> {
        let (client, mut connection) = self.connect_host(&self.settings.hosts[host]).await?;
        let limit = self.settings.connect_timeout.saturating_add(self.settings.slow_login_grace);
        let timeline = self.timeline_of(&client, &mut connection, limit).await?;
        Ok((client, connection, timeline.unwrap_or(0)))
    }

    /// `None` for a standby, and 0 for a server that lacks the functions or forbids them.
    async fn timeline_of(
        &self,
        client: &Client,
        connection: &mut Connection,
        limit: Duration,
    ) -> Result<Option<i64>, ServerError> {
        let query = pin!(client.simple_query(TIMELINE));
        match timeout(limit, select(query, connection)).await {
            Ok(Either::Left((Ok(messages), _))) => {
                let timeline = messages.iter().find_map(|message| match message {
                    SimpleQueryMessage::Row(row) => row.get(0)?.parse().ok(),
                    _ => None,
                });
                Ok(timeline)
            }
            Ok(Either::Left((Err(error), _))) => match error.code().map(|code| &code.code()[..2]) {
                Some("0A" | "42" | "55") => Ok(Some(0)),
                _ => Err(self.classify(error)),
            },
            Ok(Either::Right(_)) | Err(_) => Err(self.no_response()),
        }
    }

    fn record(&self, primary: &Primary, found: Known, now: Mono) {
        primary.known.send_if_modified(|known| {
            if known.is_some_and(|known| known.timeline > found.timeline) {
                return false;
            }
            let old = known.replace(found);
            if old.is_some_and(|old| old.timeline < found.timeline) {
                primary.note_promotion(now);
                let (host, timeline) = (&self.settings.hosts[found.host].name, found.timeline);
                tracing::warn!(server = %self, host, timeline, "a standby was promoted; using it as the primary");
            }
            old.is_none_or(|old| (old.host, old.timeline) != (found.host, found.timeline))
        });
    }

    /// Keeps a connection to every host but the primary, and records a promotion there. Never returns, unless the URL
    /// has only one host.
    pub(in crate::sql::postgres) async fn watch_standbys(&self, clock: &dyn Clock) {
        let Some(primary) = self.primary() else { return };
        let any = Server { target: TargetSessionAttrs::Any, ..self.clone() };
        join_all((0..self.settings.hosts.len()).map(|host| any.watch_host(host, primary, clock))).await;
    }

    async fn watch_host(&self, host: usize, primary: &Primary, clock: &dyn Clock) -> Infallible {
        let is_other = |known: &Option<Known>| known.is_some_and(|known| known.host != host);
        loop {
            drop(primary.known.subscribe().wait_for(is_other).await);
            // Callers report a host that cannot be used when they need it.
            if let Ok((client, mut connection)) = self.connect_host(&self.settings.hosts[host]).await {
                let mut mark = None;
                while let Ok(timeline) =
                    self.timeline_of(&client, &mut connection, self.settings.connect_timeout).await
                {
                    mark = timeline
                        .is_none()
                        .then(|| mark.take().unwrap_or_else(|| StandbyMark::new(primary, host)));
                    if let Some(timeline) = timeline.filter(|timeline| *timeline > primary.timeline()) {
                        self.record(primary, Known { host, timeline }, clock.now());
                    }
                    if !is_other(&primary.known.borrow()) {
                        break;
                    }
                    let is_held = !primary.hold_left(clock.now()).is_zero();
                    sleep(if is_held { WATCH_EVERY_HELD } else { WATCH_EVERY }).await;
                }
            }
            sleep(RECONNECT_PAUSE).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn promotion_extends_a_hold_and_starts_none() {
        let at = |second| Mono(0) + Duration::from_secs(second);
        for (promoted_at, left) in [(3, 2), (5, 0)] {
            let primary = Primary { held_until: AtomicU64::new(at(5).0), ..Primary::default() };
            primary.note_promotion(at(promoted_at));
            assert_eq!(primary.hold_left(at(6)), Duration::from_secs(left), "promoted at {promoted_at} s");
        }
    }

    #[test]
    fn login_ends_only_an_earlier_unconfirmed_hold() {
        let until = (Mono(0) + HOLD_MAX).0;
        let left_after = |event: fn(&Primary), before_login| {
            let primary = Primary { held_until: AtomicU64::new(until), ..Primary::default() };
            event(&primary);
            primary.note_login(before_login);
            primary.hold_left(Mono(0))
        };
        assert_eq!(left_after(|_| (), until), Duration::ZERO);
        assert_eq!(left_after(|_| (), 0), HOLD_MAX);
        assert_eq!(left_after(Primary::confirm_hold, until), HOLD_MAX);
        assert_eq!(left_after(|primary| primary.note_promotion(Mono(0)), until), HOLD_MAX);
    }

    #[test]
    fn rejected_login_is_final_only_once_a_second_host_is_up() {
        let primary = Primary::default();
        for (second, hosts_up, is_transient) in
            [(0, 1, true), (600, 1, true), (601, 2, true), (611, 2, false)]
        {
            let kind = ServerErrorKind::Refused;
            let error = ServerError { server: String::new(), advice: "", source: "no role".into(), kind };
            let now = Mono(0) + Duration::from_secs(second);
            assert_eq!(primary.excuse(error, hosts_up, now).is_transient(), is_transient, "at {second} s");
        }
    }
}
