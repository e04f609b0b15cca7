//! Runs unmodified Consul clients against the registry.

use seawall_testkit::needs;

use crate::harness::Site;
use crate::python;

#[test]
fn py_consul_registers_watches_and_stores_keys() {
    needs!(PY_CONSUL);
    let site = Site::temporary();
    let _up = site.start(&["registry"]);
    let output = python::run("py_consul.py", needs::PY_CONSUL, &[&site.registry.port().to_string()]);
    assert_eq!(output, "all is as a Consul client expects");
}
