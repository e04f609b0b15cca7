//! What an idle `seawall up` needs: all systems with their defaults, on free ports and without data.

use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Stdio};
use std::thread::sleep;
use std::time::Duration;

use super::build::proc_bytes;
use super::jobs::append;
use super::results::{Figure, Run};
use crate::run::{self, Failure};

/// Covers the start and the operator's first scrapes.
const IDLE: Duration = Duration::from_secs(30);

/// The listeners whose port the kernel can choose.
const LISTENERS: &[&str] = &[
    "registry.dns.listen",
    "balancer.listen",
    "balancer.admin.listen",
    "links.listen",
    "chat.listen",
    "graph.listen",
    "graph.resp_listen",
    "feed.listen",
    "feed.ranker_listen",
    "operator.listen",
];

struct Server(Child);

impl Drop for Server {
    fn drop(&mut self) {
        // These fail only if it has exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Runs in the empty directory `dir`.
pub(super) fn measure(seawall: &Path, dir: &Path) -> Result<Run, Failure> {
    let started = dir.join("output.json");
    let server = start(seawall, dir, &started)?;
    sleep(IDLE);
    let is_ready = fs::read_to_string(&started).is_ok_and(|json| json.contains("\"ready\""));
    let memory = proc_bytes(&format!("{}/status", server.0.id()), "VmRSS").filter(|_| is_ready);
    let memory = memory.ok_or_else(|| Failure::new("`seawall up` has exited or is not ready"))?;
    drop(server);

    let sizes = [
        ("memory", memory),
        ("data", disk_usage(&dir.join("seawall-data"))?),
        ("binary", disk_usage(seawall)?),
    ];
    let figures = sizes.map(|(id, bytes)| Figure {
        id: id.to_owned(),
        unit: "bytes".to_owned(),
        values: vec![Some(bytes)],
        ..Figure::default()
    });
    Ok(Run { figures: figures.into(), ..Run::default() })
}

fn start(seawall: &Path, dir: &Path, stdout: &Path) -> Result<Server, Failure> {
    let registry = free_address()?;
    let mut settings = vec![
        format!("registry.listen={registry}"),
        format!(r#"discovery.registry=["{registry}"]"#),
        format!("registry.cluster.listen={}", free_address()?),
    ];
    settings.extend(LISTENERS.iter().map(|key| format!("{key}=127.0.0.1:0")));

    let mut command = run::command(seawall);
    // The user's `SEAWALL_*` variables would change the defaults.
    command.env_clear().current_dir(dir).args(["up", "--json"]);
    command.args(settings.iter().flat_map(|setting| ["--set", setting]));
    command.stdin(Stdio::null()).stdout(append(stdout)?).stderr(append(&dir.join("log"))?);
    command.spawn().map(Server).map_err(|error| run::cannot_run(&command, &error))
}

fn free_address() -> Result<std::net::SocketAddr, Failure> {
    let address = TcpListener::bind("127.0.0.1:0").and_then(|listener| listener.local_addr());
    address.map_err(|error| Failure::new(format!("cannot find a free port: {error}")))
}

fn disk_usage(path: &Path) -> Result<f64, Failure> {
    let line = run::capture(run::command("du").args(["--summarize", "--block-size=1"]).arg(path))?;
    let bytes = line.split_whitespace().next().and_then(|bytes| bytes.parse().ok());
    bytes.ok_or_else(|| Failure::new(format!("cannot parse the output of du: {line}")))
}
