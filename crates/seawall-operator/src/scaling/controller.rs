//! Evaluates one group at every interval.
//!
//! Every operator does this, and learns of the holder's changes from the group's record. So each has the same
//! cool-downs and windows when it gets the lease. Only the holder goes on to `change`.

use std::sync::Arc;
use std::time::Duration;

use seawall_policy::autoscale::{Core, Observation};

use super::config::Config;
use super::driver::Driver;
use super::members::{self, Member};
use super::observer::Observer;
use super::queries::{Query, SYSTEMS};
use super::record::{self, GroupRecord, Started};
use super::{Board, Decision, GroupStatus, Outcome, Reading};
use crate::Context;
use crate::collect::Health;

const COLD_INTERVAL: Duration = Duration::from_secs(2);
/// Errors are expected, and not logged, while the registry starts beside the operator.
const STARTUP: Duration = Duration::from_secs(5);

pub(super) struct Controller {
    pub(super) context: Context,
    pub(super) config: Arc<Config>,
    pub(super) driver: Driver,
    pub(super) status: GroupStatus,
    /// In memory only if the group is observed.
    pub(super) record: GroupRecord,
    pub(super) core: Core,
    /// The processes that this operator started for the change in progress.
    pub(super) started: Vec<Started>,
    queries: Vec<Query>,
    up: Query,
    observer: Observer,
    /// The id of the newest decision that `core` knows.
    last_seen: String,
    /// Whether the last evaluation worked too. The first may see a cluster that is still starting.
    is_warm: bool,
}

/// A group's size and members at one evaluation.
pub(super) struct Snapshot {
    pub(super) members: Vec<Member>,
    pub(super) count: u32,
    /// The part of `count` that the driver sets, for a Kubernetes workload or an application.
    pub(super) replicas: u32,
}

impl Snapshot {
    pub(super) fn members_with(&self, wanted: fn(Health) -> bool) -> u32 {
        self.members.iter().filter(|member| wanted(member.health)).count() as u32
    }
}

impl Controller {
    pub(super) fn new(name: &str, config: &Arc<Config>, driver: Driver, context: &Context) -> Controller {
        let group = &config.group[name];
        let (service, policy) = (group.service(name), group.bounded_policy());
        let query = |metric| Query::of_group(config, name, metric, context.host.workers);
        Controller {
            context: context.clone(),
            config: config.clone(),
            driver,
            status: GroupStatus {
                name: name.to_owned(),
                service: service.to_owned(),
                driver: group.driver.name().to_owned(),
                policy: group.policy_name().to_owned(),
                min: policy.min,
                max: policy.max,
                reason: "not evaluated yet".to_owned(),
                ..GroupStatus::default()
            },
            record: GroupRecord::default(),
            core: Core::new(&policy),
            started: Vec::new(),
            queries: policy.metrics().into_iter().map(query).collect(),
            up: Query::new("up", Some("up".to_owned())),
            observer: Observer::new(config.window),
            last_seen: String::new(),
            is_warm: false,
        }
    }

    pub(super) async fn run(mut self, board: Arc<Board>) {
        let started_at = self.context.host.clock.now();
        let mut last_error = String::new();
        while self.context.host.tasks.sleep(self.pause()).await {
            (self.status.actual, self.status.desired, self.status.metrics) = (None, None, Vec::new());
            let error = self.evaluate().await.err().unwrap_or_default();
            self.is_warm = error.is_empty();
            if !error.is_empty() {
                self.status.reason.clone_from(&error);
            }

            if self.context.host.clock.now().since(started_at) >= STARTUP {
                if !error.is_empty() && error != last_error {
                    tracing::warn!(group = self.status.name, error, "cannot scale the group");
                }
                last_error = error;
            }

            let observed = matches!(self.driver, Driver::Observe).then_some(&*self.record.decisions);
            board.publish(&self.status, observed.unwrap_or_default());
        }
    }

    /// Seawall's systems get the time to register. An application does not wait an interval for its configured size.
    fn pause(&self) -> Duration {
        let is_misfit =
            self.is_application() && self.status.actual.is_some_and(|count| !self.is_in_bounds(count));
        let is_urgent = is_misfit || !self.is_warm && !self.is_system();
        if is_urgent { self.config.interval.min(COLD_INTERVAL) } else { self.config.interval }
    }

    fn is_application(&self) -> bool {
        matches!(self.driver, Driver::App(_))
    }

    pub(super) fn is_in_bounds(&self, count: u32) -> bool {
        (self.status.min..=self.status.max).contains(&count)
    }

    /// The size of an application whose bounds leave no choice. It applies whatever its health and metrics are.
    fn required_size(&self, count: u32) -> Option<u32> {
        let GroupStatus { min, max, .. } = self.status;
        let has_choice = min < max && self.is_in_bounds(count);
        (self.is_application() && !has_choice).then_some(count.min(max).max(min))
    }

    fn is_system(&self) -> bool {
        SYSTEMS.contains(&&*self.status.service)
    }

