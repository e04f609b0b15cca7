//! Creates the cluster with `seawall cluster init`. This module holds what the drills assume about the result.

use std::ffi::OsStr;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

use seawall_rig::hosts::{Host, Patroni, RigError};
use seawall_rig::{Endpoint, Trust};

use crate::scenario::fleet::CHAT_SET;
use crate::scenario::{DrillError, RunContext};

pub(in crate::scenario) const DOMAIN: &str = "seawall.test";
const HTTPS_PORT: u16 = 8443;
pub(in crate::scenario) const REGISTRY_PORT: u16 = 8500;
pub(in crate::scenario) const OPERATOR_PORT: u16 = 7000;
pub(in crate::scenario) const LINKS_PORT: u16 = 7010;
pub(in crate::scenario) const CHAT_PORT: u16 = 7020;
pub(in crate::scenario) const GRAPH_PORT: u16 = 7030;
pub(in crate::scenario) const FEED_PORT: u16 = 7040;
pub(in crate::scenario) const RESP_PORT: u16 = 6380;
/// All but the operator.
pub(in crate::scenario) const SYSTEMS: [&str; 6] = ["registry", "balancer", "links", "chat", "graph", "feed"];
/// The port with `/-/ready` of each of them.
pub(in crate::scenario) const READY_PORTS: [u16; 6] =
    [REGISTRY_PORT, 8081, LINKS_PORT, CHAT_PORT, GRAPH_PORT, FEED_PORT];

/// The whole load comes from one address and one author.
const SET: &[&str] = &["feed.write_rate.rate=60000/m", "feed.write_rate.burst=60000"];

/// The files that `cluster init` wrote.
pub(in crate::scenario) struct Setup {
    pub(in crate::scenario) dir: PathBuf,
    pub(in crate::scenario) binary: PathBuf,
    trust: Trust,
    pub(in crate::scenario) admin_token: String,
}

impl Setup {
    pub(in crate::scenario) fn init(
        ctx: &RunContext,
        nodes: &[Host],
        flags: &[&str],
    ) -> Result<Setup, DrillError> {
        let host = &nodes[0];
        let args = [flags, &nodes.iter().map(Host::name).collect::<Vec<_>>()].concat();
        Setup::init_with(ctx, host.command(&ctx.options.binary), &args, host.dir().with_file_name("cluster"))
    }

    /// `init` runs a `seawall` binary, and has no arguments yet.
    pub(in crate::scenario) fn init_with(
        ctx: &RunContext,
        mut init: Command,
        flags: &[impl AsRef<OsStr>],
        dir: PathBuf,
    ) -> Result<Setup, DrillError> {
        init.args(["cluster", "init", "--domain", DOMAIN]).args(flags).arg("--out").arg(&dir);
        run(&mut init, "seawall cluster init")?;
        Setup::open(ctx, dir)
    }

    pub(in crate::scenario) fn open(ctx: &RunContext, dir: PathBuf) -> Result<Setup, DrillError> {
        let trust = Trust::from_file(&dir.join("ca.pem")).map_err(DrillError::setup("read ca.pem"))?;
        let token =
            fs::read_to_string(dir.join("admin.token")).map_err(DrillError::setup("read admin.token"))?;
        Ok(Setup { dir, binary: ctx.options.binary.clone(), trust, admin_token: token.trim().to_owned() })
    }

    /// Adds a host before any has started.
    pub(in crate::scenario) fn add(&self, ctx: &RunContext, node: &Host) -> Result<(), DrillError> {
        let mut add = node.command(&ctx.options.binary);
        run(
            add.args(["cluster", "add", "--offline", node.name(), "--dir"]).arg(&self.dir),
            "seawall cluster add",
        )
    }

    /// The arguments that run `systems` on `node`.
    pub(in crate::scenario) fn up_args(&self, node: &Host, systems: &[&str]) -> Vec<String> {
        let (config, data) = (self.dir.join(node.name()).join("seawall.toml"), node.dir().join("data"));
        let (config, data) = (config.to_string_lossy(), data.to_string_lossy());
        let set = SET.iter().chain(CHAT_SET).flat_map(|pair| ["--set", pair]);
        let args = [&["up"], systems, &["--config", &config, "--data", &data]].concat();
        args.into_iter().chain(set).map(str::to_owned).collect()
    }

    /// The system `name` through the balancer of `node`, without a token.
    pub(in crate::scenario) fn balanced(&self, node: &Host, name: &str) -> Endpoint {
        Endpoint::tls((node.ip(), HTTPS_PORT).into(), &format!("{name}.{DOMAIN}"), &self.trust)
    }

    pub(in crate::scenario) fn patroni_api(&self, host: &Host) -> Endpoint {
        Endpoint::tls((host.ip(), Patroni::API_PORT).into(), host.name(), &self.trust)
    }

    /// A system's own port, with the admin token.
    pub(in crate::scenario) fn direct(&self, node: &Host, port: u16) -> Endpoint {
        Endpoint::tls((node.ip(), port).into(), node.name(), &self.trust).with_token(&self.admin_token)
    }
}

fn run(command: &mut Command, name: &str) -> Result<(), DrillError> {
    let output = command.output().map_err(DrillError::setup("run seawall cluster"))?;
    let stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    let failed = || RigError::Failed { command: name.to_owned(), status: output.status, stderr }.into();
    output.status.success().then_some(()).ok_or_else(failed)
}
