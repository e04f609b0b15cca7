//! `seawall run`: the registry, the balancer and the operator with one `[app]` from the command line.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use toml::Value;

use super::backup::layout::lock_stopped;
use super::run_directory::RunDirectory;
use super::shortcut::{Shortcut, listen_address};
use super::{System, Up, data, own_registry, ports};
use crate::config::app::{Instances, name_problem};
use crate::config::{Config, ConfigSource, Log};
use crate::exit::Failure;

const SYSTEMS: [System; 3] = [System::Operator, System::Registry, System::Balancer];

#[derive(Args)]
pub(crate) struct Run {
    /// Name of the application
    #[arg(value_parser = application_name)]
    name: String,
    /// Number of instances, or a range to scale within, such as 3..10 (default: 1)
    #[arg(short = 'n', long, value_name = "COUNT")]
    instances: Option<Instances>,
    /// Working directory of the command (default: the current one)
    #[arg(long, value_name = "DIR")]
    dir: Option<String>,
    /// Path of the health check (default: any response to GET / passes)
    #[arg(long, value_name = "PATH")]
    health: Option<String>,
    /// Serve only requests for this host (default: all)
    #[arg(long)]
    host: Option<String>,
    /// The balancer's address: IP:PORT, or PORT on 127.0.0.1 (default: 127.0.0.1:8080)
    #[arg(long, value_name = "ADDR", value_parser = listen_address)]
    listen: Option<std::net::SocketAddr>,
    /// Set a variable; NAME alone passes it on from this environment (repeatable)
    #[arg(long, value_name = "NAME=VALUE")]
    env: Vec<String>,
    /// File of NAME=VALUE lines
    #[arg(long, value_name = "FILE")]
    env_file: Option<String>,
    /// The command listens on no port
    #[arg(long, conflicts_with_all = ["health", "host"])]
    worker: bool,
    /// Data directory to keep (default: ~/.local/state/seawall/run/NAME, emptied at each start)
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    #[command(flatten)]
    source: ConfigSource,
    /// Runs one instance in the foreground, on the port in the variable PORT or in the argument {port}
    #[arg(last = true, required = true)]
    command: Vec<String>,
}

fn application_name(text: &str) -> Result<String, &'static str> {
    name_problem(text).map_or_else(|| Ok(text.to_owned()), Err)
}

impl Run {
    pub(crate) fn run(self) -> Result<ExitCode, Failure> {
        let mut source = ConfigSource { file: self.source.file.clone(), set: self.settings()? };
        let config = Config::load_to_start(source.file.as_deref(), &source.set, &SYSTEMS)?;
        let unusable = config.with_users_keys(&config.operator.scaling.check_commands());
        if !unusable.is_empty() {
            return Err(Failure::Config(unusable));
        }

        // The terminal is for the application's output.
        let sets_level = source.set.iter().any(|setting| setting.starts_with("log.level"));
        if !sets_level && config.log.level == Log::default().level {
            source.set.push("log.level=warn".to_owned());
        }
        if let Some(own) = own_registry::address_apart(&config, &SYSTEMS)
            && !config.origin.sets_registry
        {
            source.set.push(format!("discovery.registry=[\"{own}\"]"));
        }

        let own_directory;
        let data = if let Some(data) = self.data {
            data
        } else {
            own_directory = RunDirectory::claim(&self.name, &config)?;
            own_directory.path.clone()
        };
        // The end of this command would stop the applications of another process on the directory.
        if data::check(&data).is_ok() {
            lock_stopped(&data).map_err(Failure::Failed)?;
        }
        ports::check_alone(&config)?;

        let up = Up {
            systems: SYSTEMS.into(),
            shortcut: Shortcut::default(),
            data,
            source,
            json: false,
            failpoint: Vec::new(),
            fixed_config: None,
            stops_apps: true,
            foreground: Some(self.name),
        };
        up.run()
    }

    /// The flags as overrides, which every reload and deploy applies again, followed by the user's own.
    fn settings(&self) -> Result<Vec<String>, Failure> {
        let setting = |key: &str, value: Value| format!("app.{}.{key}={value}", self.name);
        let mut settings = vec![setting("command", self.command.clone().into())];
        if self.worker {
            settings.push(setting("worker", true.into()));
        } else {
            settings.push(setting("host", self.host.as_deref().unwrap_or("*").into()));
        }
        settings.extend(self.instances.map(|instances| setting("instances", instances.into())));
        for (key, text) in [("dir", &self.dir), ("health", &self.health), ("env_file", &self.env_file)] {
            settings.extend(text.as_deref().map(|text| setting(key, text.into())));
        }

        let mut passed = Vec::new();
        for variable in &self.env {
            match variable.split_once('=') {
                None => passed.push(variable.clone()),
                Some((name, _)) if name.is_empty() || name.contains('.') => {
                    return Err(Failure::Usage("--env: use NAME=VALUE, without a dot in the name".into()));
                }
                Some((name, value)) => settings.push(setting(&format!("env.{name}"), value.into())),
            }
        }
        if !passed.is_empty() {
            settings.push(setting("pass_env", passed.into()));
        }

        settings.extend_from_slice(&self.source.set);
        settings.extend(self.listen.map(|addr| format!("balancer.listen={addr}")));
        Ok(settings)
    }
}
