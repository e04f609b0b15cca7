//! `seawall up links` in redirect-only mode beside a standby: how it waits, registers and follows a split.

use seawall_drill::block_on;
use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;
use serde_json::json;

use crate::harness::{Site, create_link, eventually, http_get, stdout_of};

#[test]
fn waits_for_the_main_site_and_registers_as_a_service_of_its_own() {
    needs!(POSTGRES);
    let primary = block_on(Cluster::start_new(&[])).unwrap().unwrap();
    primary.psql(b"CREATE ROLE edge LOGIN IN ROLE pg_read_all_data").unwrap();
    let standby = block_on(primary.start_standby("edge", &[])).unwrap().unwrap();
    let main = Site::temporary();
    let edge = Site { registry: main.registry, ..Site::temporary() };

    let on_standby = format!("store.url=postgres://edge@{}/postgres", standby.address());
    let edge_process = edge.up(&["links", "--set", "links.redirect_only=true", "--set", &on_standby]);
    eventually("the edge says what it waits for", || {
        http_get(edge.links, "/-/ready").text().contains("the shard set links is missing")
    });

    let on_primary = format!("store.url={}", primary.url());
    let _main_process = main.start(&["registry", "links", "--set", &on_primary]);
    let redirects = |alias: &str| {
        let link = json!({"url": "https://example.org/", "alias": alias});
        eventually("the link exists", || {
            matches!(create_link(main.links, "localhost", &link).status, 201 | 409)
        });
        eventually("the edge redirects", || http_get(edge.links, &format!("/{alias}")).status == 302);
    };
    redirects("before");
    eventually("the log warns", || edge_process.log().contains("clicks are not counted"));
    for (service, addr) in [("links-edge", edge.links), ("links", main.links)] {
        eventually(&format!("{service} has its one instance"), || {
            let listed = http_get(main.registry, &format!("/v1/catalog/service/{service}"));
            let is_only =
                |all: &Vec<serde_json::Value>| all.len() == 1 && all[0]["ServicePort"] == addr.port();
            listed.status == 200 && listed.json().as_array().is_some_and(is_only)
        });
    }

    let data = main.dir.join("data");
    stdout_of(&main.run(&[
        "store",
        "split",
        "links",
        "--data",
        data.to_str().unwrap(),
        "--set",
        &on_primary,
    ]));
    redirects("after");
    assert_eq!(http_get(edge.links, "/before").status, 302);
}
