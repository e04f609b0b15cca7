//! Blocking queries on one server: the memory of many, and the cost of waking those on a large prefix.

use std::time::Duration;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use seawall_net::clock::SystemClock;
use seawall_policy::Clock;
use seawall_testkit::servers::Server;
use seawall_testkit::servers::program::Cores;
use seawall_testkit::servers::seawall::{Seawall, System};

use super::RunSize;
use super::clients::{Http, index_of, send_all};
use super::report::{self, Finding};
use crate::LabError;
use crate::bench::outcome::{Outcome, UsageSnapshot, header_row};
use crate::bench::schedule::turns;
use crate::bench::targets::RegistryTargets;
use crate::bench::{Options, Print, cpu};

const PREFIX_WATCHERS: usize = 64;
const SMALL_PREFIX_KEYS: usize = 100;
/// The keys of a prefix are in this many directories, which its watchers list.
const DIRECTORIES: usize = 10;
/// Watchers connect in groups that fit `registry.in_flight_max`.
const GROUP: usize = 500;
/// How often the server is asked whether a group is waiting, 20 ms apart.
const POLLS_MAX: usize = 1_000;

pub(super) async fn run(
    targets: &RegistryTargets,
    options: &Options,
    cores: Cores,
    print: Print<'_>,
) -> Result<Vec<Finding>, LabError> {
    let RunSize { keys, duration } = RunSize::from_options(options);
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files })
        .map_err(LabError::io("raise the limit on open files"))?;
    let setup = options.setup(&[System::Registry], &[], cores);
    let server = Seawall::start(&setup).await?.into_server();

    print(&format!("watchers: {PREFIX_WATCHERS} list a prefix, and each write under it wakes them all"));
    let watchers = keys / 10;
    let peak = peak_with_watchers(&server, watchers).await?;
    let memory =
        report::peak("watchers", &format!("{watchers} watchers"), peak, &targets.watchers, options, print);
    let mut rounds: [Vec<Outcome>; 2] = Default::default();
    let prefixes = [("large", keys), ("small", SMALL_PREFIX_KEYS)];
    for (prefix, keys) in prefixes {
        let put = |key| (format!("/v1/kv/{prefix}/{}/{key}", key % DIRECTORIES), "value".to_owned());
        send_all(server.address(), "PUT", keys, put).await?;
    }
    for round in 0..options.rounds {
        for ((prefix, _), rounds) in turns(round, prefixes.iter().zip(&mut rounds)) {
            rounds.push(wake_ups(&server, prefix, duration).await?);
        }
    }
    print(&header_row(""));
    let (name, small) = (format!("wake-up, {keys} keys"), format!("{SMALL_PREFIX_KEYS} keys"));
    let flat = report::comparison(
        "wake-up",
        &targets.flat,
        [(&name, &rounds[0]), (&small, &rounds[1])],
        options,
        print,
    );
    Ok(vec![memory, flat])
}

/// The peak of resident memory after `count` clients have each read a service of ten instances, waited for a change,
/// and received it.
async fn peak_with_watchers(server: &Server, count: usize) -> Result<u64, LabError> {
    const PATH: &str = "/v1/health/service/web";
    const REGISTER: &str = "/v1/agent/service/register";
    let instance = |number| (REGISTER.to_owned(), format!(r#"{{"Name":"web","ID":"web-{number}"}}"#));
    send_all(server.address(), "PUT", 10, instance).await?;
    let (mut control, mut watchers) = (Http::open(server.address()).await?, Vec::new());
    while watchers.len() < count {
        for _ in 0..GROUP.min(count - watchers.len()) {
            let mut watcher = Http::open(server.address()).await?;
            let index = index_of(watcher.call("GET", PATH, "").await?)?;
            watcher.send("GET", &format!("{PATH}?index={index}&wait=10m"), "").await?;
            watchers.push((watcher, index));
        }
        wait_for_watchers(&mut control, watchers.len()).await?;
    }
    control.call("PUT", REGISTER, r#"{"Name":"web"}"#).await?;
    for (watcher, index) in &mut watchers {
        expect_change(watcher, *index).await?;
    }
    cpu::peak_resident_bytes(server.pid())
}

async fn wait_for_watchers(control: &mut Http, count: usize) -> Result<(), LabError> {
    let line = format!("seawall_registry_watchers {count}\n");
    for _ in 0..POLLS_MAX {
        if String::from_utf8_lossy(control.call("GET", "/metrics", "").await?).contains(&line) {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Err(LabError::requests_failed("seawall registry", 0, format!("{count} watchers are not all waiting")))
}

/// Reads a watcher's response and returns its index, which must have grown.
async fn expect_change(watcher: &mut Http, known: u64) -> Result<u64, LabError> {
    match index_of(watcher.receive().await?)? {
        index if index > known => Ok(index),
        index => {
            Err(LabError::wrong_response("seawall registry", "a watch", index.to_string(), "a later index"))
        }
    }
}

async fn wake_ups(server: &Server, prefix: &str, duration: Duration) -> Result<Outcome, LabError> {
    let (clock, path) = (SystemClock::new(), format!("/v1/kv/{prefix}/?keys&separator=/"));
    let (mut writer, mut watchers) = (Http::open(server.address()).await?, Vec::new());
    for _ in 0..PREFIX_WATCHERS {
        watchers.push(Http::open(server.address()).await?);
    }
    let (mut index, mut latencies) = (index_of(writer.call("GET", &path, "").await?)?, Vec::new());
    let start = UsageSnapshot::now(&clock, cpu::process_time(server.pid())?)?;
    let deadline = clock.now() + duration;
    while clock.now() < deadline {
        for watcher in &mut watchers {
            watcher.send("GET", &format!("{path}&index={index}"), "").await?;
        }
        let (known, written_at) = (index, clock.now());
        writer.call("PUT", &format!("/v1/kv/{prefix}/0/0"), &index.to_string()).await?;
        for watcher in &mut watchers {
            index = expect_change(watcher, known).await?;
            latencies.push(u32::try_from(clock.now().0 - written_at.0).unwrap_or(u32::MAX));
        }
    }
    let end = UsageSnapshot::now(&clock, cpu::process_time(server.pid())?)?;
    start.outcome(&end, "seawall registry", latencies)
}
