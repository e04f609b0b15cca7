//! Holds the heap allocations of each system's typical requests, from the socket to the store, on all threads.

use std::alloc::System as SystemAllocator;
use std::process::Command;
use std::time::Duration;

use seawall_lab::bench::operations::{Caller, Operation};
use seawall_store::Files;
use seawall_testkit::needs;
use seawall_testkit::servers::nginx::{self, Role};
use seawall_testkit::wait::HANG;
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};
use tokio::time::{sleep, timeout};

use crate::systems::{prepare_caller, start_systems, store_options};

#[global_allocator]
static ALLOCATOR: &StatsAlloc<SystemAllocator> = &INSTRUMENTED_SYSTEM;

/// Set in a process that runs no other test.
const ALONE: &str = "SEAWALL_TEST_ALONE";
const BURST: usize = 30;
/// Lets the background work of a burst of requests finish.
const BURST_PAUSE: Duration = Duration::from_millis(200);

/// Allocations and reallocations; SQLite's own are not included. A write's budget has a quarter to spare, because what
/// follows its commit may run before its response is read.
fn budget(operation: Operation) -> usize {
    match operation {
        Operation::Proxy => 3,
        Operation::PutKey => 82,
        Operation::ReadKey => 15,
        Operation::ReadStaleKey => 17,
        Operation::Redirect => 2,
        Operation::CreateLink => 163,
        Operation::SendMessage => 375,
        Operation::GetObject => 0,
        Operation::AddEdge => 83,
        Operation::HomePage => 56,
        Operation::Post => 873,
    }
}

#[tokio::test]
async fn operations_stay_within_their_budgets() {
    needs!(NGINX);
    if std::env::var_os(ALONE).is_none() {
        return run_alone();
    }

    let dir = tempfile::tempdir().unwrap();
    let origin = nginx::start(Role::Origin, None).await.unwrap();
    let systems = start_systems(Files::new(store_options(dir.path())), dir.path(), origin.address()).await;

    for (number, operation) in (0..).zip(Operation::ALL) {
        let mut caller = prepare_caller(&systems, operation, number).await;

        let count = fewest_allocations(&mut caller, budget(operation)).await;
        println!("{}: {count} allocations, budget {}", operation.id(), budget(operation));
        assert!(count <= budget(operation), "{} is over its budget", operation.id());
    }
}

/// Under `cargo test`, the other tests would share the allocator.
fn run_alone() {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", "--nocapture", std::thread::current().name().unwrap()]);
    assert!(command.env(ALONE, "1").status().unwrap().success());
}

/// Background work and cold caches only add allocations, so the cheapest request shows what every request costs. This
/// waits for one within the budget, however long that work lasts.
#[expect(clippy::print_stderr, reason = "a failed test shows the errors of its attempts")]
async fn fewest_allocations(caller: &mut Caller, budget: usize) -> usize {
    let mut fewest = usize::MAX;
    let sampling = async {
        for sample in 1_usize.. {
            caller.encode();
            let region = Region::new(ALLOCATOR);
            let result = caller.exchange().await;
            let change = region.change();

            match result {
                Ok(()) => fewest = fewest.min(change.allocations + change.reallocations),
                // On a busy machine, a system's own timeouts can pass.
                Err(error) => eprintln!("{error}"),
            }
            if sample % BURST == 0 {
                if fewest <= budget {
                    break;
                }
                sleep(BURST_PAUSE).await;
            }
        }
    };
    timeout(HANG, sampling).await.unwrap_or_default();
    fewest
}
