use std::fs;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use seawall_store::claim::RENEW_INTERVAL;
use seawall_testkit::clock::TestClock;
use seawall_testkit::fault::proxy::Proxy;
use seawall_testkit::fault::{Stream, Toxic};
use seawall_testkit::needs;
use seawall_testkit::servers::seaweedfs::{BUCKET, SeaweedFs};
use seawall_testkit::wait::{HANG, eventually_blocking};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::runtime::Runtime;

use super::support::{Site, noise};

fn site_on(s3: &SeaweedFs) -> Site {
    let mut site = Site::new();
    site.config.url = format!("s3://{BUCKET}/team one/prod");
    site.config.s3.endpoint = s3.tls_endpoint();
    site.config.s3.ca_file = s3.ca_file().into();
    site.config.s3.credentials_file = s3.credentials_file().into();
    site
}

#[test]
fn large_snapshots_work_over_tls_and_the_monthly_one_is_cold() {
    needs!(SEAWEEDFS);
    let runtime = Runtime::new().unwrap();
    let s3 = runtime.block_on(SeaweedFs::start());
    let mut site = site_on(&s3);
    site.config.s3.cold_storage_class = "GLACIER_IR".into();
    let small = site.back_up().unwrap();
    // Three parts.
    site.write(noise(17 << 20));
    let large = site.back_up().unwrap();
    assert!(site.restore(None).unwrap() == noise(17 << 20));
    let is_cold = |key: &str| s3.head(&format!("team%20one/prod/data/{key}")).unwrap().contains("GLACIER_IR");
    assert_eq!((is_cold(&small.key), is_cold(&large.key)), (true, small.id[..6] != large.id[..6]));

    site.config.keep = toml::from_str("archive='0'\nhourly='0'\ndaily='0'\nweekly='0'\nmonthly='0'").unwrap();
    assert_eq!(site.repository().prune(false).unwrap().snapshots, [small.id]);
    assert_eq!(s3.head(&format!("team%20one/prod/data/{}", small.key)), None);
    assert_eq!(site.problems(), [""; 0]);

    let wrong = site.dir.path().join("wrong");
    fs::write(&wrong, "test-access-key:not-the-secret").unwrap();
    let error_with = |change: &dyn Fn(&mut seawall_backup::Config)| {
        let mut site = site_on(&s3);
        change(&mut site.config);
        site.back_up().unwrap_err().to_string()
    };
    let error = error_with(&|config| config.s3.credentials_file.clone_from(&wrong));
    assert!(error.contains("SignatureDoesNotMatch") && !error.contains("not-the-secret"), "{error}");
    let error = error_with(&|config| config.s3.ca_file = Default::default());
    assert!(error.contains("certificate"), "{error}");
}

#[test]
fn outage_delays_changes_and_leaves_no_gap() {
    needs!(SEAWEEDFS);
    let runtime = Runtime::new().unwrap();
    let s3 = runtime.block_on(SeaweedFs::start());
    let mut site = site_on(&s3);
    let proxy = runtime.block_on(Proxy::start(s3.address(), 1, site.clock.clone())).unwrap();
    site.config.s3.endpoint = format!("http://{}", proxy.address());
    let archiver = site.start();
    site.archive("first");
    // The snapshot can be restored before the archiver has the response to its last upload.
    eventually_blocking("the archiver has stored its snapshot", || {
        site.metric("archived_timestamp_seconds{source=\"data\"}") > 1e9
    });
    // Requests arrive and responses do not, so uploads succeed and are repeated.
    proxy.set(Stream::Down, Toxic::Timeout { after: std::time::Duration::from_millis(50) });
    let spooled = || site.metric("spooled_bytes{source=\"data\"}");
    let during = ["second", "third"].map(|state| {
        let before = spooled();
        site.write(state);
        eventually_blocking("the change is spooled", || spooled() > before);
        let time = site.clock.wall();
        eventually_blocking("an upload fails", || site.failures("archive") > 0.0 && site.clock.wall() > time);
        (time, state)
    });
    proxy.clear_all();
    site.archive("fourth");
    archiver.stop(HANG);
    for (time, state) in during {
        assert_eq!(site.restore(Some(time)).unwrap(), state.as_bytes());
    }
    assert_eq!(
        (site.problems().len(), site.repository().catalog().unwrap().spans().len(), spooled()),
        (0, 1, 0.0)
    );
}

