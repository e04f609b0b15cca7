//! Drill: anycast nodes join, drain, go silent and crash, behind BIRD as the router. All timers have their defaults.

mod client;
mod site;

use std::net::TcpStream;
use std::thread::sleep;
use std::time::Duration;

use seawall_rig::hosts::Network;

use self::client::{connect, is_served, under_load};
use self::site::{HOSTS, L4, L7, Site};
use crate::scenario::{
    Control, DrillError, Mechanism, NegativeControl, Repeat, RunContext, Scenario, Target, Value,
};

const SILENT: &str = "until a silent node is out";
const SILENT_FAILED: &str = "new connections lost to the silent node";
const DRAINED: &str = "connections not accepted during a drain";
const DRAINED_RESET: &str = "connections reset by the drain's change of route";
const KILLED: &str = "until a killed process is out";
const BROKEN: &str = "established connections broken, 3 to 5 to 3 nodes";
const MOVED: &str = "established connections that moved to a new node";
const RESIZE_FAILED: &str = "new connections failed, 3 to 5 to 3 nodes";
const ATTEMPTS: &str = "new connections";

const CONNECTIONS: usize = 300;
/// Load before and after each change.
const SETTLE: Duration = Duration::from_millis(500);

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "anycast-node-loss",
    title: "anycast nodes join, drain, go silent and crash, behind a BGP router",
    promise: "a silent node is out within 1 s; a drain costs no new connection; with direct server return, \
              adding and removing nodes breaks no connection",
    targets: &[
        Target::at_most(SILENT, 1.0, "s", "BFD detects it after 3 intervals of 100 ms"),
        Target::at_most(DRAINED, 0.0, "connections", "the node withdraws before it closes its ports"),
        Target::at_most(BROKEN, 0.0, "connections", "every node has the same Maglev table"),
        Target::at_most(RESIZE_FAILED, 0.0, "connections", "a node announces only while it can forward"),
        Target::informational(KILLED, "s", "its lease of 3 s ends"),
        Target::informational(SILENT_FAILED, "connections", "clients do not retry"),
        Target::informational(DRAINED_RESET, "connections", "open at that moment, with no L4 tier in front"),
        Target::informational(MOVED, "connections", "of 300"),
        Target::informational(ATTEMPTS, "connections", "of all phases"),
    ],
    controls: &[
        NegativeControl { control: Control::Without(Mechanism::Bfd), breaks: &[SILENT] },
        NegativeControl { control: Control::Failpoint("no-withdrawal"), breaks: &[DRAINED] },
        NegativeControl { control: Control::Without(Mechanism::Maglev), breaks: &[BROKEN] },
    ],
    repeats: 3,
    run_repeat: |ctx| {
        Box::pin(
            async move { super::on_network(&ctx, &SCENARIO, &HOSTS, async |network| run(&ctx, network)) },
        )
    },
};

fn count(n: usize) -> Value {
    Value::Measured(n as f64)
}

fn run(ctx: &RunContext, network: &Network) -> Result<Repeat, DrillError> {
    let (mut site, mut repeat) = (Site::new(ctx, network)?, Repeat::new(ctx.seed));
    let (started, webs, edges) = (ctx.clock.now(), site.webs.clone(), site.edges.clone());
    (0..3).try_for_each(|index| site.start_web(index))?;
    site.wait_for_routes(L7, &webs)?;
    (0..3).try_for_each(|index| site.start_edge(index))?;
    site.wait_for_routes(L4, &edges[..3])?;

    let (resized, resize) = under_load(L4, || resize(&mut site, &mut repeat));
    resized?;
    repeat.record(RESIZE_FAILED, count(resize.not_connected + resize.broken));
    let (drained, drain) = under_load(L7, || drain(&mut site));
    drained?;
    repeat.record(DRAINED, count(drain.not_connected));
    repeat.record(DRAINED_RESET, count(drain.broken));

    site.start_web(0)?;
    site.wait_for_routes(L7, &webs)?;
    site.wait_for_bfd(webs[1])?;
    let (silenced, silence) = under_load(L7, || {
        sleep(SETTLE);
        site.note(format!("{} goes silent", webs[1].name()));
        let began = ctx.clock.now();
        webs[1].silence()?;
        site.wait_for_routes(L7, &[webs[0], webs[2]]).map(|()| ctx.clock.now().since(began))
    });
    repeat.record(SILENT, Value::seconds(Some(silenced?)));
    repeat.record(SILENT_FAILED, count(silence.not_connected + silence.broken));
    repeat.record(ATTEMPTS, count(resize.attempts + drain.attempts + silence.attempts));

    let began = ctx.clock.now();
    site.stop(webs[2], false)?;
    site.wait_for_routes(L7, &webs[..1])?;
    repeat.record(KILLED, Value::seconds(Some(ctx.clock.now().since(began))));
    repeat.add_events(started, site.events);
    Ok(repeat)
}

/// Goes from 3 to 5 kernel L4 nodes and back, with a request on every open connection after each change.
fn resize(site: &mut Site<'_>, repeat: &mut Repeat) -> Result<(), DrillError> {
    let edges = site.edges.clone();
    let open = (0..CONNECTIONS).map(|_| connect(L4)).collect::<Result<Vec<_>, _>>();
    let mut open = open.map_err(DrillError::setup("open the connections"))?;
    open.retain(is_served);
    (3..5).try_for_each(|index| site.start_edge(index))?;
    site.wait_for_routes(L4, &edges)?;
    open.retain(is_served);

    let flows = edges[3].run("nft list ruleset")? + &edges[4].run("nft list ruleset")?;
    let has_moved = |stream: &&TcpStream| {
        stream.local_addr().is_ok_and(|own| flows.contains(&format!("{} . {} ", own.ip(), own.port())))
    };
    let moved = open.iter().filter(has_moved).count();
    repeat.record(MOVED, count(moved));

    for remaining in [4, 3] {
        site.stop(edges[remaining], true)?;
        site.wait_for_routes(L4, &edges[..remaining])?;
        open.retain(is_served);
    }
    let broken = CONNECTIONS - open.len();
    let is_vacuous = broken == 0 && moved == 0;
    let unmeasured = || Value::NotMeasured("the router moved no connection".to_owned());
    repeat.record(BROKEN, if is_vacuous { unmeasured() } else { count(broken) });
    Ok(())
}

/// Stops an L7 balancer to which the router sends connections directly.
fn drain(site: &mut Site<'_>) -> Result<(), DrillError> {
    let webs = site.webs.clone();
    sleep(SETTLE);
    site.stop(webs[0], !site.lacks(Mechanism::Withdrawal))?;
    site.wait_for_routes(L7, &webs[1..])?;
    sleep(SETTLE);
    Ok(())
}
