//! Tests each proxy fault over real sockets. Every test would fail without its fault.

use std::io::ErrorKind;
use std::time::Duration;

use seawall_rig::fault::proxy::Proxy;
use seawall_rig::fault::{Stream, Toxic};
use seawall_testkit::clock::TestClock;
use seawall_testkit::wait::{HANG, eventually};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, timeout};

/// A delay that outlasts the test.
const HOUR: Duration = Duration::from_secs(3600);

fn ms(n: u64) -> Duration {
    Duration::from_millis(n)
}

/// Both ends of a connection through a proxy.
struct Pair {
    proxy: Proxy,
    client: TcpStream,
    server: TcpStream,
    /// Kept open so that further connections succeed.
    _listener: TcpListener,
}

impl Pair {
    async fn new() -> Pair {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let proxy = Proxy::start(listener.local_addr().unwrap(), 7, TestClock::new()).await.unwrap();
        let client = TcpStream::connect(proxy.address()).await.unwrap();
        let (server, _) = listener.accept().await.unwrap();
        let mut pair = Pair { proxy, client, server, _listener: listener };
        // Exercise both directions first, so that a slow start cannot be mistaken for a fault.
        pair.up(b"hello").await;
        pair.down(b"hello").await;
        pair
    }

    async fn with(stream: Stream, toxic: Toxic) -> Pair {
        let pair = Pair::new().await;
        pair.proxy.set(stream, toxic);
        pair
    }

    async fn up(&mut self, data: &[u8]) -> Duration {
        transfer(&mut self.client, &mut self.server, data).await
    }

    async fn down(&mut self, data: &[u8]) -> Duration {
        transfer(&mut self.server, &mut self.client, data).await
    }
}

/// Sends `data` and returns how long it takes to arrive.
async fn transfer(from: &mut TcpStream, to: &mut TcpStream, data: &[u8]) -> Duration {
    let start = Instant::now();
    let mut got = vec![0; data.len()];
    let both = async { tokio::join!(from.write_all(data), to.read_exact(&mut got)) };
    let (sent, received) = timeout(HANG, both).await.expect("the data arrives");
    sent.unwrap();
    received.unwrap();
    assert_eq!(got, data);
    start.elapsed()
}

async fn assert_reset(stream: &mut TcpStream) {
    let read = timeout(HANG, stream.read(&mut [0; 8])).await.unwrap();
    assert_eq!(read.unwrap_err().kind(), ErrorKind::ConnectionReset);
}

async fn receives_nothing(stream: &mut TcpStream) -> bool {
    timeout(ms(150), stream.read_u8()).await.is_err()
}

#[tokio::test]
async fn latency_delays_one_direction_of_an_open_connection() {
    let mut pair = Pair::with(Stream::Up, Toxic::Latency { delay: ms(500), jitter: ms(20) }).await;
    let up = pair.up(b"x").await;
    assert!(up >= ms(479), "{up:?}");

    pair.proxy.set(Stream::Up, Toxic::Latency { delay: HOUR, jitter: ms(0) });
    pair.down(b"x").await;
    pair.proxy.clear_all();
    pair.up(b"x").await;
}

#[tokio::test]
async fn latency_does_not_limit_throughput() {
    let mut pair = Pair::with(Stream::Up, Toxic::Latency { delay: ms(2_000), jitter: ms(0) }).await;
    // 60 reads of at most 16 KiB would take twice `HANG` if delayed in sequence.
    let took = pair.up(&vec![7; 960 * 1024]).await;
    assert!(took >= ms(2_000), "{took:?}");
}

#[tokio::test]
async fn jitter_preserves_order() {
    let mut pair = Pair::with(Stream::Up, Toxic::Latency { delay: ms(5), jitter: ms(5) }).await;
    for n in 0..20u8 {
        pair.client.write_all(&[n]).await.unwrap();
        tokio::time::sleep(ms(1)).await;
    }
    let mut got = [0; 20];
    pair.server.read_exact(&mut got).await.unwrap();
    assert!(got.is_sorted(), "{got:?}");
}

#[tokio::test]
async fn jitter_spreads_arrivals() {
    let mut pair = Pair::with(Stream::Up, Toxic::Latency { delay: ms(100), jitter: ms(100) }).await;
    let mut took = Vec::new();
    for _ in 0..12 {
        took.push(pair.up(b"x").await);
    }
    took.sort();
    // Seeded draws from 0 to 200 ms; without jitter all of them would take about 100 ms.
    assert!(took[10] > ms(110), "{took:?}");

    eventually("a byte arrives early", async || pair.up(b"x").await < ms(90)).await;
}

#[tokio::test]
async fn bandwidth_limits_bytes_per_second() {
    let mut pair = Pair::with(Stream::Down, Toxic::Bandwidth { bytes_per_second: 100_000 }).await;
    // A round that a stall has delayed is repeated.
    eventually("a transfer comes near the limit", async || {
        let took = pair.down(&vec![1; 40_000]).await;
        assert!(took >= ms(290), "{took:?}");
        took < ms(3_000)
    })
    .await;
}