#[test]
fn errors_without_a_body_are_reported() {
    let runtime = Runtime::new().unwrap();
    let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
    let mut site = Site::new();
    site.config.url = "s3://bucket".into();
    site.config.s3.endpoint = format!("http://{}", listener.local_addr().unwrap());
    site.config.s3.credentials_file = site.dir.path().join("credentials");
    fs::write(&site.config.s3.credentials_file, "id:secret").unwrap();
    runtime.spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            drop(stream.read(&mut [0; 4096]).await);
            drop(
                stream
                    .write_all(
                        b"HTTP/1.1 503 Service Unavailable\r\ncontent-length: 0\r\nconnection: close\r\n\r\n",
                    )
                    .await,
            );
        }
    });
    let error = site.back_up().unwrap_err().to_string();
    assert!(error.contains("503"), "{error}");
}

/// Forwards connections to `target`, and counts their requests.
fn count_requests(runtime: &Runtime, target: SocketAddr) -> (SocketAddr, Arc<AtomicUsize>) {
    async fn forward(client: TcpStream, target: SocketAddr, count: Arc<AtomicUsize>) -> std::io::Result<()> {
        let (mut from_client, mut to_client) = client.into_split();
        let (mut from_server, mut to_server) = TcpStream::connect(target).await?.into_split();
        let requests = async {
            let mut buffer = vec![0; 64 << 10];
            while let len @ 1.. = from_client.read(&mut buffer).await? {
                let heads = String::from_utf8_lossy(&buffer[..len]).matches(" HTTP/1.1\r\n").count();
                count.fetch_add(heads, Ordering::SeqCst);
                to_server.write_all(&buffer[..len]).await?;
            }
            Ok(())
        };
        tokio::select! {
            result = requests => result,
            result = tokio::io::copy(&mut from_server, &mut to_client) => result.map(drop),
        }
    }

    let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
    let address = listener.local_addr().unwrap();
    let count = Arc::<AtomicUsize>::default();
    let shared = count.clone();
    runtime.spawn(async move {
        let mut connections = tokio::task::JoinSet::new();
        while let Ok((client, _)) = listener.accept().await {
            connections.spawn(forward(client, target, shared.clone()));
        }
    });
    (address, count)
}

#[test]
fn idle_hour_takes_few_requests_and_stays_restorable() {
    needs!(SEAWEEDFS);
    let runtime = Runtime::new().unwrap();
    let s3 = runtime.block_on(SeaweedFs::start());
    let clock = TestClock::new();
    let reader = Site { clock: clock.clone(), ..site_on(&s3) };
    let mut site = Site { clock: clock.clone(), data: reader.data.clone(), ..site_on(&s3) };
    let (address, requests) = count_requests(&runtime, s3.address());
    site.config.s3.endpoint = format!("http://{address}");
    let archiver = site.start();
    reader.archive("first");

    let idle = |periods| {
        for _ in 0..periods {
            let before = requests.load(Ordering::SeqCst);
            clock.advance(RENEW_INTERVAL);
            let now = (site.clock.wall().0 / 1000) as f64;
            eventually_blocking("the claim is renewed and the status is current", || {
                requests.load(Ordering::SeqCst) > before
                    && site.metric("archived_timestamp_seconds{source=\"data\"}") > now
            });
        }
    };
    idle(4);
    let before = requests.load(Ordering::SeqCst);
    let early = site.clock.wall();
    idle(8);
    let in_an_hour = requests.load(Ordering::SeqCst) - before;
    println!("{in_an_hour} requests");
    // Three hosts may make 60, and 15 of those renew the claims on two file stores.
    assert!(in_an_hour <= 15, "{in_an_hour}");

    let late = site.clock.wall();
    assert_eq!(reader.restore(Some(late)).unwrap(), b"first");
    reader.archive("second");
    archiver.stop(HANG);
    for time in [early, late] {
        assert_eq!(reader.restore(Some(time)).unwrap(), b"first");
    }
    assert_eq!(reader.repository().catalog().unwrap().snapshots.len(), 1);
}
