//! Event loops for RESP connections: dedicated threads that poll connections directly from epoll events.
//!
//! ## Why not the tokio runtime
//!
//! A command served from memory costs 6 µs in the kernel and less than 1 µs in our code. Going through the
//! runtime would add 0.8 µs for its queues, its clock and work stealing. That cost is paid per request,
//! because clients that wait for each reply rarely deliver two at once. An event loop just polls the
//! connections that the kernel reports as ready.
//!
//! Everything else still uses the runtime: it wakes a command that waits for a timer, a database or another
//! task, and the waker notifies the event loop.
//!
//! ## Rounds
//!
//! Connections that are ready together are all read, then all served, then all written. Each phase runs a lot
//! of code, which stays in the CPU caches this way, and clients are woken once for many replies. A round
//! never waits to fill up. The threads that it passes work to are woken once, at its end.
//!
//! ## Limits
//!
//! Connections do not migrate between event loops. A new one goes to the loop with the fewest connections.

use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use mio::{Events, Interest, Token};
use slab::Slab;
use tokio::sync::oneshot;

use super::stream::{BufferPool, ROUND_MAX, Socket, Stream};
use crate::host::{End, Fault};
use crate::tasks::Tasks;
use crate::wake_batch;

const EVENTS_MAX: usize = 1024;
/// The token of the inbox waker. Connection tokens count up from 0.
const INBOX: Token = Token(usize::MAX);

type ConnectionFuture = Pin<Box<dyn Future<Output = ()>>>;
/// Creates a connection's future on the event loop's thread.
type StartFn = Box<dyn FnOnce(Stream) -> ConnectionFuture + Send>;

/// The event loops of a port. Dropping this stops them and closes their connections.
pub(super) struct EventLoops(Vec<Arc<LoopHandle>>);

/// The part of an event loop that other threads share.
struct LoopHandle {
    inbox: Mutex<Inbox>,
    /// A sender sets this and then reads `is_sleeping`. The loop does the reverse, so one of them sees the other.
    has_messages: AtomicBool,
    /// Only a loop that may be waiting for events takes a system call to wake.
    is_sleeping: AtomicBool,
    waker: mio::Waker,
    open: AtomicUsize,
}

/// Messages for an event loop. Bounded by one entry per connection.
#[derive(Default)]
struct Inbox {
    accepted: Vec<(std::net::TcpStream, StartFn)>,
    woken: Vec<usize>,
    /// Probes that measure the loop's queueing delay.
    probes: Vec<oneshot::Sender<()>>,
    is_shutdown: bool,
}

impl EventLoops {
    /// Starts `count` event loops, one thread each. If one fails, the system ends.
    ///
    /// # Errors
    /// The kernel cannot allocate another file descriptor.
    pub(super) fn start(count: usize, tasks: &Tasks) -> io::Result<EventLoops> {
        let mut loops = EventLoops(Vec::with_capacity(count));
        for _ in 0..count {
            let poll = mio::Poll::new()?;
            let waker = mio::Waker::new(poll.registry(), INBOX)?;
            let handle = Arc::new(LoopHandle {
                inbox: Mutex::default(),
                has_messages: AtomicBool::new(false),
                is_sleeping: AtomicBool::new(false),
                waker,
                open: AtomicUsize::new(0),
            });
            loops.0.push(handle.clone());
            let supervisor = tasks.clone();
            tasks.critical("resp-event-loop", async move {
                let result = supervisor.blocking(move || {
                    EventLoop { poll, handle, connections: Slab::new(), pool: BufferPool::default() }.run()
                });
                let fault = match result.await {
                    Ok(Ok(())) => return,
                    Ok(Err(error)) => Fault::because("cannot poll RESP connections", error),
                    Err(panicked) => Fault::because("a RESP event loop panicked", panicked),
                };
                supervisor.finish(End::Failed(fault));
            });
        }
        Ok(loops)
    }

