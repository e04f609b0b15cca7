//! `[app.NAME]`, `seawall run`, `apps`, `deploy` and `rollback`, with a small Python server.

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;

use seawall_rig::fault::process::{Process, Spec};
use seawall_testkit::{free_ports, needs};

use crate::configuration::send_sighup;
use crate::harness::{
    Site, UpProcess, assert_contains, assert_exit, binary, eventually, http_get, json_of, request, seawall,
    stdout_of,
};

/// Responds with `WORD`, and at `/stock` with what `STOCK_URL` returns.
const SERVER: &str = r#"
import http.server, os, socketserver, urllib.request
word = os.environ["WORD"].encode()
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        body = urllib.request.urlopen(os.environ["STOCK_URL"]).read() if self.path == "/stock" else word
        self.send_response(200)
        self.send_header("Content-Length", len(body))
        self.end_headers()
        self.wfile.write(body)
print(word.decode(), "is opening", flush=True)
socketserver.ThreadingTCPServer(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()
"#;

/// Stops the instances that a failed test leaves in this data directory. Create it before Seawall's process.
pub(crate) struct Cleanup(pub(crate) PathBuf);

impl Drop for Cleanup {
    fn drop(&mut self) {
        seawall(&["apps", "stop", "--data", self.0.to_str().unwrap()]);
    }
}

fn run(site: &Site, flags: &[&str]) -> UpProcess {
    let settings = site.settings();
    let mut args = vec!["run", "shop", "--config", "/dev/null", "--set", "operator.shed.steps=[{}]"];
    args.extend(settings.iter().map(String::as_str));
    args.extend_from_slice(flags);
    args.extend(["--", "python3", "-c", SERVER]);

    let spec = Spec {
        name: "up".into(),
        binary: binary(),
        args: args.into_iter().map(Into::into).collect(),
        env: vec![("XDG_STATE_HOME".into(), site.dir.to_str().unwrap().into())],
        dir: site.dir.clone(),
    };
    UpProcess { process: Process::start(&spec).unwrap(), site: site.clone() }
}

fn pids(site: &Site, name: &str) -> Vec<u64> {
    let status = json_of(&site.run(&["apps", name, "--json"]));
    status["instances"].as_array().unwrap().iter().map(|instance| instance["pid"].as_u64().unwrap()).collect()
}

/// A zombie has no working directory.
fn have_ended(pids: &[u64]) -> bool {
    pids.iter().all(|pid| !Path::new(&format!("/proc/{pid}/cwd")).exists())
}

#[test]
fn run_explains_each_failed_start_and_then_serves() {
    needs!(PYTHON);
    let site = Site::temporary();
    let _cleanup = Cleanup(site.dir.join("seawall/run/shop"));

    let holder = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut blocked = run(&site, &["--listen", &holder.local_addr().unwrap().to_string()]);
    assert_eq!(blocked.wait_exit(), Some(1));
    assert_contains(&blocked.log(), &["is taken", "--listen"]);

    let mut crashing = run(&site, &[]);
    assert_eq!(crashing.wait_exit(), Some(1));
    assert_contains(&crashing.output(), &["KeyError: 'WORD'"]);
    assert_contains(&crashing.log(), &["shop did not start", "exited with status 1\n"]);

    let mut up = run(&site, &["-n", "2", "--env", "WORD=hello"]);
    eventually("the URL is printed", || {
        up.output().contains(&format!("shop is up at http://{}/", site.balancer))
    });
    assert_eq!(http_get(site.balancer, "/").text(), "hello");
    eventually("both show their output", || up.output().matches("opening").count() == 2);
    eventually("both are healthy", || stdout_of(&site.run(&["apps"])).contains("2 of 2"));

    let orphans = pids(&site, "shop");
    let mut rival = Command::new(binary());
    rival.args(["run", "shop", "--config", "/dev/null"]).args(site.settings()).args(["--", "true"]);
    assert_exit(
        &rival.env("XDG_STATE_HOME", &site.dir).output().unwrap(),
        1,
        &["another `seawall run shop`"],
    );
    up.process.kill().unwrap();
    up.wait_exit();
    assert!(!have_ended(&orphans));

    let mut up = run(&site, &["--env", "WORD=again"]);
    eventually("the next run serves", || up.output().contains("again is opening"));
    assert!(have_ended(&orphans));
    eventually("it is healthy", || stdout_of(&site.run(&["apps"])).contains("1 of 1"));

    let instances = pids(&site, "shop");
    up.process.terminate().unwrap();
    assert_eq!(up.wait_exit(), Some(0), "{}", up.log());
    assert!(have_ended(&instances));
}

#[test]
fn reload_adds_and_removes_applications_that_call_each_other() {
    needs!(PYTHON);
    let site = Site::temporary();
    let cleanup = Cleanup(site.dir.join("data"));
    let stop = ["apps", "stop", "--data", cleanup.0.to_str().unwrap()];
    let file = site.dir.join("apps.toml");
    let get = |host: &str, path: &str| request(site.balancer, "GET", path, host, &[], b"");

    let command = format!("command = ['python3', '-c', '''{SERVER}''']");
    let stock =
        format!("[app.stock]\n{command}\nenv.WORD = 'plenty'\nport = {}\n", free_ports(1).unwrap()[0]);
    let both = format!("{stock}[app.shop]\n{command}\nhost = 'shop.test'\ncalls = ['stock']\n");
    std::fs::write(&file, "").unwrap();
    let mut up = site.start(&["registry", "balancer", "operator", "--config", file.to_str().unwrap()]);

    std::fs::write(&file, format!("{both}env.WORD = 'hello'")).unwrap();
    send_sighup(&up);
    eventually("shop reaches stock", || get("shop.test", "/stock").text() == "plenty");
    for host in ["stock", "app-stock", "stock.localhost", "127.0.0.1"] {
        assert_eq!(get(host, "/").status, 404, "{host}");
    }
    assert!(
        !stdout_of(&site.run(&["config", "show", "--config", file.to_str().unwrap()])).contains("plenty")
    );

    std::fs::write(&file, &both).unwrap();
    assert_exit(&site.run(&["deploy", "shop"]), 3, &["was reverted", "KeyError: 'WORD'"]);
    assert_exit(&site.run(&["rollback", "shop"]), 1, &["409"]);
    assert_eq!(get("shop.test", "/").text(), "hello");

    // A deploy that finds another in progress reports on its own version.
    std::fs::write(&file, format!("{both}env.WORD = 'first'")).unwrap();
    assert_eq!(request(site.operator, "POST", "/v1/apps/shop/deploy", "127.0.0.1", &[], b"").status, 200);
    eventually("its canary runs", || stdout_of(&site.run(&["logs", "shop"])).contains("first is opening"));
    std::fs::write(&file, both).unwrap();
    assert_exit(&site.run(&["deploy", "shop"]), 3, &["release 4 was reverted"]);

    let of_shop = pids(&site, "shop");
    let of_stock = pids(&site, "stock");
    std::fs::write(&file, stock).unwrap();
    send_sighup(&up);
    eventually("shop is gone", || have_ended(&of_shop) && get("shop.test", "/").status == 404);

    assert_exit(&seawall(&stop), 1, &["is in use"]);
    up.process.terminate().unwrap();
    assert_eq!(up.wait_exit(), Some(0), "{}", up.log());
    assert!(!have_ended(&of_stock));
    stdout_of(&seawall(&stop));
    assert!(have_ended(&of_stock));
}
