//! Threads that serve connections: what the kernel has for one goes to it at once.
//!
//! ## Why not the runtime's
//!
//! A command that memory answers takes the kernel 6 µs and us less than one. The runtime's way from an event to a task
//! and back to waiting would take another 0.8 µs: its queues, its clock and its look for other work, for each request
//! anew, since clients who wait for answers rarely have two of them arrive together. A lane asks the kernel and polls
//! the connections that it names.
//!
//! Everything else is the runtime's as ever: a command that waits (for a timer, a database, another task) is woken by
//! it, and its waker tells the lane.
//!
//! ## Rounds
//!
//! Connections that are ready together are all read, then all served, then all written. Each of the three runs through
//! much code, which stays in the processor's caches this way, and clients are woken once for many answers. Nobody waits
//! for a round to fill.
//!
//! ## What is absent
//!
//! No moving from a busy lane to an idle one. New connections go to the lane that has the fewest.

use std::future::Future;
use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Wake, Waker};

use mio::{Events, Interest, Token};
use slab::Slab;
use tokio::sync::oneshot;

use super::stream::{Pool, ROUND_MAX, Socket, Stream};
use crate::host::{End, Fault};
use crate::tasks::Tasks;

/// Events taken from the kernel at a time.
const EVENTS: usize = 1024;
/// Under this number a lane hears that it has mail; connections count up from 0.
const MAIL: Token = Token(usize::MAX);

/// Serves a connection until it ends.
type Serving = Pin<Box<dyn Future<Output = ()>>>;
/// Begins to, on the lane's own thread.
type Begin = Box<dyn FnOnce(Stream) -> Serving + Send>;

/// The lanes of a port. They end when this is dropped, and their connections with them.
pub(super) struct Lanes(Vec<Arc<Lane>>);

/// What others know of a lane.
struct Lane {
    mail: Mutex<Mail>,
    bell: mio::Waker,
    /// Connections it has.
    open: AtomicUsize,
}

/// What a lane has not looked at yet: no more than a place for each connection.
#[derive(Default)]
struct Mail {
    arrived: Vec<(std::net::TcpStream, Begin)>,
    woken: Vec<usize>,
    /// Ask only how long it takes to be seen.
    waiting: Vec<oneshot::Sender<()>>,
    is_over: bool,
}

impl Lanes {
    /// So many threads, each a lane. One that fails ends the system.
    ///
    /// # Errors
    /// The kernel has no room for another descriptor.
    pub(super) fn start(count: usize, tasks: &Tasks) -> io::Result<Lanes> {
        let mut lanes = Lanes(Vec::with_capacity(count));
        for _ in 0..count {
            let poll = mio::Poll::new()?;
            let bell = mio::Waker::new(poll.registry(), MAIL)?;
            let lane = Arc::new(Lane { mail: Mutex::default(), bell, open: AtomicUsize::new(0) });
            lanes.0.push(lane.clone());
            let watching = tasks.clone();
            tasks.vital("resp-lane", async move {
                let ended = watching
                    .blocking(move || Thread { poll, lane, all: Slab::new(), pool: Pool::default() }.run());
                let fault = match ended.await {
                    Ok(Ok(())) => return,
                    Ok(Err(error)) => Fault::because("cannot hear of RESP connections", error),
                    Err(panicked) => Fault::because("cannot go on serving RESP connections", panicked),
                };
                watching.finish(End::Failed(fault));
            });
        }
        Ok(lanes)
    }

    /// Has `begin` called with the stream, and what it gives polled until it ends.
    pub(super) fn serve<F: Future<Output = ()> + 'static>(
        &self,
        stream: std::net::TcpStream,
        begin: impl FnOnce(Stream) -> F + Send + 'static,
    ) {
        let Some(lane) = self.0.iter().min_by_key(|lane| lane.open.load(Ordering::Relaxed)) else { return };
        lane.open.fetch_add(1, Ordering::Relaxed);
        let begin: Begin = Box::new(|stream| Box::pin(begin(stream)));
        lane.tell(|mail| mail.arrived.push((stream, begin)));
    }

    /// Returns when every lane has come to what it is given now.
    pub(super) async fn come_round(&self) {
        let ask = |lane: &Arc<Lane>| {
            let (seen, is_seen) = oneshot::channel();
            lane.tell(|mail| mail.waiting.push(seen));
            is_seen
        };
        let asked: Vec<_> = self.0.iter().map(ask).collect();
        for is_seen in asked {
            // A lane only ends with its port, or with the whole system.
            drop(is_seen.await);
        }
    }
}

impl Drop for Lanes {
    fn drop(&mut self) {
        self.0.iter().for_each(|lane| lane.tell(|mail| mail.is_over = true));
    }
}

