//! Runs unmodified Consul clients against the registry.

use crate::harness::Site;
use crate::python;

/// The release from PyPI, unmodified.
const PACKAGE: &str = "py-consul==1.8.0";

#[test]
fn py_consul_registers_watches_and_stores_keys() {
    let site = Site::temporary();
    let _up = site.start(&["registry"]);
    let output = python::run("py_consul.py", PACKAGE, &[&site.registry.port().to_string()]);
    assert_eq!(output, "all is as a Consul client expects");
}
