//! Unmodified clients, and Seawall's own, against a registry in gossip mode.

use seawall_testkit::needs;

use crate::harness::{Site, assert_contains, stdout_of};
use crate::python;

const GOSSIP: &str = "registry.mode=gossip";

#[test]
fn py_eureka_client_registers_renews_and_follows_deltas() {
    needs!(PY_EUREKA);
    let site = Site::temporary();
    let _up = site.start(&["registry", "--set", GOSSIP]);
    let output = python::run("py_eureka.py", needs::PY_EUREKA, &[&site.registry.port().to_string()]);
    assert_eq!(output, "all is as a Eureka client expects");
    assert_contains(&stdout_of(&site.run(&["registry", "members"])), &["1 in gossip mode"]);
}

#[test]
fn py_eureka_client_works_the_same_in_raft_mode() {
    needs!(PY_EUREKA);
    let site = Site::temporary();
    let _up = site.start(&["registry"]);
    let output = python::run("py_eureka.py", needs::PY_EUREKA, &[&site.registry.port().to_string()]);
    assert_eq!(output, "all is as a Eureka client expects");
}
