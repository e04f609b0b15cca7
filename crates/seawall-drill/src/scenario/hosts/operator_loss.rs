//! Drill: operators are frozen and killed, and then watch a host die. Each runs in a process of its own, so that it
//! can fail alone.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use seawall_policy::Mono;
use seawall_rig::Client;
use seawall_rig::fault::process::Process;
use serde_json::Value as Json;
use tokio::time::sleep;

use super::setup::{OPERATOR_PORT, READY_PORTS, REGISTRY_PORT};
use super::{NAMES, NODES, Run, api, audit};
use crate::scenario::traffic::Traffic;
use crate::scenario::{Control, DrillError, Mechanism, NegativeControl, Scenario, Target, Value};

const FAILED: &str = "failed requests, operator faults";
const CHANGES: &str = "state changes, operator faults";
const TAKEOVER: &str = "until another operator holds the lease";
const TWO_HOLDERS: &str = "moments with two lease holders";
const DETECTION: &str = "until the console shows a dead host";

/// Of one request. A frozen operator delays each round by this much.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Of each wait. Above every target.
const TIMEOUT: Duration = Duration::from_secs(45);
/// An open console shows its data at most this much later.
const PAGE_REFRESH: Duration = Duration::from_secs(1);
/// On each node, with the operator.
const SYSTEMS: usize = READY_PORTS.len() + 1;

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "operator-loss",
    title: "operators are frozen and killed, and then a host loses power, under load on all systems",
    promise: "without the operator no request fails and nothing else changes state; another takes the lease within \
              30 s; the console shows a dead host within 5 s",
    targets: &[
        Target::at_most(FAILED, 0.0, "requests", "no system depends on the operator"),
        Target::at_most(
            CHANGES,
            0.0,
            "changes",
            "of any other system's state or restarts, or of the registry's leader",
        ),
        Target::at_most(TAKEOVER, 30.0, "s", "the session's TTL and its lock delay"),
        Target::at_most(
            TWO_HOLDERS,
            0.0,
            "polls",
            "a frozen holder knows from its clock that the lease has lapsed",
        ),
        Target::at_most(DETECTION, 5.0, "s", "at both other operators, plus the page's refresh interval"),
        audit::LOST,
    ],
    controls: &[
        NegativeControl { control: Control::Without(Mechanism::Probe), breaks: &[DETECTION] },
        NegativeControl { control: Control::Without(Mechanism::Spare), breaks: &[TAKEOVER] },
        NegativeControl { control: Control::Without(Mechanism::Isolation), breaks: &[CHANGES] },
    ],
    repeats: 1,
    run_repeat: |ctx| Box::pin(async move { super::run(&ctx, &SCENARIO, script) }),
};

async fn script(run: &mut Run<'_>) -> Result<(), DrillError> {
    let mut operators = Operators::start(run).await?;
    let outcome = lose_operators(run, &mut operators).await;
    let ended = run.now();
    operators.changes.iter().for_each(|change| run.note(format!("changed: {change}")));
    run.repeat.record(CHANGES, Value::Measured(operators.changes.len() as f64));
    run.repeat.record(TWO_HOLDERS, Value::Measured(f64::from(operators.two_holders)));
    run.repeat.record(TAKEOVER, Value::longest(operators.takeovers.iter().copied()));
    outcome?;
    lose_host(run).await?;
    let failed = run.load.journal.failed_requests(|request| request.start < ended);
    run.repeat.record(FAILED, Value::Measured(failed as f64));
    Ok(())
}

