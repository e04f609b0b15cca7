//! `?dc=` compared with two Consuls that are joined over the WAN pool.

use seawall_testkit::free_ports;

use super::peer::{self, Consul};
use crate::federation::federate;

#[tokio::test]
async fn forwarding_equals_consuls() {
    let ports = free_ports(2).unwrap();
    let _other = match peer::binary() {
        Some(binary) => {
            Some(Consul::start(&binary, &format!(r#"datacenter="dc2" ports{{serf_wan={}}}"#, ports[1])).await)
        }
        None => None,
    };
    let settings = format!(r#"ports{{serf_wan={}}} retry_join_wan=["127.0.0.1:{}"]"#, ports[0], ports[1]);
    let [dc1, _dc2] = federate(["dc1", "dc2"]).await;
    super::assert_like_consul("federation", &settings, dc1.addr).await;
}
