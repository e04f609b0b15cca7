//! An application behind a wrapper, as with `npm start`: its drain, logs, usage and overload.

use std::path::Path;
use std::time::Duration;
use std::{fs, thread};

use rustix::process::{Pid, Signal, kill_process};
use seawall_testkit::needs;

use crate::app_commands::Cleanup;
use crate::harness::{Site, assert_contains, assert_exit, eventually, http_get, stdout_of};

/// Responds with its parent's id and its own; at `/slow`, once the file `finish` exists. SIGTERM ends it at once.
/// While the file `busy` exists, its health checks wait as in a long queue.
const SERVER: &str = r#"
import http.server, os, socketserver, time
class Handler(http.server.BaseHTTPRequestHandler):
    def log_message(self, *args): pass
    def do_GET(self):
        if self.path == "/slow":
            print("slow request")
            while not os.path.exists("finish"): time.sleep(0.05)
        if self.path == "/health" and os.path.exists("busy"):
            print("slow check", self.headers["User-Agent"])
            time.sleep(30)
        body = f"{os.getppid()} {os.getpid()}".encode()
        self.send_response(200)
        self.send_header("Content-Length", len(body))
        self.end_headers()
        self.wfile.write(body)
socketserver.ThreadingTCPServer((os.environ["HOST"], int(os.environ["PORT"])), Handler).serve_forever()
"#;
/// Longer than the shortest drain.
const HOLD: Duration = Duration::from_secs(3);

#[test]
fn server_whose_wrapper_dies_finishes_its_request_and_is_stopped() {
    needs!(PYTHON);
    let site = Site::temporary();
    let _cleanup = Cleanup(site.dir.join("data"));
    let config = site.dir.join("apps.toml");
    let command = "['sh', '-c', 'python3 shop.py & wait']";
    fs::write(site.dir.join("shop.py"), SERVER).unwrap();
    fs::write(&config, format!("[app.shop]\ncommand = {command}\nhost = '*'\ndir = {:?}", site.dir)).unwrap();
    let _up = site.start(&["registry", "balancer", "operator", "--config", config.to_str().unwrap()]);

    let balancer = site.balancer;
    eventually("it serves", || http_get(balancer, "/").status == 200);
    let response = http_get(balancer, "/");
    let pids: Vec<i32> = response.text().split(' ').map(|pid| pid.parse().unwrap()).collect();
    eventually("its CPU time is exported", || {
        http_get(site.operator, "/metrics")
            .text()
            .contains("seawall_operator_app_cpu_seconds_total{app=\"shop\"")
    });

    let logs = || stdout_of(&site.run(&["logs", "shop"]));
    let slow = thread::spawn(move || http_get(balancer, "/slow").status);
    eventually("the request arrives", || logs().contains("slow request"));
    kill_process(Pid::from_raw(pids[0]).unwrap(), Signal::KILL).unwrap();
    thread::sleep(HOLD);

    // A zombie has no working directory.
    let is_running = || Path::new(&format!("/proc/{}/cwd", pids[1])).exists();
    assert!(is_running());
    fs::write(site.dir.join("finish"), "").unwrap();
    assert_eq!(slow.join().unwrap(), 200);

    eventually("the server is stopped", || !is_running());
    assert_contains(&logs(), &[" | slow request"]);
    eventually("its log is marked", || logs().contains(" (ended) | slow request"));
    assert_exit(&site.run(&["deploy", "shoq"]), 1, &["known: shop"]);
    assert_exit(&site.run(&["restart", "shop"]), 2, &["seawall deploy NAME"]);
    assert_exit(&site.run(&["logs", "shoq"]), 1, &["no application is named"]);
}

#[test]
fn server_whose_checks_time_out_keeps_its_traffic() {
    needs!(PYTHON);
    let site = Site::temporary();
    let _cleanup = Cleanup(site.dir.join("data"));
    let config = site.dir.join("apps.toml");
    let keys = "command = ['python3', 'shop.py']\nhost = '*'\nhealth = '/health'";
    fs::write(site.dir.join("shop.py"), SERVER).unwrap();
    fs::write(&config, format!("[app.shop]\n{keys}\ndir = {:?}", site.dir)).unwrap();
    let _up = site.start(&["registry", "balancer", "operator", "--config", config.to_str().unwrap()]);
    eventually("it serves", || http_get(site.balancer, "/").status == 200);

    fs::write(site.dir.join("busy"), "").unwrap();
    eventually("three checks have timed out", || {
        assert_eq!(http_get(site.balancer, "/").status, 200);
        stdout_of(&site.run(&["logs", "shop", "-n", "1000"])).matches("seawall-probe").count() > 3
    });
}
