use seawall_net::client::Client;
use seawall_net::ops::Ready;

use super::*;
use crate::collect::{Layout, Registered};
use crate::peers::{PeerClient, TIMEOUT};

/// Plays `script` for one instance of links, and returns what is then shown of it. Nothing is sent: the address needs
/// no lookup.
async fn shown_after(script: &str) -> Option<Health> {
    let host = seawall_testkit::host("test");
    let client = PeerClient::new(Client::for_peers(&host), host.clock.clone(), TIMEOUT);
    let (mut table, mut now) = (Table::default(), Mono(0));
    for step in script.split(' ') {
        let mut catalog = Catalog::default();
        let probe = |table: &mut Table, state: Option<&str>| {
            for (key, _) in table.start_probes() {
                let ready = state.map(|state| Ready {
                    system: "links".into(),
                    ready: state == "ready",
                    state: state.into(),
                    life: Default::default(),
                    connection_panics: 0,
                    version: String::new(),
                });
                table.end_probe(
                    &key,
                    Some(ready.map(Readiness::Detailed).ok_or_else(String::new)),
                    (now, Wall(0)),
                );
            }
        };
        match step {
            "ready" | "draining" => probe(&mut table, Some(step)),
            "silent" => probe(&mut table, None),
            "minute" => now = now + Duration::from_secs(60),
            "forget" => drop(table.forget(|_, _| true)),
            "passing" | "critical" | "deregistered" => {
                let (host, is_passing) = ("127.0.0.1".to_owned(), step == "passing");
                catalog.instances.extend((step != "deregistered").then_some(Registered {
                    system: "links",
                    host,
                    port: 1,
                    is_passing,
                }));
                table.list(&Layout::default().targets(&client, Some(&catalog)).await, &catalog, now);
            }
            _ => panic!("unknown step {step}"),
        }
    }
    table.instances().first().map(|instance| instance.health)
}

#[tokio::test]
async fn lost_instance_stays_and_one_that_left_disappears() {
    for (script, expected) in [
        ("passing", Some(Health::Unknown)),
        ("passing ready silent critical minute deregistered silent deregistered", Some(Health::Down)),
        ("critical silent minute deregistered", Some(Health::Down)),
        ("passing ready silent critical minute deregistered forget", None),
        ("passing ready silent critical forget", Some(Health::Down)),
        ("passing ready draining", Some(Health::Draining)),
        // Its deregistration failed.
        ("passing ready draining silent critical", None),
        // It drained between two probes.
        ("passing ready silent deregistered", None),
        ("passing ready deregistered ready minute ready silent", None),
        ("passing deregistered", None),
        // The registry lost it for a while.
        ("passing ready deregistered ready", Some(Health::Ready)),
        ("passing ready deregistered ready passing ready silent", Some(Health::Down)),
        ("passing draining silent passing ready silent", Some(Health::Down)),
    ] {
        assert_eq!(shown_after(script).await, expected, "{script}");
    }
}
