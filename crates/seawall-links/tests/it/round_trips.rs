//! Round trips to PostgreSQL per operation.

use std::time::Duration;

use seawall_links::service::ShortenRequest;
use seawall_policy::deadline::Deadline;
use seawall_store::{Files, Options, Server};
use seawall_testkit::fault::proxy::Proxy;
use seawall_testkit::fault::{Stream, Toxic};
use seawall_testkit::needs;
use seawall_testkit::servers::postgres::{Cluster, USER};
use seawall_testkit::wait::{HANG, eventually};

use crate::support::{config, host};

/// A link that is committed while no response of the server gets through has taken one round trip.
#[tokio::test(flavor = "multi_thread")]
async fn creating_a_link_takes_one_round_trip() {
    needs!(POSTGRES);
    let host = host();
    let data = tempfile::tempdir().unwrap();
    let database = Cluster::start_new(&[]).await.unwrap();
    let proxy = Proxy::start(database.address(), 1, host.clock.clone()).await.unwrap();
    let url = format!("postgres://{USER}@{}/postgres?connect_timeout=60", proxy.address());
    let options =
        Options { data: data.path().into(), clock: host.clock.clone(), seed: 1, plants: Default::default() };
    let servers = vec![Server::parse(&url, None).unwrap()];
    let files = Files::on_servers(options, servers, Box::new(|_, _, _| Err("no registry".to_owned())));
    let service = seawall_links::open(&config(), &host, files).await.unwrap();

    let mut round = 0;
    for (has_alias, has_key) in [(false, false), (false, true), (true, true)] {
        // The first rounds also lease ids and describe the statements.
        eventually(&format!("one round trip is enough (alias: {has_alias}, key: {has_key})"), async || {
            round += 1;
            let name = format!("round-{round}");
            let url = format!("https://example.org/{name}");
            let alias = has_alias.then_some(name.as_str());
            let key = has_key.then_some(name.as_str());
            let request = ShortenRequest { url: &url, alias, key, ..Default::default() };

            proxy.set(Stream::Down, Toxic::Cut);
            let observe = async {
                tokio::time::sleep(Duration::from_millis(100)).await;
                let found = database.psql(b"SELECT url FROM links_0.links").unwrap();
                proxy.clear_all();
                found.contains(&url)
            };
            let create = service.shorten(request, Deadline::after(service.clock.now(), HANG));
            let (created, is_committed) = tokio::join!(create, observe);
            created.is_ok() && is_committed
        })
        .await;
    }
}
