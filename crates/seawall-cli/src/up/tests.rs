//! The order in which systems stop.

use seawall_net::clock::SystemClock;

use super::*;

#[tokio::test]
async fn balancer_drains_while_an_application_uses_the_whole_period() {
    let drain = Duration::from_millis(20);
    let systems = [System::Sharded(0), System::Balancer, System::Registry];
    let mut threads =
        BTreeMap::from(systems.map(|system| (system, SystemThread { stop: watch::Sender::new(None) })));
    let [links, mut balancer, registry] = systems.map(|system| threads[&system].stop.subscribe());
    let (_sender, mut events) = mpsc::channel(1);
    let clock = SystemClock::new();

    tokio::select! {
        _ = stop_all(&mut threads, &mut events, drain, &clock) => panic!("links has not stopped"),
        _ = tokio::time::timeout(Duration::from_secs(60), balancer.changed()) => {}
    }

    assert!(links.borrow().is_some());
    assert_eq!(*balancer.borrow(), Some(drain / 2 + GRACE_MIN));
    assert_eq!(*registry.borrow(), None);
}
