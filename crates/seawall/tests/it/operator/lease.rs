//! The lease and the records, against a real registry.

use std::sync::Arc;
use std::time::Duration;

use seawall_cluster::discovery::Registries;
use seawall_net::host::Host;
use seawall_operator::records::{Condition, RecordError, VALUE_BYTES_MAX};
use seawall_operator::{Lease, Peers, Records};
use seawall_testkit::clock::ManualClock;
use seawall_testkit::wait::eventually;
use serde_json::json;
use tokio::runtime::{Builder, Runtime};

use crate::harness::{Site, http_get, request};

/// Its tasks run only during `runtime.block_on`, and its clock only when it is advanced: otherwise it is frozen.
struct Operator {
    runtime: Runtime,
    clock: Arc<ManualClock>,
    host: Host,
    lease: Lease,
    records: Records,
}

impl Operator {
    fn new(site: &Site, name: &str) -> Operator {
        let (runtime, clock) =
            (Builder::new_current_thread().enable_all().build().unwrap(), ManualClock::new());
        let host = Host { clock: clock.clone(), ..seawall_testkit::host_on("operator", runtime.handle()) };
        let peers = Peers::new(&host, Registries::at(vec![site.registry.to_string()], &host));
        let lease = Lease::new(&host, peers.clone(), name.to_owned());
        lease.contend();
        Operator { runtime, clock, host, records: Records::new(peers, lease.clone()), lease }
    }

    fn run_until_holder_is(&self, name: &str) {
        let what = format!("{} knows that {name} holds the lease", self.lease.name());
        self.runtime.block_on(eventually(&what, async || self.lease.holder().as_deref() == Some(name)));
    }

    fn write(&self) -> Result<u64, RecordError> {
        self.runtime.block_on(self.records.put("decision", &json!(self.lease.name()), Condition::FENCED))
    }
}

#[test]
fn late_write_of_a_frozen_holder_is_refused() {
    let site = Site::temporary();
    let _up = site.start(&["registry"]);
    let (a, b) = (Operator::new(&site, "a"), Operator::new(&site, "b"));
    a.run_until_holder_is("a");
    b.run_until_holder_is("a");
    assert!(a.write().is_ok() && !b.lease.is_held());
    assert_eq!(b.write(), Err(RecordError::NotHolder));

    // Saves waiting for the TTL.
    let session = http_get(site.registry, "/v1/kv/seawall/operator/lease").json()[0]["Session"].clone();
    let destroy = format!("/v1/session/destroy/{}", session.as_str().unwrap());
    assert_eq!(request(site.registry, "PUT", &destroy, "localhost", &[], b"").status, 200);
    b.run_until_holder_is("b");
    assert!(b.write().is_ok() && b.lease.term() > a.lease.term());

    // It checked its lease just before it was frozen, so only the registry can stop the write.
    assert!(a.lease.is_held());
    assert_eq!(a.write(), Err(RecordError::NotHolder));
    assert_eq!(http_get(site.registry, "/v1/kv/seawall/operator/decision?raw").text(), "\"b\"");

    b.clock.advance(Duration::from_secs(6));
    assert_eq!((b.lease.is_held(), b.lease.holder()), (false, None), "it lapses without any I/O");
    b.run_until_holder_is("b");
    b.host.tasks.stop(Duration::ZERO);
    b.runtime.block_on(b.lease.release());
    assert!(!b.lease.is_held());
    Operator::new(&site, "c").run_until_holder_is("c");
}

#[test]
fn records_are_compared_listed_and_bounded() {
    let site = Site::temporary();
    let _up = site.start(&["registry"]);
    let operator = Operator::new(&site, "a");
    operator.run_until_holder_is("a");
    let (records, key) = (&operator.records, "approvals/a b?&%/é");
    operator.runtime.block_on(async {
        assert_eq!((records.get(key).await, records.list("").await), (Ok(None), Ok(Vec::new())));
        let first = records.put(key, &json!({"n": 1}), Condition::version(0)).await.unwrap();
        assert_eq!(records.put(key, &json!(0), Condition::version(0)).await, Err(RecordError::Conflict));
        let second = records.put(key, &json!({"n": 2}), Condition::fenced_version(first)).await.unwrap();
        assert_eq!(records.delete(key, Condition::fenced_version(first)).await, Err(RecordError::Conflict));
        records.put("other", &json!(3), Condition::FENCED).await.unwrap();

        let record = records.get(key).await.unwrap().unwrap();
        assert_eq!((&*record.key, &record.value, record.version), (key, &json!({"n": 2}), second));
        assert_eq!(records.list("approvals/").await, Ok(vec![record]));
        records.delete(key, Condition::version(second)).await.unwrap();
        assert_eq!(records.get(key).await, Ok(None));

        for (key, value) in [("lease", json!(1)), ("", json!(1)), ("big", json!("x".repeat(VALUE_BYTES_MAX)))]
        {
            assert!(
                matches!(records.put(key, &value, Condition::FENCED).await, Err(RecordError::Invalid(_))),
                "{key}"
            );
        }
    });
}