    /// Assigns the stream to the loop with the fewest connections, which calls `start` and polls the future
    /// to completion.
    pub(super) fn serve<F: Future<Output = ()> + 'static>(
        &self,
        stream: std::net::TcpStream,
        start: impl FnOnce(Stream) -> F + Send + 'static,
    ) {
        let Some(handle) = self.0.iter().min_by_key(|handle| handle.open.load(Ordering::Relaxed)) else {
            return;
        };
        handle.open.fetch_add(1, Ordering::Relaxed);
        let start: StartFn = Box::new(|stream| Box::pin(start(stream)));
        handle.notify(|inbox| inbox.accepted.push((stream, start)));
    }

    /// Sends a probe to every event loop that has connections, and waits until all have processed it.
    pub(super) async fn probe(&self) {
        let send_probe = |handle: &Arc<LoopHandle>| {
            let (probe_tx, probe_rx) = oneshot::channel();
            handle.notify(|inbox| inbox.probes.push(probe_tx));
            probe_rx
        };
        let in_use = self.0.iter().filter(|handle| handle.open.load(Ordering::Relaxed) > 0);
        let receivers: Vec<_> = in_use.map(send_probe).collect();
        for probe_rx in receivers {
            // An event loop stops only with its port or the whole system.
            drop(probe_rx.await);
        }
    }
}

impl Drop for EventLoops {
    fn drop(&mut self) {
        self.0.iter().for_each(|handle| handle.notify(|inbox| inbox.is_shutdown = true));
    }
}

impl LoopHandle {
    fn notify(self: &Arc<Self>, update: impl FnOnce(&mut Inbox)) {
        update(&mut self.inbox.lock().unwrap_or_else(PoisonError::into_inner));
        self.has_messages.store(true, Ordering::SeqCst);
        self.wake_if_sleeping();
    }

    fn wake_if_sleeping(self: &Arc<Self>) {
        if self.is_sleeping.load(Ordering::SeqCst) {
            wake_batch::wake(self.clone().into());
        }
    }
}

impl Wake for LoopHandle {
    fn wake(self: Arc<Self>) {
        if self.has_messages.load(Ordering::SeqCst)
            && self.is_sleeping.swap(false, Ordering::SeqCst)
            && let Err(error) = self.waker.wake()
        {
            // Not expected: the descriptor lives as long as `self`.
            tracing::error!(%error, "cannot wake a RESP event loop");
        }
    }
}

struct ConnectionWaker {
    handle: Arc<LoopHandle>,
    id: usize,
    /// A wake-up is queued and not yet processed.
    is_queued: AtomicBool,
}

impl Wake for ConnectionWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.is_queued.swap(true, Ordering::AcqRel) {
            // The thread that queued it may still hold the wake-up, and be stuck on a disk.
            self.handle.wake_if_sleeping();
        } else {
            self.handle.notify(|inbox| inbox.woken.push(self.id));
        }
    }
}

struct Entry {
    future: ConnectionFuture,
    socket: Rc<Socket>,
    wake_state: Arc<ConnectionWaker>,
    waker: Waker,
}

/// The state owned by an event loop's thread.
struct EventLoop {
    poll: mio::Poll,
    handle: Arc<LoopHandle>,
    /// Keyed by the id used as the epoll token and by wakers.
    connections: Slab<Entry>,
    pool: BufferPool,
}

impl EventLoop {
    fn run(mut self) -> io::Result<()> {
        let (mut events, mut ready) = (Events::with_capacity(EVENTS_MAX), Vec::with_capacity(EVENTS_MAX));
        loop {
            match self.wait(&mut events) {
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                done => done?,
            }
            for event in &events {
                if let Some(entry) = self.connections.get(event.token().0) {
                    entry.socket.on_event(event);
                    ready.push(event.token().0);
                }
            }
            self.serve(&ready);
            ready.clear();
            if self.handle.has_messages.swap(false, Ordering::SeqCst) && !self.process_inbox() {
                return Ok(());
            }
        }
    }

    /// Collects events, and waits for one unless the inbox has messages.
    fn wait(&mut self, events: &mut Events) -> io::Result<()> {
        self.handle.is_sleeping.store(true, Ordering::SeqCst);
        let timeout = self.handle.has_messages.load(Ordering::SeqCst).then_some(Duration::ZERO);
        let result = self.poll.poll(events, timeout);
        self.handle.is_sleeping.store(false, Ordering::SeqCst);
        result
    }