async fn lose_operators(run: &mut Run<'_>, operators: &mut Operators) -> Result<(), DrillError> {
    let is_whole_host = run.ctx.options.without.contains(&Mechanism::Isolation);
    let frozen = operators.wait_for_holder(run, None).await?;
    let (host, start) =
        (&run.cluster.nodes()[frozen], run.begin(format!("the lease holder on {} is frozen", NAMES[frozen])));
    operators.processes[frozen].pause()?;
    if is_whole_host {
        host.pause()?;
    }
    let killed = operators.wait_for_takeover(run, frozen, start).await;
    run.begin(format!("the operator on {} continues", NAMES[frozen]));
    host.resume()?;
    operators.holders(None).await;
    let killed = killed?;

    let start = run.begin(format!("the lease holder on {} is killed", NAMES[killed]));
    operators.processes[killed].kill()?;
    operators.wait_for_takeover(run, killed, start).await?;

    let start = run.begin("all operators are killed".to_owned());
    operators.processes.clear();
    // A full run outlasts the balancers' probes.
    while run.now().since(start) < run.seconds(5, 30) {
        operators.compare_states().await;
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

async fn lose_host(run: &mut Run<'_>) -> Result<(), DrillError> {
    let mut operators = Operators::start(run).await?;
    let members = get(&mut operators.operators[0], "/v1/cluster").await["members"].take();
    let leader = members.as_array().into_iter().flatten().find(|member| member["leader"] == true);
    let node = NAMES.iter().position(|name| leader.is_some_and(|leader| leader["name"] == *name));
    let node = node.ok_or_else(|| DrillError::not_serving("the registry had no leader", TIMEOUT))?;
    let host = &run.cluster.nodes()[node];
    operators.operators.remove(node);
    let start = run.begin(format!("{}, which has the registry's leader, loses power", host.name()));
    host.power_off()?;
    let mut detection = None;
    while detection.is_none() && run.now().since(start) < TIMEOUT {
        sleep(POLL_INTERVAL / 2).await;
        let shown =
            join_all(operators.operators.iter_mut().map(|client| shows_down(client, host.name()))).await;
        detection = shown.iter().all(|is_shown| *is_shown).then(|| run.now().since(start) + PAGE_REFRESH);
    }
    run.repeat.record(DETECTION, Value::seconds(detection));
    run.wait_until_serving(Duration::ZERO).await;
    run.begin(format!("{} boots", host.name()));
    host.power_on()?;
    run.start_node(node).await?;
    run.wait_until_serving(run.seconds(3, 10)).await;
    Ok(())
}

async fn shows_down(operator: &mut Client, host: &str) -> bool {
    count(&get(operator, "/v1/cluster").await, |i| i["host"] == host && i["health"] == "down") == SYSTEMS
}

/// The operators, and what was observed while they failed. Dropping it kills them.
#[derive(Default)]
struct Operators {
    processes: Vec<Process>,
    operators: Vec<Client>,
    /// Each with its name, the path that describes its state, and that state at the start.
    others: Vec<(String, Client, &'static str, Json)>,
    changes: BTreeSet<String>,
    takeovers: Vec<Option<Duration>>,
    two_holders: u32,
}

impl Operators {
    /// Returns once each sees every instance of the cluster serve.
    async fn start(run: &mut Run<'_>) -> Result<Operators, DrillError> {
        let (mut this, setup, options) = (Operators::default(), &run.cluster.setup, &run.ctx.options);
        // A receiver for alerts makes an operator contend for the lease. Nothing listens on the node's own port 9.
        let secret = setup.dir.join("webhook.secret");
        std::fs::write(&secret, "whsec_b3BlcmF0b3ItbG9zcy1kcmlsbC1zZWNyZXQ=")
            .map_err(DrillError::setup("write a secret"))?;
        let webhook =
            format!("operator.alerts.webhooks=[{{url='http://127.0.0.1:9/',secret_file={secret:?}}}]");
        for (node, host) in run.cluster.nodes().iter().enumerate() {
            let mut args = setup.up_args(host, &["operator"]);
            if node == 0 || !options.without.contains(&Mechanism::Spare) {
                args.extend(["--set".to_owned(), webhook.clone()]);
            }
            if options.without.contains(&Mechanism::Probe) {
                args.extend(["--set", "operator.probe_interval=20s"].map(str::to_owned));
            }
            let args: Vec<&str> = args.iter().map(String::as_str).collect();
            this.processes.push(host.start("operator", &options.binary, &args)?);
            this.operators.push(Traffic::connect(setup.direct(host, OPERATOR_PORT)));
            let paths = READY_PORTS.map(|port| (port, "/-/ready")).into_iter();
            for (port, path) in paths.chain([(REGISTRY_PORT, "/v1/status/leader")]) {
                let mut client = Traffic::connect(setup.direct(host, port));
                let state = get(&mut client, path).await;
                this.others.push((format!("{}:{port}{path}", host.name()), client, path, state));
            }
        }
        let (start, is_up) = (run.now(), |i: &Json| i["health"] == "ready" || i["health"] == "degraded");
        for client in &mut this.operators {
            while count(&get(client, "/v1/cluster").await, is_up) < NODES * SYSTEMS {
                this.processes.iter_mut().try_for_each(Process::check_alive)?;
                if run.now().since(start) > TIMEOUT {
                    return Err(DrillError::not_serving("the operators did not see every instance", TIMEOUT));
                }
                sleep(POLL_INTERVAL).await;
            }
        }
        run.note("each operator sees every instance".to_owned());
        Ok(this)
    }

    /// The nodes whose operators say that they hold the lease.
    async fn holders(&mut self, except: Option<usize>) -> Vec<usize> {
        let asked = self.operators.iter_mut().enumerate().filter(|(node, _)| Some(*node) != except);
        let holds = asked.map(async |(node, client)| {
            (get(client, "/v1/cluster").await["lease"]["held"] == true).then_some(node)
        });
        let holders: Vec<usize> = join_all(holds).await.into_iter().flatten().collect();
        self.two_holders += u32::from(holders.len() > 1);
        holders
    }

    async fn wait_for_holder(&mut self, run: &Run<'_>, except: Option<usize>) -> Result<usize, DrillError> {
        let start = run.now();
        while run.now().since(start) < TIMEOUT {
            if let Some(holder) = self.holders(except).await.first() {
                return Ok(*holder);
            }
            self.compare_states().await;
            sleep(POLL_INTERVAL).await;
        }
        Err(DrillError::not_serving("no operator took the lease", TIMEOUT))
    }

    async fn wait_for_takeover(
        &mut self,
        run: &mut Run<'_>,
        lost: usize,
        start: Mono,
    ) -> Result<usize, DrillError> {
        let holder = self.wait_for_holder(run, Some(lost)).await;
        self.takeovers.push(holder.is_ok().then(|| run.now().since(start)));
        holder.inspect(|holder| run.note(format!("the operator on {} holds the lease", NAMES[*holder])))
    }

    async fn compare_states(&mut self) {
        let changes = self.others.iter_mut().map(async |(name, client, path, before)| {
            let state = get(client, path).await;
            (state != *before).then(|| format!("{name} from {before} to {state}"))
        });
        self.changes.extend(join_all(changes).await.into_iter().flatten());
    }
}

/// Null without a JSON response.
async fn get(client: &mut Client, path: &str) -> Json {
    let response = client.send(api::get(path), REQUEST_TIMEOUT).await;
    response.ok().and_then(|response| serde_json::from_slice(response.body()).ok()).unwrap_or_default()
}

fn count(cluster: &Json, filter: impl Fn(&Json) -> bool) -> usize {
    cluster["instances"].as_array().into_iter().flatten().filter(|instance| filter(instance)).count()
}
