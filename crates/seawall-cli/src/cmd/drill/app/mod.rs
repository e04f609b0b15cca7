//! `seawall drill app`. [`settings`] selects what the scratch Seawall may know of the configuration, and
//! [`environment`] refuses production's variables.

mod environment;
mod settings;
#[cfg(test)]
mod tests;

use std::fs;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use clap::Args;
use http::Uri;
use seawall_drill::scenario::app::{self, AppReport, Event, Plan};
use seawall_operator::plan::MeasuredCapacity;
use seawall_policy::Clock;
use serde_json::json;

use super::RunArgs;
use crate::config::{Config, ConfigSource};
use crate::exit::Failure;

const DEFAULT_DATA: &str = "./seawall-data";

#[derive(Args)]
pub(crate) struct AppArgs {
    /// The application's name in the configuration
    name: String,
    /// The environment of the copies, with test databases and test keys; /dev/null if they need none
    #[arg(long, value_name = "FILE")]
    env_file: PathBuf,
    /// Any of kill, hang, slow-dependency, failing-dependency, overload and bad-deploy (default: all that apply)
    #[arg(long, value_name = "EVENT", value_delimiter = ',')]
    events: Vec<Event>,
    /// Path to GET; repeat it for several
    #[arg(long, default_value = "/", value_parser = parse_path)]
    path: Vec<Uri>,
    /// Requests per second, except under overload
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..=5_000))]
    rate: u16,
    /// Write an HTML report to this file
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
    /// The real Seawall's data directory, where the capacity is stored for `seawall plan`
    #[arg(long, value_name = "DIR", default_value = DEFAULT_DATA)]
    data: PathBuf,
    /// Keep the scratch Seawall's configuration, data and logs in this directory
    #[arg(long, value_name = "DIR")]
    keep: Option<PathBuf>,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    source: ConfigSource,
}

impl AppArgs {
    pub(super) fn run(&self, clock: &Arc<dyn Clock>) -> Result<ExitCode, Failure> {
        let config = self.source.load()?;
        let plan = self.plan(&config)?;
        for warning in environment::check(&config, &plan.env_file)? {
            eprintln!("seawall: warning: {warning}");
        }

        crate::up::limits::raise_open_files();
        let options = super::options(&RunArgs { keep: self.keep.clone(), ..RunArgs::default() })?;
        let mut outcome = app::play(&plan, &options, clock.clone()).map_err(super::failure)?;
        outcome.report.command = self.command();

        print!("{}", if self.json { format!("{:#}\n", json!(outcome)) } else { outcome.table() });
        self.save_capacity(&config, &outcome, clock.as_ref());
        if let Some(path) = &self.report {
            fs::write(path, outcome.html()).map_err(|error| Failure::cannot_write(path, error))?;
        }
        Ok(super::exit(outcome.report.verdict.exit_code()))
    }

    fn plan(&self, config: &Config) -> Result<Plan, Failure> {
        let apps = settings::applications(config, &self.name)?;
        let mut dependencies = config.app[&self.name].calls.clone();
        dependencies.retain(|name| *name != self.name);

        let env_file =
            fs::canonicalize(&self.env_file).map_err(|error| Failure::cannot_read(&self.env_file, error))?;
        let replaced = canonical(environment::configured_files(config));
        let mut left_out = canonical(config.files().into_iter().chain([self.data.clone()]));
        let dirs = canonical(apps.iter().map(|app| app.dir.clone()));
        left_out.retain(|path| !replaced.contains(path) && !dirs.contains(path));

        Ok(Plan {
            name: self.name.clone(),
            balancer: settings::balancer(config, &apps)?,
            host: settings::host(config, &self.name),
            paths: self.path.clone(),
            rate: self.rate.into(),
            events: self.selected_events(!dependencies.is_empty())?,
            apps,
            dependencies,
            env_file,
            replaced,
            left_out,
        })
    }

    fn selected_events(&self, has_dependency: bool) -> Result<Vec<Event>, Failure> {
        let applies = |event: &Event| has_dependency || !event.needs_dependency();
        if let Some(event) = self.events.iter().find(|event| !applies(event)) {
            return Err(Failure::Usage(format!(
                "{event} needs a dependency, but app.{}.calls is empty",
                self.name
            )));
        }

        let is_selected = |event: &Event| self.events.is_empty() || self.events.contains(event);
        Ok(Event::ALL.into_iter().filter(applies).filter(is_selected).collect())
    }

    /// The command that repeats the run, without the overrides that may hold a secret.
    fn command(&self) -> String {
        let mut command = format!("seawall drill app {} --env-file {}", self.name, self.env_file.display());
        command.extend(self.source.file.iter().map(|file| format!(" --config {}", file.display())));
        command.extend(self.events.iter().map(|event| format!(" --events {event}")));
        command.extend(self.path.iter().map(|path| format!(" --path '{path}'")));
        if self.data != Path::new(DEFAULT_DATA) {
            command += &format!(" --data {}", self.data.display());
        }

        let is_public = |set: &&String| set.starts_with("balancer.pool.") || set.contains(".instances=");
        command.extend(self.source.set.iter().filter(is_public).map(|set| format!(" --set '{set}'")));
        command + &format!(" --rate {}", self.rate)
    }

    fn save_capacity(&self, config: &Config, outcome: &AppReport, clock: &dyn Clock) {
        let Some(requests_per_second) = outcome.capacity else { return };
        let capacity = MeasuredCapacity { requests_per_second, measured_ms: clock.wall().0 };
        match capacity.save(&self.data, settings::service(config, &self.name)) {
            Ok(path) => eprintln!("`seawall plan` takes the capacity from {}", path.display()),
            Err(error) => eprintln!(
                "seawall: warning: cannot store the capacity in {}: {error}; use `seawall plan --requests RATE \
                 --capacity {requests_per_second}`",
                self.data.display()
            ),
        }
    }
}

/// Runs the application that drills deploy, at `HOST` and `PORT`.
pub(super) fn serve_stub(status: u16) -> Result<ExitCode, Failure> {
    let ip = std::env::var("HOST").unwrap_or_default().parse().unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST));
    let port = std::env::var("PORT").unwrap_or_default().parse::<u16>();
    let port = port.map_err(|_| Failure::Usage("set PORT to the port to listen on".to_owned()))?;

    println!("process {} responds with {status}", std::process::id());
    let served = app::stub::serve((ip, port).into(), status);
    served
        .map(|()| ExitCode::SUCCESS)
        .map_err(|error| Failure::Failed(format!("cannot listen on port {port}: {error}")))
}

fn parse_path(text: &str) -> Result<Uri, &'static str> {
    text.parse().ok().filter(|_| text.starts_with('/')).ok_or("expected a path, such as /products?page=2")
}

/// Omits the paths that do not exist.
fn canonical(paths: impl IntoIterator<Item = PathBuf>) -> Vec<PathBuf> {
    paths.into_iter().filter_map(|path| path.canonicalize().ok()).collect()
}

/// An application without `dir` runs in Seawall's working directory.
fn directory(dir: Option<&Path>) -> &Path {
    dir.unwrap_or(Path::new("."))
}
