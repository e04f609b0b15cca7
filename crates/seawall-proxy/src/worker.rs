//! A worker thread: one event loop, and the state that its connections share.

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use seawall_net::host::{End, Fault, Host};
use seawall_net::tasks::Tasks;
use seawall_policy::{Clock, Mono};
use tokio::sync::{Notify, mpsc, watch};

use crate::engine::Socket;
use crate::fields::Fields;
use crate::handler::Handler;
use crate::l4::udp;
use crate::listener::{self, Frontend};
use crate::pipe::Pipes;
use crate::spool::Space;
use crate::turns::{CLOSES_PER_TURN, HANDSHAKES_PER_TURN, Turns};
use crate::upstream::Pool;

/// How often idle backend connections are checked and the event loop's delay is sampled.
const TICK: Duration = Duration::from_millis(250);
const TICKS_PER_REPORT: usize = 4;
/// How often an idle worker looks for what it is not woken for: a UDP socket, or a background request's connection.
const IDLE_PAUSE: Duration = Duration::from_secs(30);
/// Minimum time between a worker's warnings.
const WARN_INTERVAL: Duration = Duration::from_secs(10);

thread_local! {
    static CURRENT: RefCell<Weak<Worker>> = const { RefCell::new(Weak::new()) };
}

/// Client connections and what they use, over all workers.
#[derive(Debug, Default)]
pub(crate) struct Connections {
    pub(crate) open: AtomicUsize,
    pub(crate) max: AtomicUsize,
    pub(crate) pipes: AtomicUsize,
    pub(crate) pipes_max: AtomicUsize,
    /// Listening UDP sockets, which share the limit on sessions.
    pub(crate) udp_sockets: AtomicUsize,
    pub(crate) spool_space: Space,
}

/// A socket for a worker to serve.
pub(crate) struct Listen {
    pub(crate) socket: Socket,
    pub(crate) settings: watch::Receiver<Option<Arc<Frontend>>>,
}

pub(crate) struct Worker {
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) tasks: Tasks,
    pub(crate) pool: Pool,
    pub(crate) pipes: Pipes,
    pub(crate) handshakes: Turns,
    pub(crate) closes: Turns,
    pub(crate) connections: Arc<Connections>,
    /// This worker's own client connections over TCP.
    pub(crate) clients: Cell<usize>,
    /// Notified when that number leaves 0.
    pub(crate) first_client: Notify,
    /// Cloned by each connection that keeps its request state between requests, to count them.
    pub(crate) warm: Rc<()>,
    /// Cloned by each buffered response, to count them.
    pub(crate) spools: Rc<()>,
    /// Bytes of buffered request bodies.
    pub(crate) buffered: Rc<Cell<usize>>,
    /// The current `Date` value, and until when it holds.
    date: RefCell<(String, Mono)>,
    quiet_until: Cell<Mono>,
}

impl Worker {
    /// The worker that runs on this thread.
    pub(crate) fn current() -> Option<Rc<Worker>> {
        CURRENT.with_borrow(Weak::upgrade)
    }

    pub(crate) fn has_room(&self) -> bool {
        self.connections.open.load(Ordering::Relaxed) < self.connections.max.load(Ordering::Relaxed)
    }

    /// Whether there is nothing to sweep or to measure. UDP traffic needs no connection.
    fn is_idle(&self) -> bool {
        self.clients.get() == 0
            && self.pool.is_empty()
            && self.connections.udp_sockets.load(Ordering::Relaxed) == 0
    }

    pub(crate) fn may_warn(&self) -> bool {
        let now = self.clock.now();
        let may_warn = now >= self.quiet_until.get();
        if may_warn {
            self.quiet_until.set(now + WARN_INTERVAL);
        }
        may_warn
    }

    /// Adds `Date` (RFC 9110 §6.6.1) and `Server` to a response that lacks them.
    pub(crate) fn add_default_fields(&self, fields: &mut Fields, now: Mono) {
        if !fields.contains("date") {
            let mut date = self.date.borrow_mut();
            if now >= date.1 {
                let wall = u64::try_from(self.clock.wall().0).unwrap_or(0);
                let text = httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_millis(wall));
                *date = (text, now + Duration::from_millis(1000 - wall % 1000));
            }
            fields.push("date", &date.0);
        }
        if !fields.contains("server") {
            fields.push("server", "seawall");
        }
    }
}

/// Runs until `commands` closes. Connections that are still open then are dropped.
pub(crate) async fn run<H: Handler>(
    host: Host,
    connections: Arc<Connections>,
    handler: H,
    mut commands: mpsc::Receiver<Listen>,
) {
    let Host { clock, tasks, .. } = host;
    let (pool, date, quiet_until) = (Pool::new(tasks.clone()), RefCell::default(), Cell::default());
    let pipes = Pipes::new(connections.clone());
    let worker = Rc::new(Worker {
        clock,
        tasks,
        pool,
        pipes,
        handshakes: Turns::new(HANDSHAKES_PER_TURN),
        closes: Turns::new(CLOSES_PER_TURN),
        connections,
        clients: Cell::new(0),
        first_client: Notify::new(),
        warm: Rc::new(()),
        spools: Rc::new(()),
        buffered: Rc::default(),
        date,
        quiet_until,
    });
    CURRENT.set(Rc::downgrade(&worker));

    let handler = Rc::new(handler);
    let listening = async {
        while let Some(Listen { socket, settings }) = commands.recv().await {
            let (tasks, own_worker, handler) = (worker.tasks.clone(), worker.clone(), handler.clone());
            worker.tasks.local("proxy-accept", async move {
                let served = match socket {
                    Socket::Tcp(socket) => listener::run(own_worker, handler, socket, settings).await,
                    Socket::Udp(socket) => udp::run(own_worker, handler, socket, settings).await,
                };
                if let Err(error) = served {
                    tasks.finish(End::Failed(Fault::because("a listening socket failed", error)));
                }
            });
        }
    };
    tokio::select! {
        () = listening => {}
        () = maintain(&worker, &*handler) => {}
    }
}

/// Sweeps the pools, and reports the smallest timer delay of each second: a standing queue, not a burst.
async fn maintain(worker: &Worker, handler: &impl Handler) {
    loop {
        let mut wait = Duration::MAX;
        for _ in 0..TICKS_PER_REPORT {
            let due = worker.clock.now() + TICK;
            tokio::time::sleep(TICK).await;
            let now = worker.clock.now();
            wait = wait.min(now.since(due));
            worker.pool.sweep(now);
        }
        worker.pipes.sweep();

        if worker.is_idle() {
            // The last report stays in force.
            handler.on_queue_wait(Duration::ZERO);
            _ = tokio::time::timeout(IDLE_PAUSE, worker.first_client.notified()).await;
        } else {
            handler.on_queue_wait(wait);
        }
    }
}
