//! Test harness: starts the binary in a temporary directory and talks to it over plain sockets.

use std::ffi::OsString;
use std::io::Write;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use seawall_drill::scenario::{self, Options, Report, Verdict};
use seawall_rig::fault::process::{Process, Spec};
use seawall_testkit::free_ports;
use seawall_testkit::http::{Response, blocking};
pub(crate) use seawall_testkit::wait::{HANG, eventually_blocking as eventually};
use serde_json::{Value, json};
use tempfile::TempDir;

pub(crate) fn binary() -> PathBuf {
    PathBuf::from(env!("CARGO_BIN_EXE_seawall"))
}

/// The standard output of a command that must have succeeded.
#[track_caller]
pub(crate) fn stdout_of(output: &Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout.clone()).unwrap()
}

#[track_caller]
pub(crate) fn trimmed_stdout(output: &Output) -> String {
    stdout_of(output).trim().to_owned()
}

#[track_caller]
pub(crate) fn json_of(output: &Output) -> Value {
    serde_json::from_str(&stdout_of(output)).unwrap()
}

#[track_caller]
pub(crate) fn json_lines_of(output: &Output) -> Vec<Value> {
    stdout_of(output).lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Asserts the exit code and that standard error contains each of `parts`. Returns standard error, trimmed.
#[track_caller]
pub(crate) fn assert_exit(output: &Output, code: i32, parts: &[&str]) -> String {
    assert_eq!(output.status.code(), Some(code), "{parts:?}: {output:?}");
    let stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    assert_contains(&stderr, parts);
    stderr
}

#[track_caller]
pub(crate) fn assert_contains(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is missing from:\n{text}");
    }
}

/// Options for a short drill of the binary with all protections on. The negative controls are in `drill_matrix.rs`.
pub(crate) fn quick_drill(seed: u64) -> Options {
    Options {
        binary: binary(),
        seed,
        quick: true,
        without: Vec::new(),
        failpoint: None,
        kills: None,
        duration: None,
        upgrade_from: None,
        keep: None,
    }
}

/// Requires a drill to meet its targets, except that what has a time limit only needs to happen at all. A limit of
/// zero seconds, such as an RPO, does not depend on the machine's speed and must be met.
#[track_caller]
pub(crate) fn assert_drill_holds(report: &Report) {
    for measure in &report.measures {
        let holds = if measure.unit == "s" && measure.at_most != Some(0.0) {
            matches!(measure.worst, scenario::Value::Measured(_))
        } else if let scenario::Value::NotMeasured(reason) = &measure.worst
            && reason.contains("arrivals exceeded the limit")
        {
            // No request failed, but the machine was too slow to send all of them.
            report.repeats.iter().all(|repeat| repeat.load.as_ref().is_some_and(|load| load.ok > 0))
        } else {
            measure.verdict.is_none_or(|verdict| verdict == Verdict::Pass)
        };
        assert!(holds, "{}\n{}", measure.name, report.table());
    }
}

/// Arguments for chat without load shedding or automatic degradation, so a busy machine cannot fail the
/// tests.
pub(crate) const CHAT_NO_SHEDDING: [&str; 5] =
    ["chat", "--set", "chat.shed.steps=[{}]", "--set", "chat.degradation=chat-manual"];

/// Runs the binary to completion.
pub(crate) fn seawall(args: &[&str]) -> Output {
    Command::new(binary()).args(args).output().unwrap()
}

/// Runs the binary to completion with `input` as its standard input.
pub(crate) fn piped(args: &[&str], input: impl AsRef<[u8]>) -> Output {
    let mut command = Command::new(binary());
    command.args(args).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    child.stdin.take().unwrap().write_all(input.as_ref()).unwrap();
    child.wait_with_output().unwrap()
}

/// The addresses and directory of one test deployment.
#[derive(Clone)]
pub(crate) struct Site {
    pub(crate) registry: SocketAddr,
    pub(crate) balancer: SocketAddr,
    pub(crate) admin: SocketAddr,
    pub(crate) links: SocketAddr,
    pub(crate) chat: SocketAddr,
    pub(crate) graph: SocketAddr,
    pub(crate) graph_resp: SocketAddr,
    pub(crate) feed: SocketAddr,
    pub(crate) feed_ranker: SocketAddr,
    pub(crate) operator: SocketAddr,
    pub(crate) dir: PathBuf,
    /// Deleted once every copy of the site and every process started from it is dropped.
    pub(crate) _temp_dir: Option<Arc<TempDir>>,
}

