//! Tests of the peer transport over loopback sockets.

use std::net::SocketAddr;

use parking_lot::Mutex;
use proptest::prelude::*;
use seawall_net::clock::SystemClock;
use seawall_net::key_ring::KeyRing;
use seawall_net::tasks::Tasks;
use seawall_policy::Clock;
use seawall_testkit::wait::eventually;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::runtime::Handle;

use super::*;
use crate::Transport;
use crate::message::{Message, Request};

#[derive(Default)]
struct EventLog {
    events: Mutex<Vec<PeerEvent>>,
    notify: tokio::sync::Notify,
}

impl PeerEventHandler for EventLog {
    fn on_event(&self, event: PeerEvent) {
        self.events.lock().push(event);
        self.notify.notify_one();
    }
}

impl EventLog {
    /// Waits for the first event that `select` accepts and removes only that event.
    async fn wait_for<T>(&self, select: impl Fn(&PeerEvent) -> Option<T>) -> T {
        loop {
            let found = {
                let mut events = self.events.lock();
                let position = events.iter().position(|event| select(event).is_some());
                position.and_then(|position| select(&events.remove(position)))
            };
            if let Some(found) = found {
                return found;
            }
            self.notify.notified().await;
        }
    }

    async fn connected(&self) -> (Hello, mpsc::Sender<Bytes>) {
        self.wait_for(|event| match event {
            PeerEvent::Connected { hello, queue, .. } => Some((hello.clone(), queue.clone())),
            _ => None,
        })
        .await
    }

    async fn message(&self) -> (NodeId, Message) {
        self.wait_for(|event| match event {
            PeerEvent::Message { from, message } => Some((*from, message.clone())),
            _ => None,
        })
        .await
    }
}

struct TestNode {
    peers: Arc<Peers>,
    events: Arc<EventLog>,
    hello_tx: watch::Sender<Hello>,
    addr: SocketAddr,
}

async fn start_node(id: u64, cluster: Option<u64>, secret: Option<&str>) -> TestNode {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let (hello_tx, me) =
        watch::channel(Hello::new(NodeId(id), &format!("n{id}"), &addr.to_string(), cluster, true));
    let (events, tasks) = (Arc::new(EventLog::default()), Tasks::new(Handle::current()));
    let peers = Peers::new(
        me,
        secret.map(Secret::new),
        events.clone(),
        tasks.clone(),
        Resolver::new(Arc::new(SystemClock::new())),
    );
    tasks.critical("accept", peers.clone().accept(listener));
    TestNode { peers, events, hello_tx, addr }
}

fn request(n: usize) -> Message {
    Message::Request { request_id: n as u64, request: Request::Propose(vec![n as u8; n].into()) }
}

async fn exchange_messages(secret: Option<&str>) {
    let (a, b) = (start_node(1, Some(7), secret).await, start_node(2, None, secret).await);
    a.peers.dial(&b.addr.to_string());
    let (hello, queue) = a.events.connected().await;
    assert_eq!((hello.id, hello.cluster), (NodeId(2), None));
    let mut queues = SendQueues::default();
    queues.open(hello.id, queue);
    // Smaller than an encrypted record, about the size of one, and spanning many.
    for length in [0, 1, 65_000, 65_519, 70_000, 3_000_000] {
        queues.send(NodeId(2), request(length));
        assert!(b.events.message().await == (NodeId(1), request(length)), "{length}");
    }
    // `b` dials back, and `a` is notified when `b`'s `Hello` changes.
    assert_eq!(b.events.connected().await.0.cluster, Some(7));
    b.hello_tx.send_modify(|hello| hello.cluster = Some(7));
    assert_eq!(a.events.connected().await.0.cluster, Some(7));
}

#[tokio::test]
async fn messages_of_any_length_arrive_intact() {
    exchange_messages(None).await;
}

#[tokio::test]
async fn encrypted_messages_arrive_intact() {
    exchange_messages(Some("a secret of more than sixteen bytes")).await;
}

/// Whether `a` connects to `b` within 500 ms, about 100 times longer than a handshake takes.
async fn connects(a: TestNode, b: TestNode) -> bool {
    a.peers.dial(&b.addr.to_string());
    tokio::time::timeout(Duration::from_millis(500), a.events.connected()).await.is_ok()
}

#[tokio::test]
async fn wrong_secret_cluster_or_id_is_rejected() {
    eventually("nodes with the same secret connect", async || {
        connects(start_node(1, None, Some("one")).await, start_node(2, None, Some("one")).await).await
    })
    .await;
    assert!(!connects(start_node(1, None, Some("one")).await, start_node(2, None, Some("two")).await).await);
    assert!(!connects(start_node(1, None, Some("one")).await, start_node(2, None, None).await).await);
    assert!(!connects(start_node(1, None, None).await, start_node(2, None, Some("one")).await).await);
    assert!(!connects(start_node(1, Some(7), None).await, start_node(2, Some(8), None).await).await);
    // The same id on both sides, as after copying a data directory.
    assert!(!connects(start_node(1, None, None).await, start_node(1, None, None).await).await);
}

