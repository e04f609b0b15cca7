use std::fs;

use seawall_testkit::fault::proxy::Proxy;
use seawall_testkit::fault::{Stream, Toxic};
use seawall_testkit::needs;
use seawall_testkit::servers::seaweedfs::{BUCKET, SeaweedFs};
use seawall_testkit::wait::{HANG, eventually_blocking};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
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
