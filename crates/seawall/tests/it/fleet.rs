//! Starting the binary in a temporary folder, and talking to it with nothing but sockets and curl.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use seawall_drill::fault::process::{Process, Spec};
use seawall_drill::scenario::Options;
use seawall_testkit::free_ports;
use seawall_testkit::http::{Response, blocking};
pub(crate) use seawall_testkit::wait::{HANG, eventually_blocking as eventually};

pub(crate) fn binary() -> PathBuf {
    PathBuf::from(env!("CARGO_BIN_EXE_seawall"))
}

/// Options for a short drill of the binary with all protections on. The negative controls are in `drill_matrix.rs`.
pub(crate) fn quick_drill(seed: u64) -> Options {
    Options { binary: binary(), seed, quick: true, without: Vec::new(), plant: None, kills: None, keep: None }
}

/// Chat that leaves nothing out, however busy the machine is that runs the tests.
pub(crate) const CHAT_UNSHED: [&str; 5] =
    ["chat", "--set", "chat.shed.steps=[{}]", "--set", "chat.ladder=s0-chat-verbatim"];

/// Runs a command of the binary to its end.
pub(crate) fn seawall(args: &[&str]) -> Output {
    Command::new(binary()).args(args).output().unwrap()
}

/// The addresses of one installation.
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
    pub(crate) folder: PathBuf,
}

impl Site {
    pub(crate) fn new(folder: &Path) -> Site {
        let ports = free_ports(9).unwrap();
        let at = |i: usize| SocketAddr::from(([127, 0, 0, 1], ports[i]));
        Site {
            registry: at(0),
            balancer: at(1),
            admin: at(2),
            links: at(3),
            chat: at(4),
            graph: at(5),
            graph_resp: at(6),
            feed: at(7),
            feed_ranker: at(8),
            folder: folder.to_owned(),
        }
    }

    /// The settings that place every system.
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
            format!("discovery.registry=[\"{}\"]", self.registry),
        ]
        .into_iter()
        .flat_map(|s| ["--set".to_owned(), s])
        .collect()
    }

    /// `seawall NOUN… --set …`, to its end.
    pub(crate) fn run(&self, args: &[&str]) -> Output {
        Command::new(binary()).args(args).args(self.settings()).output().unwrap()
    }

    /// `seawall up ARGS`, until dropped.
    pub(crate) fn up(&self, args: &[&str]) -> Up {
        let data = self.folder.join("data");
        let mut all: Vec<OsString> = vec!["up".into()];
        all.extend(args.iter().map(Into::into));
        all.extend(["--data".into(), data.into_os_string(), "--json".into()]);
        all.extend(self.settings().into_iter().map(Into::into));
        let spec = Spec {
            name: "up".into(),
            binary: binary(),
            args: all,
            env: Vec::new(),
            folder: self.folder.clone(),
        };
        Up { process: Process::start(&spec).unwrap(), folder: self.folder.clone() }
    }

    /// Everything in one process, serving.
    pub(crate) fn up_all(&self, args: &[&str]) -> Up {
        let mut up = self.up(args);
        up.ready(&[self.registry, self.admin, self.links, self.chat, self.graph, self.feed]);
        eventually("the ready table is printed", || !up.output().is_empty());
        self.until_routed();
        up
    }

    /// Waits until the balancer knows the links service.
    pub(crate) fn until_routed(&self) {
        eventually("the balancer routes to links", || {
            let answer = request(self.balancer, "GET", "/zzzzzzz", "links.localhost", &[], b"");
            answer.status == 404 && answer.text().contains("link_not_found")
        });
    }

    /// Creates a link through the balancer; the code.
    pub(crate) fn shorten(&self, url: &str) -> String {
        let body = format!(r#"{{"url":"{url}"}}"#);
        let answer = request(
            self.balancer,
            "POST",
            "/api/v1/links",
            "links.localhost",
            &["Content-Type: application/json"],
            body.as_bytes(),
        );
        assert_eq!(answer.status, 201, "{}", answer.text());
        let link: serde_json::Value = serde_json::from_slice(&answer.body).unwrap();
        link["code"].as_str().unwrap().to_owned()
    }

    /// Where a code leads, through the balancer.
    pub(crate) fn follow(&self, code: &str) -> Option<String> {
        let answer = request(self.balancer, "GET", &format!("/{code}"), "links.localhost", &[], b"");
        (answer.status == 302).then(|| answer.header("location").unwrap().to_owned())
    }
}

/// A running `seawall up`.
pub(crate) struct Up {
    pub(crate) process: Process,
    folder: PathBuf,
}

impl Up {
    pub(crate) fn ready(&mut self, all: &[SocketAddr]) {
        seawall_drill::block_on(async {
            for addr in all {
                self.process.ready(*addr, HANG).await.unwrap();
            }
        })
        .unwrap();
    }

    /// Waits for the end; its exit code.
    pub(crate) fn ended(&mut self) -> Option<i32> {
        seawall_drill::block_on(self.process.ended(HANG)).unwrap().unwrap().code()
    }

    pub(crate) fn log(&self) -> String {
        std::fs::read_to_string(self.folder.join("up.stderr")).unwrap()
    }

    pub(crate) fn output(&self) -> String {
        std::fs::read_to_string(self.folder.join("up.stdout")).unwrap()
    }
}

/// One request on a connection of its own; status 0 when there was no response.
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
