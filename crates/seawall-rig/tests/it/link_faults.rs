//! Loss and delay that overlap.

use std::sync::Arc;
use std::time::Duration;

use seawall_net::clock::SystemClock;
use seawall_rig::hosts::{LinkFault, Network};
use seawall_testkit::needs;

use crate::rig::assert_dropped;

#[test]
fn losses_outlast_a_power_loss_and_end_separately() {
    needs!(HOSTS, NFTABLES);
    let network = Network::create(&["a", "b", "c"]).unwrap();
    let hosts @ [a, b, c] = network.hosts() else { unreachable!() };
    let wide = LinkFault::loss(&network, &[a], &[b, c], 100).unwrap();
    let narrow = LinkFault::loss(&network, &[a], &[b], 100).unwrap();
    a.power_off().unwrap();
    a.power_on().unwrap();
    assert_dropped(hosts, &[(a, b), (a, c)]);

    wide.end().unwrap();
    assert_dropped(hosts, &[(a, b)]);
    narrow.end().unwrap();
    assert_dropped(hosts, &[]);
}

#[test]
fn delay_holds_only_the_packets_of_its_own_link() {
    needs!(HOSTS);
    let network = Network::create(&["a", "b", "c"]).unwrap();
    let hosts @ [a, b, c] = network.hosts() else { unreachable!() };
    let clock = Arc::new(SystemClock::new());
    let long = LinkFault::delay(&network, &[a], &[b], Duration::from_secs(3600), clock.clone()).unwrap();
    let short = LinkFault::delay(&network, &[a], &[b, c], Duration::from_millis(1), clock).unwrap();
    assert_dropped(hosts, &[(a, b)]);

    short.end().unwrap();
    assert_dropped(hosts, &[(a, b)]);
    long.end().unwrap();
    assert_dropped(hosts, &[]);
}