impl Lane {
    fn tell(&self, what: impl FnOnce(&mut Mail)) {
        what(&mut self.mail.lock().unwrap_or_else(PoisonError::into_inner));
        if let Err(error) = self.bell.wake() {
            // Its descriptor is open for as long as we are here.
            tracing::error!(%error, "a RESP lane does not hear that there is something to do");
        }
    }
}

/// Tells a lane to poll one of its connections.
struct Caller {
    lane: Arc<Lane>,
    id: usize,
    /// The lane was told, and has not looked yet.
    has_called: AtomicBool,
}

impl Wake for Caller {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.has_called.swap(true, Ordering::AcqRel) {
            self.lane.tell(|mail| mail.woken.push(self.id));
        }
    }
}

/// A connection and how it is told of what happens.
struct Served {
    serving: Serving,
    socket: Rc<Socket>,
    caller: Arc<Caller>,
    waker: Waker,
}

/// A lane at work.
struct Thread {
    poll: mio::Poll,
    lane: Arc<Lane>,
    /// By the number under which the kernel and wakers know each.
    all: Slab<Served>,
    pool: Pool,
}

impl Thread {
    fn run(mut self) -> io::Result<()> {
        let (mut events, mut ready) = (Events::with_capacity(EVENTS), Vec::with_capacity(EVENTS));
        loop {
            match self.poll.poll(&mut events, None) {
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                done => done?,
            }
            let mut has_mail = false;
            for event in &events {
                has_mail |= event.token() == MAIL;
                if let Some(served) = self.all.get(event.token().0) {
                    served.socket.hear(event);
                    ready.push(event.token().0);
                }
            }
            self.serve(&ready);
            ready.clear();
            if has_mail && !self.read_mail() {
                return Ok(());
            }
        }
    }

    /// False when all is over.
    fn read_mail(&mut self) -> bool {
        let mail = std::mem::take(&mut *self.lane.mail.lock().unwrap_or_else(PoisonError::into_inner));
        if mail.is_over {
            return false;
        }
        for id in &mail.woken {
            if let Some(served) = self.all.get(*id) {
                // What happens from now on is worth another call. Swapped, not stored: a store could still be on its way
                // while the connection looks, and whoever comes between would think that it was called already.
                served.caller.has_called.swap(false, Ordering::AcqRel);
            }
        }
        self.serve(&mail.woken);
        mail.arrived.into_iter().for_each(|(stream, begin)| self.take_in(stream, begin));
        for seen in mail.waiting {
            // Whoever stopped waiting need not know.
            let _ = seen.send(());
        }
        true
    }

    fn take_in(&mut self, stream: std::net::TcpStream, begin: Begin) {
        let place = self.all.vacant_entry();
        let id = place.key();
        let mut socket = mio::net::TcpStream::from_std(stream);
        let interest = Interest::READABLE | Interest::WRITABLE;
        if let Err(error) = self.poll.registry().register(&mut socket, Token(id), interest) {
            tracing::warn!(%error, "a RESP connection is closed: nobody would hear of it");
            self.lane.open.fetch_sub(1, Ordering::Relaxed);
            return;
        }
        let socket = Rc::new(Socket::new(socket));
        let caller = Arc::new(Caller { lane: self.lane.clone(), id, has_called: AtomicBool::new(false) });
        let serving = begin(Stream(socket.clone()));
        place.insert(Served { serving, socket, waker: caller.clone().into(), caller });
        self.serve(&[id]);
    }

    /// Lets these connections do what they can, in rounds. The number of one that has ended may be another's by now: who
    /// is polled for nothing finds nothing.
    fn serve(&mut self, ready: &[usize]) {
        for round in ready.chunks(ROUND_MAX) {
            // One alone gains nothing by it.
            if round.len() > 1 {
                for served in round.iter().filter_map(|id| self.all.get(*id)) {
                    served.socket.begin_round(&mut self.pool);
                }
            }
            round.iter().for_each(|id| self.go_on(*id));
            for served in round.iter().filter_map(|id| self.all.get(*id)) {
                served.socket.end_round(&mut self.pool);
            }
        }
    }