impl Site {
    pub(crate) fn temporary() -> Site {
        let dir = Arc::new(tempfile::tempdir().unwrap());
        Site { _temp_dir: Some(dir.clone()), ..Site::new(dir.path()) }
    }

    pub(crate) fn new(dir: &Path) -> Site {
        let ports = free_ports(10).unwrap();
        let addr = |i: usize| SocketAddr::from(([127, 0, 0, 1], ports[i]));
        Site {
            registry: addr(0),
            balancer: addr(1),
            admin: addr(2),
            links: addr(3),
            chat: addr(4),
            graph: addr(5),
            graph_resp: addr(6),
            feed: addr(7),
            feed_ranker: addr(8),
            operator: addr(9),
            dir: dir.to_owned(),
            _temp_dir: None,
        }
    }

    /// The same addresses with another directory, for a process that has its own data and log.
    pub(crate) fn in_subdirectory(&self, name: &str) -> Site {
        let dir = self.dir.join(name);
        std::fs::create_dir_all(&dir).unwrap();
        Site { dir, ..self.clone() }
    }

    /// The `--set` arguments that give every system its address.
    pub(crate) fn settings(&self) -> Vec<String> {
        [
            format!("registry.listen={}", self.registry),
            "registry.cluster.listen=127.0.0.1:0".to_owned(),
            format!("balancer.listen={}", self.balancer),
            format!("balancer.admin.listen={}", self.admin),
            format!("links.listen={}", self.links),
            format!("chat.listen={}", self.chat),
            format!("graph.listen={}", self.graph),
            format!("graph.resp_listen={}", self.graph_resp),
            format!("feed.listen={}", self.feed),
            format!("feed.ranker_listen={}", self.feed_ranker),
            format!("operator.listen={}", self.operator),
            format!("discovery.registry=[\"{}\"]", self.registry),
        ]
        .into_iter()
        .flat_map(|s| ["--set".to_owned(), s])
        .collect()
    }

    /// Runs `seawall ARGS --set …` to completion.
    pub(crate) fn run(&self, args: &[&str]) -> Output {
        Command::new(binary()).args(args).args(self.settings()).output().unwrap()
    }

    /// Starts `seawall up ARGS`, which runs until the result is dropped.
    ///
    /// No system sheds load unless `args` configure that, because a busy machine would then decide the responses.
    pub(crate) fn up(&self, args: &[&str]) -> UpProcess {
        let mut settings = self.settings();
        for key in ["links.shed", "chat.shed", "graph.shed", "feed.shed", "operator.shed"] {
            if !args.iter().any(|arg| arg.starts_with(key)) {
                settings.extend(["--set".to_owned(), format!("{key}.steps=[{{}}]")]);
            }
        }
        self.up_with(args, settings)
    }

    /// Like [`Site::up`], with other arguments in place of [`Site::settings`].
    pub(crate) fn up_with(&self, args: &[&str], settings: Vec<String>) -> UpProcess {
        self.up_in(&[], args, settings)
    }

    /// Like [`Site::up_with`], with further environment variables.
    pub(crate) fn up_in(&self, env: &[(&str, &str)], args: &[&str], settings: Vec<String>) -> UpProcess {
        let data = self.dir.join("data");
        let mut all_args: Vec<OsString> = vec!["up".into()];
        all_args.extend(args.iter().map(Into::into));
        all_args.extend(["--data".into(), data.into_os_string(), "--json".into()]);
        all_args.extend(settings.into_iter().map(Into::into));
        let spec = Spec {
            name: "up".into(),
            binary: binary(),
            args: all_args,
            env: env.iter().map(|&(name, value)| (name.into(), value.into())).collect(),
            dir: self.dir.clone(),
        };
        UpProcess { process: Process::start(&spec).unwrap(), site: self.clone() }
    }

    /// Like [`Site::up`], but waits until the systems named in `args` are ready.
    pub(crate) fn start(&self, args: &[&str]) -> UpProcess {
        let ready_addr = |arg: &&str| match *arg {
            "registry" => Some(self.registry),
            "balancer" => Some(self.admin),
            "links" => Some(self.links),
            "chat" => Some(self.chat),
            "graph" => Some(self.graph),
            "feed" => Some(self.feed),
            "operator" => Some(self.operator),
            _ => None,
        };
        let mut up = self.up(args);
        up.wait_ready(&args.iter().filter_map(ready_addr).collect::<Vec<_>>());
        up
    }