#[tokio::test]
async fn removing_a_key_closes_its_connections() {
    let a = start_node(1, None, Some("old")).await;
    let b = start_node(2, None, Some("new\nalso old")).await;
    a.peers.dial(&b.addr.to_string());
    let (_, queue) = a.events.connected().await;

    assert!(b.peers.secret.as_ref().unwrap().replace(&KeyRing::parse("new")));
    queue.closed().await;
    assert!(!Secret::new("old").is_accepted(TcpStream::connect(b.addr).await.unwrap()).await);

    assert!(a.peers.secret.as_ref().unwrap().replace(&KeyRing::parse("new")));
    assert_eq!(a.events.connected().await.0.id, NodeId(2));
}

#[tokio::test]
async fn peer_with_inbound_connection_stays_dialed() {
    let (a, b) = (start_node(1, None, None).await, start_node(2, None, None).await);
    a.peers.dial(&b.addr.to_string());
    assert_eq!(b.events.connected().await.0.id, NodeId(1));
    b.peers.retain_addresses(&BTreeSet::new());
    assert!(b.peers.dialed().contains_key(&a.addr.to_string()));
}

/// How long a node that was down for a long time waits to be dialed after it dials in.
async fn redial_delay() -> Duration {
    let a = start_node(1, None, None).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    a.peers.dial(&address);
    for _ in 0..BACKOFF_STEPS {
        drop(listener.accept().await.unwrap());
    }
    let clock = SystemClock::new();
    let started = clock.now();
    let (_hello_tx, me) = watch::channel(Hello::new(NodeId(2), "n2", &address, None, true));
    let tasks = Tasks::new(Handle::current());
    let b = Peers::new(
        me,
        None,
        Arc::new(EventLog::default()),
        tasks.clone(),
        Resolver::new(Arc::new(SystemClock::new())),
    );
    tasks.critical("accept", b.clone().accept(listener));
    b.dial(&a.addr.to_string());
    assert_eq!(a.events.connected().await.0.id, NodeId(2));
    clock.now().since(started)
}

#[tokio::test]
async fn restarted_node_is_redialed_without_backoff() {
    // Without the early retry, the wait is at least half the maximum delay. Try several times for slow
    // machines.
    for _ in 0..5 {
        if redial_delay().await < RECONNECT_DELAY_MAX * 2 / 5 {
            return;
        }
    }
    panic!("the peer was redialed only after the full backoff");
}

#[tokio::test]
async fn idle_connections_cannot_lock_out_peers() {
    // Waiting longer would let the idle connections time out, so a round that a stall has delayed is repeated.
    eventually("a peer gets past the idle connections", async || {
        let (a, b) = (start_node(1, None, None).await, start_node(2, None, None).await);
        let mut silent = Vec::new();
        for _ in 0..=PENDING_HANDSHAKES_MAX {
            silent.push(TcpStream::connect(b.addr).await.unwrap());
        }
        if !connects(a, b).await {
            return false;
        }
        assert_eq!(silent[0].read(&mut [0]).await.unwrap(), 0, "the oldest connection should be closed");
        true
    })
    .await;
}

/// When a process dies, the kernel closes its connections and its peers notice at once.
#[tokio::test]
async fn closed_connection_is_reported() {
    let a = start_node(1, None, None).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    a.peers.dial(&address);
    let (stream, _) = listener.accept().await.unwrap();
    let mut channel = Channel::accept(stream, None).await.unwrap();
    Hello::decode(&channel.read(hello::BYTES_MAX).await.unwrap()).unwrap();
    channel.write(&Hello::new(NodeId(2), "n2", &address, None, true).frame()).await.unwrap();
    assert_eq!(a.events.connected().await.0.id, NodeId(2));
    drop(channel);
    a.events.wait_for(|event| matches!(event, PeerEvent::Disconnected(NodeId(2))).then_some(())).await;
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    /// A connection that sends garbage is closed, and other peers are still served.
    #[test]
    fn garbage_input_does_not_affect_other_peers(garbage in prop::collection::vec(any::<u8>(), 0..200), send_magic in any::<bool>()) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let (a, b) = (start_node(1, None, None).await, start_node(2, None, None).await);
            let mut client = TcpStream::connect(b.addr).await.unwrap();
            if send_magic {
                client.write_all(b"seawall0").await.unwrap();
            }
            // The listener may have closed the connection already.
            drop(client.write_all(&garbage).await);
            a.peers.dial(&b.addr.to_string());
            // Any later, and a listener that the garbage blocks would have been freed by its own timeout.
            let limit = HANDSHAKE_TIMEOUT * 4 / 5;
            assert!(tokio::time::timeout(limit, a.events.connected()).await.is_ok());
        });
    }
}