    fn go_on(&mut self, id: usize) {
        let Some(served) = self.all.get_mut(id) else { return };
        if served.serving.as_mut().poll(&mut Context::from_waker(&served.waker)).is_ready() {
            self.all.remove(id);
            self.lane.open.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::task::Poll;
    use std::thread::{self, ThreadId};
    use std::time::Duration;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};
    use tokio::runtime::Handle;
    use tokio::sync::mpsc;

    use super::*;

    /// A client, and the server's end of its connection.
    async fn pair() -> (TcpStream, std::net::TcpStream) {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        (client, listener.accept().await.unwrap().0.into_std().unwrap())
    }

    /// Sends back what comes until it ends.
    async fn echo(stream: Stream) {
        let mut room = [0; 4];
        poll_fn(|_| {
            loop {
                match stream.read(&mut room) {
                    Poll::Ready(Ok(0) | Err(_)) => return Poll::Ready(()),
                    Poll::Ready(Ok(bytes)) => assert!(stream.write(&room[..bytes]).is_ready()),
                    Poll::Pending => return Poll::Pending,
                }
            }
        })
        .await;
    }

    #[tokio::test]
    async fn bytes_come_in_any_pieces_and_the_end_is_heard() {
        let lanes = Lanes::start(1, &Tasks::new(Handle::current())).unwrap();
        let (mut client, stream) = pair().await;
        // Some of it is there before the lane is.
        client.write_all(b"abcdefgh").await.unwrap();
        lanes.serve(stream, echo);
        client.write_all(b"ijk").await.unwrap();
        client.shutdown().await.unwrap();
        let mut told = Vec::new();
        client.read_to_end(&mut told).await.unwrap();
        assert_eq!(told, b"abcdefghijk");
    }

    #[tokio::test]
    async fn connections_that_are_ready_together_each_get_their_own_answers() {
        let lanes = Lanes::start(1, &Tasks::new(Handle::current())).unwrap();
        let mut clients = Vec::new();
        for _ in 0..2 * ROUND_MAX + 1 {
            let (client, stream) = pair().await;
            lanes.serve(stream, echo);
            clients.push(client);
        }
        // The lane stands still until all have written.
        let (tell, told) = std::sync::mpsc::channel::<()>();
        lanes.serve(pair().await.1, |_| async move { told.recv().unwrap() });
        for (n, client) in clients.iter_mut().enumerate() {
            client.write_u64(n as u64).await.unwrap();
            if n % 3 == 0 {
                client.shutdown().await.unwrap();
            }
        }
        tell.send(()).unwrap();
        for (n, client) in clients.iter_mut().enumerate() {
            assert_eq!(client.read_u64().await.unwrap(), n as u64);
        }
    }

    #[tokio::test]
    async fn a_new_connection_goes_to_the_lane_that_has_the_fewest() {
        let lanes = Lanes::start(2, &Tasks::new(Handle::current())).unwrap();
        let (told, mut threads) = mpsc::channel::<ThreadId>(1);
        let mut clients = Vec::new();
        let mut seen = Vec::new();
        for _ in 0..4 {
            let (client, stream) = pair().await;
            let told = told.clone();
            lanes.serve(stream, move |stream| async move {
                told.send(thread::current().id()).await.unwrap();
                echo(stream).await;
            });
            clients.push(client);
            seen.push(threads.recv().await.unwrap());
        }
        assert_eq!((seen[0], seen[1]), (seen[2], seen[3]));
        assert_ne!(seen[0], seen[1]);
        // Who leaves makes room.
        let mut left = clients.remove(1);
        left.shutdown().await.unwrap();
        assert_eq!(left.read(&mut [0]).await.unwrap(), 0);
        while lanes.0[1].open.load(Ordering::Relaxed) > 1 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    #[tokio::test]
    async fn a_connection_that_waits_for_something_else_is_woken_by_it() {
        let lanes = Lanes::start(1, &Tasks::new(Handle::current())).unwrap();
        let (mut client, stream) = pair().await;
        let (tell, told) = oneshot::channel::<u8>();
        lanes.serve(stream, |stream| async move {
            tokio::time::sleep(Duration::from_millis(1)).await;
            let word = told.await.unwrap();
            assert!(stream.write(&[word]).is_ready());
        });
        tell.send(7).unwrap();
        assert_eq!(client.read_u8().await.unwrap(), 7);
        assert_eq!(client.read(&mut [0]).await.unwrap(), 0, "it has ended");
    }

    #[tokio::test]
    async fn a_lane_comes_round_when_it_has_done_what_was_before() {
        let lanes = Lanes::start(2, &Tasks::new(Handle::current())).unwrap();
        lanes.come_round().await;
        let (mut client, stream) = pair().await;
        let (tell, told) = std::sync::mpsc::channel::<()>();
        lanes.serve(stream, |stream| async move {
            // Nobody should do this; much to do looks the same.
            told.recv().unwrap();
            assert!(stream.write(b"a").is_ready());
        });
        let early = tokio::time::timeout(Duration::from_millis(20), lanes.come_round()).await;
        assert!(early.is_err());
        tell.send(()).unwrap();
        lanes.come_round().await;
        assert_eq!(client.read_u8().await.unwrap(), b'a');
    }

    #[tokio::test]
    async fn all_connections_end_with_their_lanes() {
        let lanes = Lanes::start(2, &Tasks::new(Handle::current())).unwrap();
        let (mut client, stream) = pair().await;
        lanes.serve(stream, echo);
        client.write_all(b"a").await.unwrap();
        assert_eq!(client.read_u8().await.unwrap(), b'a');
        drop(lanes);
        assert_eq!(client.read(&mut [0]).await.unwrap_or_default(), 0);
    }
}
