use tokio::sync::oneshot;

use super::*;

#[test]
fn list_is_current_only_at_its_registry_and_until_its_query_ends() {
    let [registry, other] = [1, 2].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
    let (response, query) = oneshot::channel::<()>();
    let outdated = query.map(drop).boxed().shared();
    let watches = Watches(vec![Watch { registry, system: "links", instances: Vec::new(), outdated }]);

    assert!(watches.run().now_or_never().is_none());
    assert!(watches.current(registry, "links").is_some());
    assert!(watches.current(other, "links").is_none());
    assert!(watches.current(registry, "chat").is_none());

    drop(response);
    assert!(watches.current(registry, "links").is_none());
}
