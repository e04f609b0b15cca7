//! Simulated hosts, processes and a registry around the pure decisions.
//!
//! A host acts some random time after it has read the registry, so its knowledge is stale and writes conflict.

use std::collections::BTreeMap;
use std::time::Duration;

use seawall_policy::{Mono, Rng, Wall};

use crate::scaling::apps::liveness::Liveness;
use crate::scaling::apps::plan::{self, Failure, Plan, Report};
use crate::scaling::apps::process::Check;
use crate::scaling::apps::reconcile::{Action, Reconciler};
use crate::scaling::apps::rollout::{Judgement, Rollout};
use crate::scaling::apps::store::Stored;
use crate::scaling::{AppInstance, DeployKind, InstanceState};

const TICKS_PER_SECOND: u32 = 10;
const START_TIMEOUT: Duration = Duration::from_secs(20);
const STEP_TIMEOUT: Duration = Duration::from_secs(100);
/// How long a process takes to listen, and to drain.
const DELAY: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Behaviour {
    Works,
    Crashes,
    Hangs,
    FailsCheck,
    /// Passes its check, and fails requests.
    FailsRequests,
}

pub(super) struct Process {
    pub(super) instance: AppInstance,
    pub(super) behaviour: Behaviour,
    /// When it started, or began to drain.
    since: Mono,
}

struct Operator {
    reconciler: Reconciler,
    rollout: Rollout,
    liveness: Liveness,
    read: Stored,
    is_current: bool,
    next_round: Mono,
}

impl Operator {
    fn new(host: &str) -> Operator {
        Operator {
            reconciler: Reconciler::new(host, START_TIMEOUT),
            rollout: Rollout::new(STEP_TIMEOUT),
            liveness: Liveness::default(),
            read: Stored::default(),
            is_current: false,
            next_round: Mono::default(),
        }
    }
}

pub(super) struct Host {
    id: String,
    pub(super) is_up: bool,
    pub(super) is_changed: bool,
    pub(super) processes: Vec<Process>,
    pub(super) snapshots: BTreeMap<u32, Behaviour>,
    pub(super) starts: u32,
    operator: Operator,
}

impl Host {
    fn new(index: usize) -> Host {
        let id = index.to_string();
        Host {
            operator: Operator::new(&id),
            id,
            is_up: true,
            is_changed: false,
            processes: Vec::new(),
            snapshots: BTreeMap::new(),
            starts: 0,
        }
    }

    pub(super) fn restart_operator(&mut self) {
        self.operator = Operator::new(&self.id);
    }

    pub(super) fn power_off(&mut self) {
        self.is_up = false;
        self.processes.clear();
        self.restart_operator();
    }

    fn check(&mut self, now: Mono) {
        let reconciler = &mut self.operator.reconciler;
        for mut process in std::mem::take(&mut self.processes) {
            let id = process.instance.id.clone();
            let is_draining = process.instance.state == InstanceState::Draining;
            let is_early = now.since(process.since) < DELAY;
            reconciler.add(now, process.instance.clone());
            if process.behaviour == Behaviour::Crashes || is_draining && !is_early {
                reconciler.ended(now, &id, "exited");
                continue;
            }

            let check = if is_early || process.behaviour == Behaviour::Hangs {
                Check::NoResponse("no response".to_owned())
            } else if process.behaviour == Behaviour::FailsCheck {
                Check::Failed(503)
            } else {
                process.instance.state = InstanceState::Healthy;
                Check::Passed
            };
            reconciler.checked(now, &id, check);
            self.processes.push(process);
        }
    }

    fn execute(&mut self, now: Mono, action: Action) {
        match action {
            Action::Start { release } => {
                self.starts += 1;
                let id = format!("{}-{}", self.id, self.starts);
                let address = Some(([127, 0, 0, 1], 1).into());
                let instance = AppInstance { id, address, release, ..AppInstance::default() };
                self.operator.reconciler.add(now, instance.clone());
                self.processes.push(Process { instance, behaviour: self.snapshots[&release], since: now });
            }
            Action::Drain { id } => {
                let process = self.processes.iter_mut().find(|process| process.instance.id == id).unwrap();
                process.instance.state = InstanceState::Draining;
                process.since = now;
                self.operator.reconciler.draining(&id);
            }
            Action::Kill { id, cause } => {
                self.processes.retain(|process| process.instance.id != id);
                self.operator.reconciler.ended(now, &id, &cause);
            }
        }
    }

    fn update_report(&mut self, plan: &Plan) {
        let reconciler = &self.operator.reconciler;
        let report = Report {
            revision: plan.revision,
            deploy: plan.last_id(),
            releases: self.snapshots.keys().map(|release| (*release, *release)).collect(),
            is_changed: self.is_changed,
            instances: reconciler.instances(),
            failure: plan.advancing().and_then(|deploy| reconciler.failure(deploy.to)).cloned(),
            failed_starts: reconciler.failed_starts(plan.release),
            ..Report::default()
        };
        self.operator.read.reports.insert(self.id.clone(), report);
    }

    fn act(&mut self, now: Mono, plan: &Plan, files: Behaviour) {
        let release = plan.configured_release(&self.operator.read.reports);
        if let Some(release) = release.filter(|release| !self.snapshots.contains_key(release)) {
            self.snapshots.insert(release, files);
            self.is_changed = false;
        }
        self.check(now);
        self.update_report(plan);

        let operator = &mut self.operator;
        for action in operator.reconciler.decide(now, plan, &operator.read.reports, operator.is_current) {
            self.execute(now, action);
        }
        self.update_report(plan);
    }