    /// Processes the inbox. Returns false on shutdown.
    fn process_inbox(&mut self) -> bool {
        let inbox = std::mem::take(&mut *self.handle.inbox.lock().unwrap_or_else(PoisonError::into_inner));
        if inbox.is_shutdown {
            return false;
        }
        for id in &inbox.woken {
            if let Some(entry) = self.connections.get(*id) {
                // Re-arm the waker. Use a swap, not a store: a store could be reordered after the poll below,
                // and a wake-up in between would be lost.
                entry.wake_state.is_queued.swap(false, Ordering::AcqRel);
            }
        }
        self.serve(&inbox.woken);
        inbox.accepted.into_iter().for_each(|(stream, start)| self.register(stream, start));
        for probe_tx in inbox.probes {
            // The prober may have stopped waiting.
            let _ = probe_tx.send(());
        }
        true
    }

    fn register(&mut self, stream: std::net::TcpStream, start: StartFn) {
        let slot = self.connections.vacant_entry();
        let id = slot.key();
        let mut socket = mio::net::TcpStream::from_std(stream);
        let interest = Interest::READABLE | Interest::WRITABLE;
        if let Err(error) = self.poll.registry().register(&mut socket, Token(id), interest) {
            tracing::warn!(%error, "cannot register a RESP connection for polling; closing it");
            self.handle.open.fetch_sub(1, Ordering::Relaxed);
            return;
        }
        let socket = Rc::new(Socket::new(socket));
        let wake_state =
            Arc::new(ConnectionWaker { handle: self.handle.clone(), id, is_queued: AtomicBool::new(false) });
        let future = start(Stream(socket.clone()));
        slot.insert(Entry { future, socket, waker: wake_state.clone().into(), wake_state });
        self.serve(&[id]);
    }

    /// Polls these connections in rounds. An id may have been reused by a new connection; a spurious poll is
    /// harmless.
    fn serve(&mut self, ready: &[usize]) {
        for round in ready.chunks(ROUND_MAX) {
            wake_batch::run(|| self.serve_round(round));
        }
    }

    fn serve_round(&mut self, round: &[usize]) {
        // Batching gains nothing for a single connection.
        if round.len() > 1 {
            for entry in round.iter().filter_map(|id| self.connections.get(*id)) {
                entry.socket.begin_round(&mut self.pool);
            }
        }
        round.iter().for_each(|id| self.poll_connection(*id));
        for entry in round.iter().filter_map(|id| self.connections.get(*id)) {
            entry.socket.end_round(&mut self.pool);
        }
    }

