//! Drill: a user's own application meets common faults, under a scratch Seawall.
//!
//! `copy` copies its directory, and `scratch` runs the copy. `run` applies load and records it, `events` and `overload`
//! inject the faults, and `targets` has the bounds and the remedy for each miss. [`stub`] is the broken release.

mod copy;
mod events;
mod overload;
mod report;
mod run;
mod scratch;
pub(super) mod status;
pub mod stub;
mod targets;

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;

use http::Uri;
use seawall_policy::Clock;
use tokio::signal::unix::{SignalKind, signal};
use toml::Table;

pub use self::report::{AppReport, Remedy};
use self::run::Run;
pub(super) use self::run::{Requests, describe};
use self::scratch::Scratch;
use super::chaos::interrupt::Interrupt;
use super::{DrillError, Options, RunContext};

/// What to run, and what to do to it.
pub struct Plan {
    /// The application under test.
    pub name: String,
    /// It and all that it calls, directly or not.
    pub apps: Vec<Application>,
    /// The applications that it calls directly.
    pub dependencies: Vec<String>,
    /// The `[balancer]` section, without any address.
    pub balancer: Table,
    /// The `Host` of the requests. Without one, they go to the application's internal listener.
    pub host: Option<String>,
    pub paths: Vec<Uri>,
    /// Requests per second, except under overload.
    pub rate: f64,
    /// In the order of [`Event::ALL`].
    pub events: Vec<Event>,
    /// The environment of every application. Absolute.
    pub env_file: PathBuf,
    /// Production's environment files, which the copy replaces with `env_file`. Canonical.
    pub replaced: Vec<PathBuf>,
    /// Files and directories that the copy leaves out. Canonical.
    pub left_out: Vec<PathBuf>,
}

/// One `[app.NAME]` section.
pub struct Application {
    pub name: String,
    pub command: Vec<String>,
    /// The directory to copy. Absolute.
    pub dir: PathBuf,
    /// The further keys, without a port or an environment.
    pub settings: Table,
}

/// What the drill does to the application.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event {
    Kill,
    Hang,
    SlowDependency,
    FailingDependency,
    Overload,
    BadDeploy,
}

impl Event {
    /// The bad deploy is last, because nothing works after one that is not reverted.
    pub const ALL: [Event; 6] = [
        Event::Kill,
        Event::Hang,
        Event::SlowDependency,
        Event::FailingDependency,
        Event::Overload,
        Event::BadDeploy,
    ];

    #[must_use]
    pub fn needs_dependency(self) -> bool {
        matches!(self, Event::SlowDependency | Event::FailingDependency)
    }

    fn name(self) -> &'static str {
        match self {
            Event::Kill => "kill",
            Event::Hang => "hang",
            Event::SlowDependency => "slow-dependency",
            Event::FailingDependency => "failing-dependency",
            Event::Overload => "overload",
            Event::BadDeploy => "bad-deploy",
        }
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Event {
    type Err = DrillError;

    fn from_str(name: &str) -> Result<Event, DrillError> {
        let names = Event::ALL.map(Event::name).join(", ");
        let event = Event::ALL.into_iter().find(|event| event.name() == name);
        event.ok_or_else(|| DrillError::Usage(format!("unknown event {name:?}; expected one of: {names}")))
    }
}

/// Plays the events in turn, and leaves the report's `command` to the caller. Blocks; must not be called from async code.
pub fn play(plan: &Plan, options: &Options, clock: Arc<dyn Clock>) -> Result<AppReport, DrillError> {
    let interrupt = Interrupt::listen()?;
    // The temporary directory has the copies, also with `--keep`.
    let name = format!("{}-{}", plan.name, clock.wall().0);
    let (ctx, temporary) = RunContext::new(options, options.seed, &name, clock)?;

    let work = async {
        // When the terminal closes, the scratch Seawall would reload and run on.
        let mut hangup = signal(SignalKind::hangup()).map_err(DrillError::setup("handle signals"))?;
        let scratch = Scratch::start(&ctx, plan, temporary.path(), &interrupt)?;
        tokio::select! {
            _ = hangup.recv() => Err(DrillError::Interrupted),
            report = Run::new(&ctx, plan, scratch).play() => report,
        }
    };
    crate::block_on(interrupt.guard(work)).map_err(DrillError::setup("start a runtime"))?
}

fn progress(line: &str) {
    super::progress::show("drill", line);
}