#[tokio::test]
async fn slow_close_delays_only_the_end_of_stream() {
    let mut pair = Pair::with(Stream::Up, Toxic::SlowClose { delay: HOUR }).await;
    pair.up(b"x").await;
    pair.proxy.set(Stream::Up, Toxic::SlowClose { delay: ms(500) });
    let start = Instant::now();
    pair.client.shutdown().await.unwrap();
    assert_eq!(pair.server.read(&mut [0; 8]).await.unwrap(), 0);
    assert!(start.elapsed() >= ms(490), "{:?}", start.elapsed());
}

#[tokio::test]
async fn timeout_discards_data() {
    let mut pair = Pair::with(Stream::Up, Toxic::Timeout { after: ms(0) }).await;
    pair.client.write_all(b"lost").await.unwrap();
    assert!(receives_nothing(&mut pair.server).await);
    pair.down(b"the other way works").await;
    pair.proxy.clear_all();
    // Only the new data arrives; the discarded data is gone.
    pair.up(b"heard").await;
}

#[tokio::test]
async fn timeout_closes_the_connection_after_its_delay() {
    let mut pair = Pair::new().await;
    let start = Instant::now();
    pair.proxy.set(Stream::Down, Toxic::Timeout { after: ms(200) });
    assert_eq!(timeout(HANG, pair.client.read(&mut [0; 8])).await.unwrap().unwrap(), 0);
    assert!(start.elapsed() >= ms(190), "{:?}", start.elapsed());
}

#[tokio::test]
async fn reset_reaches_both_sides() {
    let mut pair = Pair::with(Stream::Down, Toxic::ResetPeer { after: ms(50) }).await;
    for side in [&mut pair.client, &mut pair.server] {
        assert_reset(side).await;
    }
}

#[tokio::test]
async fn reset_applies_to_new_connections() {
    let pair = Pair::with(Stream::Up, Toxic::ResetPeer { after: ms(0) }).await;
    let mut client = TcpStream::connect(pair.proxy.address()).await.unwrap();
    assert_reset(&mut client).await;
}

#[tokio::test]
async fn slicer_splits_data_into_small_pieces() {
    let mut pair = Pair::with(Stream::Up, Toxic::Slicer { average: 10, variation: 5, delay: ms(5) }).await;
    pair.client.write_all(&[9; 200]).await.unwrap();
    let (mut got, mut reads, mut largest) = (0, 0, 0);
    let mut buffer = [0; 200];
    while got < 200 {
        let n = pair.server.read(&mut buffer).await.unwrap();
        (got, reads, largest) = (got + n, reads + 1, largest.max(n));
    }
    assert!(reads >= 8 && largest < 200, "{reads} reads, the largest of {largest} bytes");
}

#[tokio::test]
async fn limit_data_closes_at_the_byte_limit() {
    let mut pair = Pair::new().await;
    // `Pair::new` has already sent five bytes.
    pair.proxy.set(Stream::Up, Toxic::LimitData { bytes: 105 });
    pair.client.write_all(&[1; 500]).await.unwrap();
    let mut got = Vec::new();
    let _ = timeout(HANG, pair.server.read_to_end(&mut got)).await.unwrap();
    assert_eq!(got.len(), 100);
}

#[tokio::test]
async fn cut_blocks_one_direction_without_losing_data() {
    let mut pair = Pair::with(Stream::Up, Toxic::Cut).await;
    pair.client.write_all(b"kept").await.unwrap();
    assert!(receives_nothing(&mut pair.server).await);
    pair.down(b"answers still come").await;
    pair.proxy.clear(Stream::Up);
    let mut got = [0; 4];
    timeout(HANG, pair.server.read_exact(&mut got)).await.unwrap().unwrap();
    assert_eq!(&got, b"kept");

    pair.proxy.set(Stream::Down, Toxic::Cut);
    pair.server.write_all(b"kept").await.unwrap();
    assert!(receives_nothing(&mut pair.client).await);
    pair.up(b"and the other way").await;
}

#[tokio::test]
async fn proxy_buffering_is_bounded() {
    let mut pair = Pair::with(Stream::Up, Toxic::Cut).await;
    let mut sent = 0usize;
    let chunk = vec![0; 64 * 1024];
    while let Ok(written) = timeout(ms(300), pair.client.write(&chunk)).await {
        sent += written.unwrap();
        assert!(sent < 64 << 20, "the proxy buffered 64 MiB without forwarding any");
    }
}

#[tokio::test]
async fn unreachable_server_resets_the_client() {
    let unused = seawall_testkit::free_address().unwrap();
    let proxy = Proxy::start(unused, 1, TestClock::new()).await.unwrap();
    let mut client = TcpStream::connect(proxy.address()).await.unwrap();
    assert_reset(&mut client).await;
}