    fn poll_connection(&mut self, id: usize) {
        let Some(entry) = self.connections.get_mut(id) else { return };
        if entry.future.as_mut().poll(&mut Context::from_waker(&entry.waker)).is_ready() {
            self.connections.remove(id);
            self.handle.open.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::task::Poll;
    use std::thread::{self, ThreadId};

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};
    use tokio::runtime::Handle;
    use tokio::sync::mpsc;

    use super::*;

    /// A client socket and the server's end of its connection.
    async fn pair() -> (TcpStream, std::net::TcpStream) {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        (client, listener.accept().await.unwrap().0.into_std().unwrap())
    }

    async fn echo(stream: Stream) {
        let mut buffer = [0; 4];
        poll_fn(|_| {
            loop {
                match stream.read(&mut buffer) {
                    Poll::Ready(Ok(0) | Err(_)) => return Poll::Ready(()),
                    Poll::Ready(Ok(bytes)) => assert!(stream.write(&buffer[..bytes]).is_ready()),
                    Poll::Pending => return Poll::Pending,
                }
            }
        })
        .await;
    }

    #[tokio::test]
    async fn reads_split_input_until_end_of_stream() {
        let loops = EventLoops::start(1, &Tasks::new(Handle::current())).unwrap();
        let (mut client, stream) = pair().await;
        // Some input arrives before the connection is registered.
        client.write_all(b"abcdefgh").await.unwrap();
        loops.serve(stream, echo);
        client.write_all(b"ijk").await.unwrap();
        client.shutdown().await.unwrap();
        let mut received = Vec::new();
        client.read_to_end(&mut received).await.unwrap();
        assert_eq!(received, b"abcdefghijk");
    }

    #[tokio::test]
    async fn connections_in_one_round_get_their_own_replies() {
        let loops = EventLoops::start(1, &Tasks::new(Handle::current())).unwrap();
        let mut clients = Vec::new();
        for _ in 0..2 * ROUND_MAX + 1 {
            let (client, stream) = pair().await;
            loops.serve(stream, echo);
            clients.push(client);
        }
        // Block the event loop until all clients have written.
        let (tx, rx) = std::sync::mpsc::channel::<()>();
        loops.serve(pair().await.1, |_| async move { rx.recv().unwrap() });
        for (n, client) in clients.iter_mut().enumerate() {
            client.write_u64(n as u64).await.unwrap();
            if n % 3 == 0 {
                client.shutdown().await.unwrap();
            }
        }
        tx.send(()).unwrap();
        for (n, client) in clients.iter_mut().enumerate() {
            assert_eq!(client.read_u64().await.unwrap(), n as u64);
        }
    }

    #[tokio::test]
    async fn new_connection_goes_to_least_loaded_loop() {
        let loops = EventLoops::start(2, &Tasks::new(Handle::current())).unwrap();
        let (tx, mut threads) = mpsc::channel::<ThreadId>(1);
        let mut clients = Vec::new();
        let mut thread_ids = Vec::new();
        for _ in 0..4 {
            let (client, stream) = pair().await;
            let tx = tx.clone();
            loops.serve(stream, move |stream| async move {
                tx.send(thread::current().id()).await.unwrap();
                echo(stream).await;
            });
            clients.push(client);
            thread_ids.push(threads.recv().await.unwrap());
        }
        assert_eq!((thread_ids[0], thread_ids[1]), (thread_ids[2], thread_ids[3]));
        assert_ne!(thread_ids[0], thread_ids[1]);
        // A closed connection no longer counts.
        let mut closed = clients.remove(1);
        closed.shutdown().await.unwrap();
        assert_eq!(closed.read(&mut [0]).await.unwrap(), 0);
        while loops.0[1].open.load(Ordering::Relaxed) > 1 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    #[tokio::test]
    async fn runtime_wakes_a_waiting_connection() {
        let loops = EventLoops::start(1, &Tasks::new(Handle::current())).unwrap();
        let (mut client, stream) = pair().await;
        let (tx, rx) = oneshot::channel::<u8>();
        loops.serve(stream, |stream| async move {
            tokio::time::sleep(Duration::from_millis(1)).await;
            let byte = rx.await.unwrap();
            assert!(stream.write(&[byte]).is_ready());
        });
        tx.send(7).unwrap();
        assert_eq!(client.read_u8().await.unwrap(), 7);
        assert_eq!(client.read(&mut [0]).await.unwrap(), 0, "the connection is closed");
    }

    #[tokio::test]
    async fn probe_wakes_no_loop_without_connections() {
        let loops = EventLoops::start(2, &Tasks::new(Handle::current())).unwrap();
        let probe = std::pin::pin!(loops.probe());
        assert!(probe.poll(&mut Context::from_waker(Waker::noop())).is_ready());
    }

    #[tokio::test]
    async fn probe_completes_after_earlier_work() {
        let loops = EventLoops::start(2, &Tasks::new(Handle::current())).unwrap();
        loops.probe().await;
        let (mut client, stream) = pair().await;
        let (tx, rx) = std::sync::mpsc::channel::<()>();
        loops.serve(stream, |stream| async move {
            // Blocking the thread simulates an overloaded loop.
            rx.recv().unwrap();
            assert!(stream.write(b"a").is_ready());
        });
        let early = tokio::time::timeout(Duration::from_millis(20), loops.probe()).await;
        assert!(early.is_err());
        tx.send(()).unwrap();
        loops.probe().await;
        assert_eq!(client.read_u8().await.unwrap(), b'a');
    }

    #[tokio::test]
    async fn dropping_the_loops_closes_their_connections() {
        let loops = EventLoops::start(2, &Tasks::new(Handle::current())).unwrap();
        let (mut client, stream) = pair().await;
        loops.serve(stream, echo);
        client.write_all(b"a").await.unwrap();
        assert_eq!(client.read_u8().await.unwrap(), b'a');
        drop(loops);
        assert_eq!(client.read(&mut [0]).await.unwrap_or_default(), 0);
    }
}
