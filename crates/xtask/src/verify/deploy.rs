//! `cargo xtask verify deploy`: checks the Compose file with Compose, and the Kubernetes manifests with a real API
//! server, on which the operator then scales workloads. No container runs.

mod autoscaling;

use std::fs::{self, File};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use seawall_needs::catalog::{COMPOSE, KUBERNETES, OPENSSL};
use serde_json::{Value, json};

use crate::run::{self, Failure};
use crate::{files, setup};

const COMPOSE_FILE: &str = "deploy/docker/compose.yaml";
const MANIFESTS: &str = "deploy/kubernetes/seawall.yaml";
const PAGE: &str = "docs/operations/containers.md";
const READY_TIMEOUT: Duration = Duration::from_secs(180);

/// A negative control: a text, its faulty replacement, and a part of the error that this must cause.
type Fault = (&'static str, &'static str, &'static str);

const COMPOSE_FAULTS: &[Fault] = &[
    ("stop_grace_period:", "stop_grace:", "stop_grace"),
    ("depends_on: [postgres]", "depends_on: [database]", "database"),
];
const MANIFEST_FAULTS: &[Fault] = &[
    ("readinessProbe:", "readyProbe:", "readyProbe"),
    ("maxUnavailable: 1", "maxUnavailable: -1", "maxUnavailable"),
    ("allowPrivilegeEscalation: false", "allowPrivilegeEscalation: true", "PodSecurity"),
    ("{ name: data, mountPath", "{ name: disk, mountPath", "disk"),
    ("secretName: seawall-2", "secretName: seawall-3", "seawall-3"),
];

pub(super) fn verify() -> Result<(), Failure> {
    setup::require(&[KUBERNETES, COMPOSE, OPENSSL])?;
    let tools = Tools { scratch: run::target_dir().join("deploy-check") };
    files::empty_dir(&tools.scratch)?;
    check_with_controls(COMPOSE_FILE, COMPOSE_FAULTS, &tools, |file| {
        let mut compose = tools.command("docker-compose");
        output(compose.arg("--file").arg(file).arg("config").env("SEAWALL_USER", "1000:1000")).map(drop)
    })?;
    // With the features of the whole workspace, which the tests have already built.
    run::checked(&mut run::cargo(["build", "--locked", "--workspace", "--bin", "seawall"]))?;
    let _servers = tools.start_kubernetes()?;
    tools.follow_page()?;
    check_with_controls(MANIFESTS, MANIFEST_FAULTS, &tools, |file| tools.check_manifests(file))?;
    autoscaling::verify(&tools)
}

fn check_with_controls(
    file: &str,
    faults: &[Fault],
    tools: &Tools,
    check: impl Fn(&Path) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let text = read(file)?;
    let check_text = |text: &str| check(&tools.write("checked.yaml", text)?);
    check_text(&text)?;
    for (from, to, expected) in faults {
        match check_text(&text.replace(from, to)) {
            Err(failure) if failure.message.contains(expected) => {}
            Err(failure) => return Err(failure),
            Ok(()) => return Err(Failure::new(format!("{file} was accepted with `{to}` for `{from}`"))),
        }
    }
    println!("{file}: accepted, and {} faulty copies rejected", faults.len());
    Ok(())
}

struct Tools {
    scratch: PathBuf,
}

/// Killed when dropped.
struct Server(Child);

impl Drop for Server {
    fn drop(&mut self) {
        // Both fail only if it has exited already.
        drop((self.0.kill(), self.0.wait()));
    }
}

impl Tools {
    /// The environment is replaced, so that the developer's own cluster and proxy are never used.
    fn command(&self, program: &str) -> Command {
        let mut path = std::ffi::OsString::new();
        for dir in
            [&KUBERNETES.dir().join("bin"), &COMPOSE.dir().join("bin"), &run::target_dir().join("debug")]
        {
            path.extend([dir.as_os_str(), ":".as_ref()]);
        }
        path.extend(std::env::var_os("PATH"));
        let mut command = Command::new(program);
        command.env_clear().env("PATH", path).env("HOME", &self.scratch).current_dir(&self.scratch);
        command.env("KUBECONFIG", self.scratch.join("kubeconfig")).stdin(Stdio::null());
        command
    }

    fn kubectl(&self, args: &str) -> Result<String, Failure> {
        output(self.command("kubectl").arg("--warnings-as-errors").args(args.split(' ')))
    }

    fn write(&self, name: &str, text: &str) -> Result<PathBuf, Failure> {
        let file = self.scratch.join(name);
        fs::write(&file, text).map_err(Failure::io("write", &file))?;
        Ok(file)
    }

    fn start(&self, program: &str, args: &str) -> Result<Server, Failure> {
        let log = self.scratch.join(format!("{program}.log"));
        let errors = File::create(&log).map_err(Failure::io("create", &log))?;
        let mut command = self.command(program);
        let child = command.args(args.split_whitespace()).stdout(Stdio::null()).stderr(errors).spawn();
        child.map(Server).map_err(|error| run::cannot_run(&command, &error))
    }

    /// Starts etcd and the API server on loopback.
    fn start_kubernetes(&self) -> Result<[Server; 2], Failure> {
        let [client, peer, api] = free_ports()?;
        let (client, peer) = (format!("http://127.0.0.1:{client}"), format!("http://127.0.0.1:{peer}"));
        output(self.command("openssl").args(["genrsa", "-out", "accounts.key", "2048"]))?;
        let token = output(self.command("openssl").args(["rand", "-hex", "16"]))?.trim().to_owned();
        self.write("tokens.csv", &format!("{token},check,check,system:masters\n"))?;
        let cluster = json!({ "server": format!("https://127.0.0.1:{api}"), "certificate-authority": "tls/apiserver.crt" });
        let config = json!({
            "apiVersion": "v1",
            "kind": "Config",
            "current-context": "check",
            "clusters": [{ "name": "check", "cluster": cluster }],
            "users": [{ "name": "check", "user": { "token": token } }],
            "contexts": [{ "name": "check", "context": { "cluster": "check", "user": "check" } }],
        });
        self.write("kubeconfig", &config.to_string())?;
        let etcd = format!(
            "--data-dir etcd --listen-client-urls {client} --advertise-client-urls {client} \
             --listen-peer-urls {peer} --initial-advertise-peer-urls {peer} --initial-cluster default={peer}"
        );
        // Without a controller manager no service account exists, so its admission plugin is off.
        let api = format!(
            "--etcd-servers {client} --bind-address 127.0.0.1 --advertise-address 127.0.0.1 --secure-port {api} \
             --endpoint-reconciler-type none --cert-dir tls --token-auth-file tokens.csv --authorization-mode RBAC \
             --service-cluster-ip-range 10.96.0.0/24 --service-account-issuer seawall \
             --service-account-key-file accounts.key --service-account-signing-key-file accounts.key \
             --disable-admission-plugins ServiceAccount"
        );
        let mut servers = [self.start("kube-apiserver", &api)?, self.start("etcd", &etcd)?];
        let deadline = run::now() + READY_TIMEOUT;
        let label = "label namespace default pod-security.kubernetes.io/enforce=restricted";
        while let Err(failure) = self.kubectl("get --raw /readyz").and_then(|_| self.kubectl(label)) {
            if run::now() > deadline
                || servers.iter_mut().any(|server| !matches!(server.0.try_wait(), Ok(None)))
            {
                return Err(Failure::new(format!(
                    "{}; see the logs in {}",
                    failure.message,
                    self.scratch.display()
                )));
            }
            std::thread::sleep(Duration::from_millis(500));
        }
        Ok(servers)
    }

    /// Runs the manual's commands, which create the secrets and apply the manifests.
    fn follow_page(&self) -> Result<(), Failure> {
        let page = read(PAGE)?;
        let block = page.split_once("\n## Kubernetes\n").and_then(|(_, rest)| rest.split("```").nth(1));
        let script = block.and_then(|block| block.strip_prefix("sh\n"));
        let script = script.ok_or_else(|| Failure::new(format!("{PAGE} has no commands for Kubernetes")))?;
        let link = self.scratch.join("deploy");
        std::os::unix::fs::symlink(run::repo_root()?.join("deploy"), &link)
            .map_err(Failure::io("create", &link))?;
        let mut bash = self.command("bash");
        bash.args(["-euo", "pipefail", "-c", script]).env("IMAGE", "registry.example.org/seawall:1");
        output(bash.env("POSTGRES_URL", "postgres://seawall@db.example.org/seawall?sslmode=disable"))
            .map(drop)
    }

    fn check_manifests(&self, file: &Path) -> Result<(), Failure> {
        let mut apply = self.command("kubectl");
        apply.args([
            "apply",
            "--warnings-as-errors",
            "--validate=strict",
            "--dry-run=server",
            "--output=json",
        ]);
        let list: Value = serde_json::from_str(&output(apply.arg("--filename").arg(file))?)
            .map_err(|error| Failure::new(format!("kubectl printed invalid JSON: {error}")))?;
        let set = items(&list["items"]).find(|item| item["kind"] == "StatefulSet");
        let set = &set.ok_or_else(|| Failure::new("the manifests have no StatefulSet"))?["spec"];
        // The API server checks mounts and pod security only in a pod, so create one as the controller would.
        let mut spec = set["template"]["spec"].clone();
        let claims = items(&set["volumeClaimTemplates"])
            .map(|claim| json!({ "name": claim["metadata"]["name"], "persistentVolumeClaim": { "claimName": "c" } }));
        spec["volumes"] = items(&spec["volumes"]).cloned().chain(claims).collect();
        let pod =
            json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": "seawall-0" }, "spec": spec });
        self.write("pod.json", &pod.to_string())?;
        self.kubectl("create --dry-run=server --filename pod.json")?;
        for secret in items(&spec["volumes"]).filter_map(|volume| volume["secret"]["secretName"].as_str()) {
            if !self.kubectl(&format!("describe secret/{secret}"))?.contains("seawall.toml") {
                return Err(Failure::new(format!("the secret {secret} has no seawall.toml")));
            }
        }
        Ok(())
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn read(file: &str) -> Result<String, Failure> {
    Ok(String::from_utf8_lossy(&files::read(Path::new(file))?).into_owned())
}

/// The standard output. A failure's message has the standard error, which the negative controls inspect.
fn output(command: &mut Command) -> Result<String, Failure> {
    let output = command.output().map_err(|error| run::cannot_run(command, &error))?;
    if !output.status.success() {
        let program = command.get_program().to_string_lossy();
        return Err(Failure::new(format!("{program}: {}", String::from_utf8_lossy(&output.stderr).trim())));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

fn free_ports() -> Result<[u16; 3], Failure> {
    let find = || {
        let bind = || TcpListener::bind("127.0.0.1:0");
        let (a, b, c) = (bind()?, bind()?, bind()?);
        Ok([a.local_addr()?.port(), b.local_addr()?.port(), c.local_addr()?.port()])
    };
    find().map_err(|error: std::io::Error| Failure::new(format!("cannot find a free port: {error}")))
}