    async fn evaluate(&mut self) -> Result<(), String> {
        let snapshot = self.snapshot().await?;
        self.resume();
        let observation = self.observe(&snapshot);
        let decision = self.core.step(self.context.host.clock.now(), &observation);
        let (from, mut to, mut reason) = (snapshot.count, decision.desired, decision.reason);
        if from == 0 && matches!(self.driver, Driver::Local(_)) {
            (to, reason) = (self.status.min, "no instance is running".to_owned());
        } else if let Some(bound) = self.required_size(from) {
            to = bound;
            reason = format!("the configuration calls for {bound}");
        } else if let Some(obstacle) = self.scale_in_obstacle(&snapshot).filter(|_| to < from) {
            (to, reason) = (from, format!("{reason}; no scale-in while {obstacle}"));
        }
        let lacks_cpu = self.required_size(from).is_none()
            && self.status.metrics.iter().any(|metric| metric.name == "cpu" && metric.value.is_none());
        if lacks_cpu && snapshot.members.iter().any(|member| self.observer.is_warming_up(member)) {
            reason += "; an instance's cpu counts once it has served for a whole window";
        } else if lacks_cpu && from > 0 && !self.is_system() && !self.is_application() {
            reason +=
                "; scrape its process_cpu_seconds_total with [[operator.scrape]], or choose another policy";
        }
        for advice in decision.advice {
            reason += &format!("; {}: {}", advice.reason, advice.text);
        }
        let is_known = decision.recommended.is_some() || to != from || self.required_size(from).is_some();
        (self.status.actual, self.status.desired) = (Some(from), is_known.then_some(to));
        self.status.reason.clone_from(&reason);

        let serving = snapshot.members_with(Health::is_serving);
        if self.is_application() && serving < from {
            self.status.actual = Some(serving);
            self.status.reason +=
                &format!("; {serving} of {from} are healthy, see `seawall apps {}`", self.status.name);
        }

        let (at, group, error) = (self.context.host.clock.wall().0, self.status.name.clone(), String::new());
        let decision = Decision {
            id: record::new_id()?,
            at,
            group,
            from,
            to,
            reason,
            outcome: Outcome::Observed,
            error,
        };
        if matches!(self.driver, Driver::Observe) {
            self.note(decision);
        } else if self.is_warm || self.required_size(from).is_some() {
            self.change(decision, &snapshot).await?;
        }
        Ok(())
    }

    async fn snapshot(&mut self) -> Result<Snapshot, String> {
        let (context, name) = (&self.context, &self.status.name);
        let members = members::list(context, &self.status.service).await?;
        let mut snapshot = Snapshot { count: members.len() as u32, members, replicas: 0 };
        if !matches!(self.driver, Driver::Observe) {
            self.record = GroupRecord::load(context, name).await?;
        }
        match &mut self.driver {
            Driver::Local(local) => {
                if local.sync(&mut self.record).await? {
                    self.record.save(context, name, false).await?;
                }
                snapshot.count = local.count(&snapshot.members) as u32;
            }
            Driver::App(app) => {
                let status = app.read_status().await.map_err(|error| error.to_string())?;
                snapshot.members = status.instances.iter().filter_map(members::of_application).collect();
                snapshot.replicas = status.desired;

                let unmanaged = app.unmanaged().await.map_err(|error| error.to_string())?;
                snapshot.count = status.desired + unmanaged.len() as u32;
                snapshot.members.extend(unmanaged);
            }
            Driver::Kubernetes(kubernetes) => {
                snapshot.replicas = kubernetes.replicas().await?;
                kubernetes.add_pods(&mut snapshot.members).await?;
                snapshot.count =
                    members::workload_size(&self.status.service, snapshot.replicas, &snapshot.members);
            }
            Driver::Observe | Driver::Webhook(_) => {}
        }
        Ok(snapshot)
    }

    /// Tells the policy of the changes that any operator has made since the last evaluation.
    fn resume(&mut self) {
        let (clock, decisions) = (&self.context.host.clock, &self.record.decisions);
        let unseen = decisions.iter().take_while(|decision| decision.id != self.last_seen);
        for decision in
            unseen.filter(|decision| matches!(decision.outcome, Outcome::InProgress | Outcome::Done))
        {
            self.core.resume(clock.now(), age(decision, &self.context), decision.from, decision.to);
        }
        self.last_seen = decisions.first().map(|decision| decision.id.clone()).unwrap_or_default();
    }

    fn observe(&mut self, snapshot: &Snapshot) -> Observation {
        let now = self.context.host.clock.now();
        let mut observation = self.observer.observe(now, snapshot.count, &snapshot.members);
        for query in &self.queries {
            let name = query.metric.clone();
            let reading = self.observer.read(query, &query.series(&self.context), &snapshot.members);
            observation.metrics.extend(reading.map(|reading| (name.clone(), reading)));
            self.status.metrics.push(Reading { name, value: reading.map(|reading| reading.mean()) });
        }
        observation
    }

    /// The policy cannot see these if its metrics are values of the whole group.
    fn scale_in_obstacle(&self, snapshot: &Snapshot) -> Option<String> {
        if let Some(member) = snapshot.members.iter().find(|member| !member.is_serving()) {
            return Some(format!("{} is {}", member.address, member.health.as_str()));
        }
        let (up, is_system) = (self.up.series(&self.context), self.is_system());
        let is_up = |member: &Member, value| up.contains(&(Some(member.address.clone()), value));
        // A service of the user's need not be scraped at all.
        let silent =
            snapshot.members.iter().find(|member| is_up(member, 0.0) || is_system && !is_up(member, 1.0));
        silent.map(|member| format!("the metrics of {} are missing", member.address))
    }

    /// Keeps an observed group's decision. The count never follows, so the same one recurs at every evaluation.
    fn note(&mut self, decision: Decision) {
        let Decision { group, from, to, reason, .. } = &decision;
        if from != to && self.record.decisions.first().is_none_or(|last| (last.from, last.to) != (*from, *to))
        {
            tracing::info!(group, from, to, reason, "scaling recommended; the group has no driver");
            self.record.add(decision);
        }
    }
}

/// Zero if the clock of the operator that decided is ahead.
fn age(decision: &Decision, context: &Context) -> Duration {
    Duration::from_millis(context.host.clock.wall().0.saturating_sub(decision.at).max(0).unsigned_abs())
}