    /// Starts all systems in one process and waits until they serve requests.
    pub(crate) fn up_all(&self, args: &[&str]) -> UpProcess {
        let mut up = self.up(args);
        up.wait_ready(&[
            self.registry,
            self.admin,
            self.links,
            self.chat,
            self.graph,
            self.feed,
            self.operator,
        ]);
        eventually("the ready table is printed", || !up.output().is_empty());
        self.wait_until_routed();
        up
    }

    /// Waits until the balancer routes to the links service.
    pub(crate) fn wait_until_routed(&self) {
        eventually("the balancer routes to links", || {
            let response = request(self.balancer, "GET", "/zzzzzzz", "links.localhost", &[], b"");
            response.status == 404 && response.text().contains("link_not_found")
        });
    }

    /// Creates a link through the balancer and returns its code.
    pub(crate) fn shorten(&self, url: &str) -> String {
        let response = create_link(self.balancer, "links.localhost", &json!({"url": url}));
        assert_eq!(response.status, 201, "{}", response.text());
        response.json()["code"].as_str().unwrap().to_owned()
    }

    /// Returns the redirect target of `code`, through the balancer.
    pub(crate) fn follow(&self, code: &str) -> Option<String> {
        let response = request(self.balancer, "GET", &format!("/{code}"), "links.localhost", &[], b"");
        (response.status == 302).then(|| response.header("location").unwrap().to_owned())
    }
}

/// Limits libfaketime to the wall clock. Without the second variable, the allocator's timed waits return at once and spin.
pub(crate) const REAL_MONOTONIC_CLOCK: [(&str, &str); 2] =
    [("FAKETIME_DONT_FAKE_MONOTONIC", "1"), ("FAKETIME_FORCE_MONOTONIC_FIX", "0")];

/// A running `seawall up`.
pub(crate) struct UpProcess {
    pub(crate) process: Process,
    pub(crate) site: Site,
}

impl UpProcess {
    pub(crate) fn wait_ready(&mut self, addrs: &[SocketAddr]) {
        for addr in addrs {
            let result = seawall_drill::block_on(self.process.wait_ready(*addr, HANG)).unwrap();
            if let Err(error) = result {
                // Nothing may be listening.
                let reason = std::panic::catch_unwind(|| http_get(*addr, "/-/ready").text().to_string());
                panic!("{error}\n{addr} responds: {:?}", reason.ok());
            }
        }
    }

    /// Waits for the process to exit and returns its exit code.
    pub(crate) fn wait_exit(&mut self) -> Option<i32> {
        seawall_drill::block_on(self.process.wait_exit(HANG)).unwrap().unwrap().code()
    }

    pub(crate) fn log(&self) -> String {
        std::fs::read_to_string(self.site.dir.join("up.stderr")).unwrap()
    }

    pub(crate) fn output(&self) -> String {
        std::fs::read_to_string(self.site.dir.join("up.stdout")).unwrap()
    }
}

/// Sends one request on a new connection. The status is 0 if there was no response.
pub(crate) fn request(
    addr: SocketAddr,
    method: &str,
    path: &str,
    host: &str,
    headers: &[&str],
    body: &[u8],
) -> Response {
    let headers: String = headers.iter().map(|header| format!("{header}\r\n")).collect();
    blocking::request(addr, method, path, &format!("Host: {host}\r\n{headers}"), body)
}

pub(crate) fn http_get(addr: SocketAddr, path: &str) -> Response {
    request(addr, "GET", path, "localhost", &[], b"")
}

pub(crate) fn create_link(addr: SocketAddr, host: &str, link: &Value) -> Response {
    let body = link.to_string();
    request(addr, "POST", "/api/v1/links", host, &["Content-Type: application/json"], body.as_bytes())
}

/// Runs one request of a background load, and then pauses for several times as long. Without the pause, a slow machine
/// spends its time on the load, so that the work under test takes longer, which lets the load add still more data.
#[expect(clippy::disallowed_methods, reason = "the pause follows the machine's real speed")]
pub(crate) fn paced<T>(request: impl FnOnce() -> T) -> T {
    let started = Instant::now();
    let result = request();
    std::thread::sleep((4 * started.elapsed()).min(Duration::from_millis(500)));
    result
}
