//! The scratch Seawall: a registry, a balancer and an operator with their own data and free loopback ports.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use http::Method;
use seawall_rig::Endpoint;
use seawall_rig::fault::process::Process;
use serde_json::Value as Json;
use tokio::time::sleep;
use toml::{Table, Value};

use super::copy::{Copier, Rules};
use super::status::{POLL_INTERVAL, Status};
use super::{Application, Plan, progress, stub};
use crate::scenario::chaos::interrupt::Interrupt;
use crate::scenario::fleet::{find_health, free_addresses, spec};
use crate::scenario::hosts::api;
use crate::scenario::hosts::members::get;
use crate::scenario::traffic::Traffic;
use crate::scenario::{DrillError, RunContext};

const SYSTEMS: [&str; 3] = ["registry", "balancer", "operator"];
/// Above the default `start_timeout`, after which the operator names the cause.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(90);
const FAILED_STARTS_MAX: u32 = 3;
const API_TIMEOUT: Duration = Duration::from_secs(15);
const STOP_TIMEOUT: Duration = Duration::from_secs(20);

/// By application, the addresses that get its requests instead of its instances.
pub(super) type Backends = BTreeMap<String, Vec<SocketAddr>>;

/// Dropping it stops Seawall and the applications, and blocks meanwhile.
pub(super) struct Scratch<'a> {
    ctx: &'a RunContext,
    plan: &'a Plan,
    process: Process,
    config: Table,
    backends: Backends,
    admin: Endpoint,
    pub(super) operator: Endpoint,
    /// Where the load goes.
    pub(super) entry: Endpoint,
}

impl<'a> Scratch<'a> {
    pub(super) fn start(
        ctx: &'a RunContext,
        plan: &'a Plan,
        temporary: &Path,
        interrupt: &Interrupt,
    ) -> Result<Scratch<'a>, DrillError> {
        let [registry, balancer, admin, operator] = free_addresses()?;
        let mut config = Table::new();
        set(&mut config, &["registry", "listen"], registry.to_string());
        set(&mut config, &["registry", "cluster", "listen"], "127.0.0.1:0");
        set(&mut config, &["registry", "dns", "listen"], "off");
        set(&mut config, &["discovery", "registry"], vec![registry.to_string()]);
        set(&mut config, &["balancer"], plan.balancer.clone());
        set(&mut config, &["balancer", "listen"], balancer.to_string());
        set(&mut config, &["balancer", "admin", "listen"], admin.to_string());
        // In a spike, the limit per client would reject the drill's only client.
        set(&mut config, &["balancer", "spike", "threshold"], 0.0);
        set(&mut config, &["operator", "listen"], operator.to_string());
        set(&mut config, &["operator", "systems"], SYSTEMS.to_vec());

        // The application's directory may contain the drill's own.
        let mut left_out = plan.left_out.clone();
        for dir in [temporary, ctx.dir.as_path()] {
            create_private(dir).map_err(|source| DrillError::Write { path: dir.to_owned(), source })?;
            left_out.extend(dir.canonicalize().ok());
        }
        let rules = Rules {
            env_file: &plan.env_file,
            replaced: &plan.replaced,
            left_out: &left_out,
            check_interrupt: &|| interrupt.check(),
        };
        let mut copier = Copier::new(rules);

        let mut entry = Endpoint::from(balancer).with_host(plan.host.as_deref().unwrap_or_default());
        for app in &plan.apps {
            let dir = temporary.join("apps").join(&app.name);
            progress(&format!("copying {} to {}", app.dir.display(), dir.display()));
            copier.copy(&app.dir, &dir)?;

            let [internal] = free_addresses()?;
            if app.name == plan.name && plan.host.is_none() {
                entry = endpoint(internal);
            }

            let mut section = app.settings.clone();
            set(&mut section, &["command"], command_in_copy(app, &dir, &copier));
            set(&mut section, &["dir"], dir.display().to_string());
            set(&mut section, &["env_file"], plan.env_file.display().to_string());
            set(&mut section, &["port"], i64::from(internal.port()));
            set(&mut config, &["app", &app.name], section);
        }

