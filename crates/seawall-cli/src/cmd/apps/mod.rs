//! `seawall apps`, and the other clients of the operator's `/v1/apps`.

pub(crate) mod deploy;
pub(crate) mod foreground;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};
use seawall_operator::scaling::{AppInstance, AppStatus, Deploy, stop_applications};
use seawall_policy::Wall;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::http::{ApiClient, ServerArgs, block_on, encode_segment};
use super::terminal::{escape, print, table};
use crate::config::ConfigSource;
use crate::exit::Failure;
use crate::up::backup::layout::lock_stopped;

/// Above the operator's own deadline.
const TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct AppsArgs {
    #[command(subcommand)]
    verb: Option<Verb>,
    /// Show only this application, with its recent deploys
    name: Option<String>,
    #[command(flatten)]
    operator: OperatorArgs,
}

#[derive(Subcommand)]
enum Verb {
    /// Stop the instances that a stopped Seawall has left running on this host
    Stop {
        /// Application to stop (default: all)
        name: Option<String>,
        /// Data directory of that Seawall
        #[arg(long, value_name = "DIR", default_value = "./seawall-data")]
        data: PathBuf,
    },
}

#[derive(Args)]
struct OperatorArgs {
    #[command(flatten)]
    server: ServerArgs,
    #[command(flatten)]
    source: ConfigSource,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
}

impl OperatorArgs {
    fn with_client<T>(
        &self,
        command: impl AsyncFnOnce(ApiClient) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let server = self.server.server(&self.source, |config| config.operator.listener.listen)?;
        let token = self.server.token()?;
        block_on(TIMEOUT, async move |http| command(ApiClient::new(http, server, token, self.json)).await)
    }
}

#[derive(Serialize, Deserialize)]
struct AppList {
    apps: Vec<AppStatus>,
}

fn path_of(name: &str) -> String {
    format!("/v1/apps/{}", encode_segment(name))
}

/// Fails if this host's configuration says that Kubernetes runs the application. `kubectl` is the command to advise,
/// with `WORKLOAD` in place of the workload.
pub(super) fn refuse_workload(
    server: &ServerArgs,
    source: &ConfigSource,
    name: &str,
    kubectl: &str,
) -> Result<(), Failure> {
    // That operator may have another application of this name.
    if server.addr.is_some() {
        return Ok(());
    }

    let Some(app) = source.load().ok().and_then(|mut config| config.app.remove(name)) else { return Ok(()) };
    let Some(workload) = app.workload else { return Ok(()) };

    let command = kubectl.replace("WORKLOAD", &workload);
    let namespace = app.namespace.map(|name| format!(" --namespace {name}")).unwrap_or_default();
    Err(Failure::Failed(format!("Kubernetes runs {name}; use `kubectl {command}{namespace}`")))
}

pub(crate) fn run(args: &AppsArgs) -> Result<ExitCode, Failure> {
    let operator = &args.operator;
    if let Some(Verb::Stop { name, data }) = &args.verb {
        if operator.server.addr.is_some() {
            return Err(Failure::Usage("`apps stop` acts only on this host; remove --addr".into()));
        }
        stop(name.as_deref(), data, operator.json)?;
    } else if let Some(name) = &args.name {
        refuse_workload(&operator.server, &operator.source, name, "describe WORKLOAD")?;
        let app: AppStatus = operator.with_client(async |client| client.get(&path_of(name)).await)?;
        print(operator.json, &app, || describe(&app) + &describe_deploys(&app.deploys))?;
    } else {
        let list: AppList = operator.with_client(async |client| client.get("/v1/apps").await)?;
        print(operator.json, &list, || describe_all(&list.apps))?;
    }
    Ok(ExitCode::SUCCESS)
}

fn stop(name: Option<&str>, data: &Path, json: bool) -> Result<(), Failure> {
    crate::up::check_data_directory(data).map_err(Failure::Failed)?;
    let _locks = lock_stopped(data).map_err(|error| {
        Failure::Failed(format!(
            "{error}. To stop an application while Seawall runs, remove its section and reload"
        ))
    })?;

    let stopped = stop_applications(data, name)
        .map_err(|error| Failure::Failed(format!("cannot stop the instances: {error}")))?;
    let plural = if stopped == 1 { "" } else { "s" };
    print(json, &json!({ "stopped": stopped }), || format!("stopped {stopped} instance{plural}"))
}

fn describe_all(apps: &[AppStatus]) -> String {
    if apps.is_empty() {
        return "Seawall runs no application. Add an [app.NAME] with a command, or use `seawall run`."
            .to_owned();
    }
    apps.iter().map(describe).collect::<Vec<_>>().join("\n\n")
}

fn describe(app: &AppStatus) -> String {
    let AppStatus { name, release, healthy, desired, error, .. } = app;
    let mut lines =
        vec![escape(&format!("{name}: release {release}, {healthy} of {desired} instances healthy"))];
    lines.extend(app.dirs.iter().map(|dir| format!("directory: {}", escape(dir))));
    if let Some(deploy) = in_progress(app) {
        lines.push(escape(&format!("{} to release {}: {}", deploy.kind.name(), deploy.to, deploy.progress)));
    }
    if app.recent_crashes > 0 {
        lines.push(format!("crashes in the last 10 minutes: {}", app.recent_crashes));
    }
    if !error.is_empty() {
        lines.push(format!("last error: {}", escape(error)));
    }

    if !app.instances.is_empty() {
        let header = ["INSTANCE", "HOST", "ADDRESS", "PID", "RELEASE", "STATE"];
        lines.push(table(header, app.instances.iter().map(instance_row)));
    }
    lines.join("\n")
}

fn in_progress(app: &AppStatus) -> Option<&Deploy> {
    app.deploys.first().filter(|deploy| !deploy.state.is_finished())
}

fn instance_row(instance: &AppInstance) -> [String; 6] {
    [
        instance.id.clone(),
        instance.host.clone(),
        instance.address.map_or_else(|| "-".to_owned(), |address| address.to_string()),
        instance.pid.to_string(),
        instance.release.to_string(),
        instance.state.name().to_owned(),
    ]
}

fn describe_deploys(deploys: &[Deploy]) -> String {
    if deploys.is_empty() {
        return String::new();
    }
    format!("\n\n{}", table(["TIME", "KIND", "RELEASE", "STATE", "DETAIL"], deploys.iter().map(deploy_row)))
}

fn deploy_row(deploy: &Deploy) -> [String; 5] {
    let detail = if deploy.error.is_empty() { &deploy.progress } else { &deploy.error };
    [
        Wall(deploy.at).to_string(),
        deploy.kind.name().to_owned(),
        format!("{} -> {}", deploy.from, deploy.to),
        deploy.state.name().to_owned(),
        detail.clone(),
    ]
}