    fn judge(&self, plan: &Plan) -> Judgement {
        let Some(deploy) = plan.advancing() else { return Judgement::Pending };
        if plan::healthy(&self.operator.read.reports, deploy.to).next().is_none() {
            Judgement::Pending
        } else if self.snapshots.get(&deploy.to) == Some(&Behaviour::FailsRequests) {
            Judgement::Failed(Failure::new("requests fail"))
        } else {
            Judgement::Passed("in the simulation")
        }
    }

    fn write(&mut self, now: Mono, mut plan: Plan, registry: &mut Stored) {
        let judgement = self.judge(&plan);
        let Operator { read, liveness, rollout, .. } = &mut self.operator;
        registry.reports.insert(self.id.clone(), read.reports[&self.id].clone());
        registry.versions.insert(self.id.clone(), now.0);

        for host in liveness.observe(now, &read.versions) {
            if registry.versions.get(&host) == read.versions.get(&host) {
                registry.versions.remove(&host);
                registry.reports.remove(&host);
            }
        }
        if read.reports.keys().next() != Some(&self.id) {
            return rollout.pause();
        }

        rollout.advance(now, Wall(0), &mut plan, &read.reports, judgement);
        if registry.plan_version == read.plan_version && registry.plan.as_ref() != Some(&plan) {
            assert!(plan.is_valid(), "{plan:?}");
            registry.plan = Some(plan);
            registry.plan_version += 1;
        }
    }
}

pub(super) struct Cluster {
    pub(super) rng: Rng,
    pub(super) hosts: Vec<Host>,
    pub(super) has_registry: bool,
    /// What a new snapshot would run.
    pub(super) files: Behaviour,
    /// The fewest instances that have served since the cluster was started.
    pub(super) serving_min: usize,
    registry: Stored,
    now: Mono,
}

impl Cluster {
    pub(super) fn start(seed: u64, hosts: usize, count: u32, files: Behaviour) -> Cluster {
        println!("seed {seed}: {count} instances on {hosts} hosts");
        let mut cluster = Cluster {
            rng: Rng::new(seed),
            hosts: (0..hosts).map(Host::new).collect(),
            has_registry: true,
            files,
            serving_min: 0,
            registry: Stored { plan: Some(Plan::new(count)), ..Stored::default() },
            now: Mono::default(),
        };
        cluster.run(30);
        cluster.serving_min = cluster.serving();
        cluster
    }

    pub(super) fn plan(&self) -> &Plan {
        self.registry.plan.as_ref().unwrap()
    }

    pub(super) fn edit_plan(&mut self) -> &mut Plan {
        self.registry.plan_version += 1;
        self.registry.plan.as_mut().unwrap()
    }

    /// Returns whether it was accepted.
    pub(super) fn deploy(&mut self, files: Behaviour) -> bool {
        let is_accepted = self.edit_plan().deploy(DeployKind::Deploy, Wall(0)).is_ok();
        if is_accepted {
            self.files = files;
        }
        is_accepted
    }

    pub(super) fn roll_back(&mut self) -> bool {
        let reports = self.registry.reports.clone();
        self.edit_plan().roll_back(&reports, Wall(0)).is_ok()
    }

    pub(super) fn processes(&self) -> impl Iterator<Item = &Process> {
        self.hosts.iter().flat_map(|host| &host.processes)
    }

    pub(super) fn serving(&self) -> usize {
        let working = self.processes().filter(|process| process.behaviour == Behaviour::Works);
        working.filter(|process| process.instance.state == InstanceState::Healthy).count()
    }

    pub(super) fn run(&mut self, seconds: u32) {
        for _ in 0..seconds * TICKS_PER_SECOND {
            self.now = self.now + Duration::from_secs(1) / TICKS_PER_SECOND;
            self.tick();
            self.serving_min = self.serving_min.min(self.serving());
        }
    }

    fn tick(&mut self) {
        let now = self.now;
        for host in self.hosts.iter_mut().filter(|host| host.is_up && now >= host.operator.next_round) {
            if let Some(plan) = host.operator.read.plan.clone() {
                host.act(now, &plan, self.files);
                if self.has_registry && host.operator.is_current {
                    host.write(now, plan, &mut self.registry);
                }
            }

            if self.has_registry {
                host.operator.read = self.registry.clone();
            } else {
                host.operator.rollout.pause();
            }
            host.operator.is_current = self.has_registry;
            host.operator.next_round = now + Duration::from_millis(self.rng.below(1_000));
        }
    }

    /// Exactly the wanted processes run, of the current release, in equal shares.
    #[track_caller]
    pub(super) fn assert_settled(&self) {
        let plan = self.plan();
        let count = plan.count as usize;
        assert!(plan.in_progress().is_none(), "{plan:?}");
        assert_eq!([self.serving(), self.processes().count()], [count; 2], "{plan:?}");
        assert!(self.processes().all(|process| process.instance.release == plan.release), "{plan:?}");

        let live = self.hosts.iter().filter(|host| host.is_up).count();
        assert!(self.hosts.iter().all(|host| host.processes.len() <= count.div_ceil(live)), "{plan:?}");
    }
}