        let process = Process::start(&spec(ctx, "seawall", &SYSTEMS, "data", &config.to_string(), &[])?)?;
        progress(&format!("starting; the console is at http://{operator}/"));
        Ok(Scratch {
            ctx,
            plan,
            process,
            config,
            backends: Backends::new(),
            admin: endpoint(admin),
            operator: endpoint(operator),
            entry,
        })
    }

    pub(super) async fn status(&self, name: &str) -> Status {
        Status::read(&self.operator, name).await
    }

    /// Reloads the balancer if `backends` differ from the last, and waits until it reaches all of every application.
    pub(super) async fn route(&mut self, backends: Backends) -> Result<(), DrillError> {
        if backends != self.backends {
            self.write(&with_backends(self.config.clone(), &backends))?;
            self.backends = backends;
            self.process.hang_up()?;
        }

        let deadline = self.ctx.clock.now() + SETTLE_TIMEOUT;
        while let Some((name, status)) = self.first_unready().await {
            self.process.check_alive()?;
            if status.failed_starts >= FAILED_STARTS_MAX || self.ctx.clock.now() > deadline {
                self.print_log(&name).await;
                let cause = status.cause().unwrap_or("not every instance passes its checks");
                return Err(DrillError::Unexpected(format!(
                    "the copy of {name} does not serve: {cause}; only its `dir` is copied, so check that it needs no file beside it"
                )));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn first_unready(&self) -> Option<(String, Status)> {
        let pools = get(&self.admin, "/backends").await;
        let is_up = |address: &SocketAddr| find_health(&pools, &address.to_string()) == Some(true);

        for app in &self.plan.apps {
            let status = self.status(&app.name).await;
            let instances = status.addresses();
            let expected = self.backends.get(&app.name).unwrap_or(&instances);
            let is_routed =
                instances.iter().chain(expected).all(|address| is_up(address) == expected.contains(address));
            if !status.is_complete() || !is_routed {
                return Some((app.name.clone(), status));
            }
        }
        None
    }

    /// Prints the last lines of the newest instance that wrote any. They may hold secrets, so no report has them.
    pub(super) async fn print_log(&self, name: &str) {
        let logs = get(&self.operator, &format!("/v1/apps/{name}/logs?lines=20")).await;
        let instances = logs["instances"].as_array().into_iter().flatten();
        let lines =
            instances.filter_map(|instance| instance["lines"].as_array()).rfind(|lines| !lines.is_empty());
        for line in lines.into_iter().flatten().filter_map(Json::as_str) {
            progress(&format!("  {name} | {}", line.replace(char::is_control, " ")));
        }
    }

    /// The requests that the balancer has passed to the application's dependencies so far.
    pub(super) async fn dependency_calls(&self) -> f64 {
        let response = Traffic::connect(self.admin.clone()).send(api::get("/metrics"), API_TIMEOUT).await;
        let body = response.map(http::Response::into_body).unwrap_or_default();
        let metrics = String::from_utf8_lossy(&body);
        self.plan.dependencies.iter().map(|name| pool_requests(&metrics, name)).sum()
    }

    /// Starts the deploy of a release that passes its health check and fails every request. Returns the deploy's id.
    pub(super) async fn deploy_broken_release(&self) -> Result<u64, DrillError> {
        let name = self.plan.name.as_str();
        let mut config = self.config.clone();
        set(&mut config, &["app", name, "command"], stub::command(&self.ctx.options.binary, 500));
        self.write(&config)?;

        let mut client = Traffic::connect(self.operator.clone());
        let request = api::request(Method::POST, &format!("/v1/apps/{name}/deploy"), &Json::Null);
        let response = client.send(request, API_TIMEOUT).await.ok();
        let id = response.and_then(|response| api::parse(&response).ok()?["id"].as_u64());
        id.ok_or_else(|| {
            DrillError::Unexpected(format!("the deploy did not start: {}", client.describe_attempts()))
        })
    }

    fn write(&self, config: &Table) -> Result<(), DrillError> {
        let path = self.ctx.dir.join("seawall.toml");
        fs::write(&path, config.to_string()).map_err(|source| DrillError::Write { path, source })
    }
}

impl Drop for Scratch<'_> {
    fn drop(&mut self) {
        drop(self.process.terminate());
        let deadline = self.ctx.clock.now() + STOP_TIMEOUT;
        while self.process.check_alive().is_ok() && self.ctx.clock.now() < deadline + STOP_TIMEOUT {
            if self.ctx.clock.now() > deadline {
                drop(self.process.kill());
            }
            std::thread::sleep(POLL_INTERVAL);
        }

        // Applications outlive their Seawall. In its own process group, the command survives a second Ctrl-C.
        let mut stop = Command::new(&self.ctx.options.binary);
        stop.args(["apps", "stop", "--data", "data"]).current_dir(&self.ctx.dir).env_clear().process_group(0);
        let problem = match stop.output() {
            Ok(output) if output.status.success() || !self.ctx.dir.join("data").exists() => return,
            Ok(output) => String::from_utf8_lossy(&output.stderr).into_owned(),
            Err(error) => error.to_string(),
        };
        progress(&format!("cannot stop the copy's processes: {problem}"));
    }
}

fn create_private(dir: &Path) -> std::io::Result<()> {
    fs::create_dir_all(dir)?;
    fs::set_permissions(dir, Permissions::from_mode(0o700))
}

fn endpoint(address: SocketAddr) -> Endpoint {
    Endpoint::from(address).with_host(&address.to_string())
}

/// Points the arguments that are absolute paths at the copy, where it has them.
fn command_in_copy(app: &Application, dir: &Path, copier: &Copier<'_>) -> Vec<String> {
    let mut command = app.command.clone();
    for argument in command.iter_mut().filter(|argument| argument.starts_with('/')) {
        let path = Path::new(argument.as_str());
        let inside = path.strip_prefix(&app.dir).ok().map(|rest| dir.join(rest));
        if let Some(copy) = inside.or_else(|| copier.copy_of(path)) {
            *argument = copy.display().to_string();
        }
    }
    command
}

fn with_backends(mut config: Table, backends: &Backends) -> Table {
    let pools = config.get_mut("balancer").and_then(|balancer| balancer.get_mut("pool")?.as_table_mut());
    for pool in pools.into_iter().flatten().filter_map(|(_, pool)| pool.as_table_mut()) {
        if let Some(addresses) = pool.get("service").and_then(|service| backends.get(service.as_str()?)) {
            pool.remove("service");
            set(pool, &["backends"], Vec::from_iter(addresses.iter().map(SocketAddr::to_string)));
        }
    }
    config
}

fn pool_requests(metrics: &str, pool: &str) -> f64 {
    let label = format!("pool=\"{pool}\"");
    let series = metrics.lines().filter(|line| line.starts_with("seawall_balancer_pool_requests_total{"));
    series
        .filter(|line| line.contains(&label))
        .filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok())
        .sum()
}

fn set(table: &mut Table, path: &[&str], value: impl Into<Value>) {
    let Some((key, rest)) = path.split_first() else { return };
    match table.entry(*key).or_insert(Value::Table(Table::new())) {
        Value::Table(inner) if !rest.is_empty() => set(inner, rest, value),
        slot => *slot = value.into(),
    }
}
