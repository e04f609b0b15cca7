//! Holds the round trips to PostgreSQL of each system's typical write, from the request to its response.

use std::time::Duration;

use seawall_lab::bench::operations::Operation;
use seawall_store::{Files, Server};
use seawall_testkit::needs;
use seawall_testkit::round_trips::RoundTrips;
use seawall_testkit::servers::nginx::{self, Role};
use seawall_testkit::servers::postgres::{Cluster, USER};

use crate::systems::{prepare_caller, start_systems, store_options};

const BUDGETS: [(Operation, u32); 4] = [
    (Operation::CreateLink, 1),
    (Operation::SendMessage, 1),
    (Operation::AddEdge, 1),
    // The graph's transaction; then the fan-out job, beside the reads for the response. Those share the shard's four
    // readers with the change stream, so they may take two turns.
    (Operation::Post, 3),
];
/// Requests that open connections and prepare statements.
const WARM_UP: usize = 30;
/// Spans more of the relay's steps than any budget has, so a failed request never passes.
const FAILURE_PAUSE: Duration = Duration::from_secs(2);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_stay_within_their_budgets() {
    needs!(NGINX, POSTGRES);
    let database = Cluster::start_new(&[]).await.unwrap();
    let relay = RoundTrips::start(database.address()).await.unwrap();
    let url = format!("postgres://{USER}@{}/postgres?connect_timeout=60", relay.address());
    let servers = vec![Server::parse(&url, None).unwrap()];

    let dir = tempfile::tempdir().unwrap();
    let options = store_options(dir.path());
    let files = Files::on_servers(options, servers, Box::new(|_, _, _| Err("no registry".to_owned())));
    let origin = nginx::start(Role::Origin, None).await.unwrap();
    let systems = start_systems(files, dir.path(), origin.address()).await;

    for (number, (operation, budget)) in (0..).zip(BUDGETS) {
        let mut caller = prepare_caller(&systems, operation, number).await;
        let mut call = async || {
            caller.encode();
            // On a busy machine, a system's own timeouts can pass while the relay holds responses.
            if let Err(error) = caller.exchange().await {
                eprintln!("{error}");
                tokio::time::sleep(FAILURE_PAUSE).await;
            }
        };
        for _ in 0..WARM_UP {
            call().await;
        }
        relay.assert_at_most(budget, operation.id(), call).await;
    }
}
