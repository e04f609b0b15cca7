//! A panic in one system does not affect the others.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use crate::harness::{Site, eventually, http_get, stdout_of};

#[test]
fn panic_in_one_system_does_not_affect_others() {
    let site = Site::temporary();
    let up = site.up_all(&["--failpoint", "panic"]);
    let code = site.shorten("https://example.org/kept");

    let stop = Arc::new(AtomicBool::new(false));
    let sent = Arc::new(AtomicU64::new(0));
    let failed = Arc::new(AtomicU64::new(0));
    let spawn_client = |addr, path: &'static str| {
        let (stop, sent, failed) = (stop.clone(), sent.clone(), failed.clone());
        thread::spawn(move || {
            while !stop.load(Ordering::Relaxed) {
                sent.fetch_add(1, Ordering::Relaxed);
                if http_get(addr, path).status != 200 {
                    failed.fetch_add(1, Ordering::Relaxed);
                }
            }
        })
    };
    let clients =
        [spawn_client(site.registry, "/v1/catalog/services"), spawn_client(site.admin, "/backends")];

    drop(http_get(site.links, "/panic-now"));
    eventually("the panicked system is back", || {
        let ready = http_get(site.links, "/-/ready");
        ready.status == 200 && ready.json()["restarts"] == 1
    });
    eventually("enough requests are sent", || sent.load(Ordering::Relaxed) > 20);
    stop.store(true, Ordering::Relaxed);
    clients.into_iter().for_each(|a| a.join().unwrap());
    assert_eq!(failed.load(Ordering::Relaxed), 0, "requests to the other systems failed");

    let status = stdout_of(&site.run(&["status", "--wait", "1m"]));
    let row = status.lines().find(|l| l.starts_with("links")).unwrap();
    assert!(row.contains(" 1  ready") && row.contains("panicked in"), "{row}");
    eventually("the restarted system serves its stored link", || {
        site.follow(&code).as_deref() == Some("https://example.org/kept")
    });
    assert!(up.log().contains("failpoint enabled; do not use this process in production"));
}
