//! Under sustained load, increments are refused so that reads keep working.

use std::error::Error;
use std::sync::Arc;

use seawall_net::admission::Admission;
use seawall_net::degradation::{Driver, Signals, describe_levels};
use seawall_net::host::{Host, State};
use seawall_policy::Mono;
use seawall_policy::degradation::condition::{Signal, Value};
use seawall_policy::degradation::{Core, Level, Policy};
use tokio::sync::watch;

pub(super) const IN_FLIGHT_MAX: usize = 2_048;

/// Requests in flight, as a fraction of [`IN_FLIGHT_MAX`].
#[derive(Default)]
pub(super) struct Load(f64);

#[derive(Clone, Copy, PartialEq)]
pub(super) struct Effects {
    pub(super) read_only: bool,
}

impl Signals for Load {
    type Effects = Effects;

    fn get(&self, signal: &Signal, _: Mono) -> Option<Value> {
        (signal.what == "load").then_some(Value::Number(self.0))
    }

    fn effects(core: &Core) -> Effects {
        Effects { read_only: core.effect("writes") == Some("off") }
    }
}

pub(super) fn start(
    admission: Arc<Admission>,
    state: watch::Sender<State>,
    host: &Host,
) -> Result<Driver<Load>, Box<dyn Error>> {
    let overloaded = Level {
        level: 1,
        name: "overloaded".to_owned(),
        enter: Some("load >= 85% for 10s".parse()?),
        exit: Some("load < 60% for 10s".parse()?),
        effects: vec!["writes=off".to_owned()],
        ..Level::default()
    };

    let level = host.metrics.gauge("degradation_level", "Highest active degradation level");
    let observer = move |core: &Core, _: &Load| {
        level.set(i64::from(core.level()));
        state.send_replace(State::serving(&describe_levels(core)));
    };

    let driver = Driver::new(Policy { rung: vec![overloaded] }, host.clock.now()).with_observer(observer);
    driver.spawn("counter-degradation", host, move || {
        Load(admission.in_flight() as f64 / IN_FLIGHT_MAX as f64)
    });
    Ok(driver)
}
