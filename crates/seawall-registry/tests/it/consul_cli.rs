//! Consul's command-line client, unmodified.

use std::io::Read;
use std::process::{Child, Stdio};

use seawall_testkit::needs;
use seawall_testkit::servers::consul_cli::ConsulCli;
use seawall_testkit::wait::eventually;

use crate::harness::{TestRegistry, registry};

struct Cli {
    consul: ConsulCli,
    registry: TestRegistry,
    dir: tempfile::TempDir,
}

/// Kills the process when dropped.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

impl Cli {
    async fn start() -> Cli {
        Cli { consul: ConsulCli::find(), registry: registry().await, dir: tempfile::tempdir().unwrap() }
    }

    /// `+` is a space within an argument.
    fn spawn(&self, args: &str) -> Running {
        let mut command = self.consul.command(self.registry.addr);
        command.args(args.split(' ').map(|arg| arg.replace('+', " "))).current_dir(self.dir.path());
        Running(command.stdout(Stdio::piped()).spawn().unwrap())
    }

    /// Asserts success, and returns the output with single spaces between its words.
    async fn run(&self, args: &str) -> String {
        let (mut process, mut output) = (self.spawn(args), String::new());
        eventually(&format!("consul {args} exits"), async || process.0.try_wait().unwrap().is_some()).await;
        process.0.stdout.take().unwrap().read_to_string(&mut output).unwrap();
        assert!(process.0.wait().unwrap().success(), "consul {args}: {output}");
        output.split_whitespace().collect::<Vec<_>>().join(" ")
    }

    async fn expect(&self, args: &str, text: &str) {
        let output = self.run(args).await;
        assert!(output.contains(text), "consul {args}: no {text:?} in {output:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cli_describes_the_cluster() {
    needs!(CONSUL);
    let cli = Cli::start().await;
    for (args, text) in [
        ("members", "alive server 1.15.4 2 dc1"),
        ("members -wan", "registry-1.dc1 127.0.0.1:"),
        ("members -detailed", "role=consul"),
        ("info", "state = Leader"),
        ("operator raft list-peers", "leader true 3"),
        ("operator autopilot set-config -cleanup-dead-servers=false", "Configuration updated"),
        ("operator autopilot get-config", "CleanupDeadServers = false LastContactThreshold = 5s"),
        ("catalog datacenters", "dc1"),
    ] {
        cli.expect(args, text).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cli_changes_services_keys_and_maintenance() {
    needs!(CONSUL);
    let cli = Cli::start().await;
    cli.run("services register -name=web -id=w1 -tag=blue -port=80 -meta=env=prod").await;
    assert_eq!(cli.run("catalog services -tags").await, "consul web blue");
    cli.registry.put_ok("/v1/catalog/register", r#"{"Node":"ext","Address":"10.1.0.1"}"#).await;
    assert_eq!(cli.run("catalog nodes -filter Node==ext").await, "Node ID Address DC ext 10.1.0.1 dc1");
    cli.expect("catalog nodes -service=web -filter blue+in+ServiceTags", "registry-1").await;

    let passing = async || cli.registry.count("/v1/health/service/web?passing").await;
    for target in ["", " -service=w1"] {
        cli.run(&format!("maint -enable -reason=upgrade{target}")).await;
        cli.expect("maint", "Reason: upgrade").await;
        assert_eq!(passing().await, 0);
        cli.run(&format!("maint -disable{target}")).await;
        assert_eq!(passing().await, 1);
    }
    cli.run("services deregister -id=w1").await;
    assert_eq!(cli.run("catalog services").await, "consul");

    cli.run("kv put config/limit 20").await;
    assert_eq!(cli.run("kv get -recurse config").await, "config/limit:20");
    let holder = format!("curl+-s+{}/v1/kv/jobs/.lock", cli.registry.addr);
    cli.expect(&format!("lock jobs {holder}"), "\"Session\":").await;
    assert_eq!(cli.registry.get("/v1/kv/jobs/.lock").await.status, 404);
}

#[tokio::test(flavor = "multi_thread")]
async fn cli_saves_and_restores_a_snapshot() {
    needs!(CONSUL);
    let cli = Cli::start().await;
    cli.registry.put_ok("/v1/kv/a", "before").await;
    cli.expect("snapshot save backup.snap", "Saved and verified").await;

    cli.registry.put_ok("/v1/kv/a", "after").await;
    cli.run("snapshot restore backup.snap").await;
    assert_eq!(cli.registry.get("/v1/kv/a?raw").await.text(), "before");
}

#[tokio::test(flavor = "multi_thread")]
async fn cli_watch_handles_each_event_once() {
    needs!(CONSUL);
    let cli = Cli::start().await;
    let _watch = cli.spawn("watch -type=event -name=deploy cat+>>handled");
    let handled = || std::fs::read_to_string(cli.dir.path().join("handled")).unwrap_or_default();
    let mut ids = Vec::new();
    for payload in ["v1", "v2", "v3"] {
        cli.run("event -name=other").await;
        let id = cli.run(&format!("event -name=deploy {payload}")).await.replace("Event ID: ", "");
        eventually("the watch runs its handler", async || handled().contains(&id)).await;
        ids.push(id);
    }
    let handled = handled();
    assert!(ids.iter().all(|id| handled.matches(id).count() == 1) && !handled.contains("other"), "{handled}");
}
