//! Tests `seawall store`: moves data to PostgreSQL and back while the systems run and processes are killed.

use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;
use serde_json::json;

use crate::harness::{
    Site, assert_contains, assert_exit, binary, create_link, eventually, http_get, json_of, paced, seawall,
    stdout_of,
};

/// Creates a link, retrying until it exists. A 409 means that an earlier attempt succeeded but its response
/// was lost.
fn ensure_link(site: &Site, alias: &str) {
    let link = json!({ "url": format!("https://example.com/{alias}"), "alias": alias });
    eventually("the link is created", || {
        matches!(create_link(site.links, "localhost", &link).status, 201 | 409)
    });
}

fn resolves(site: &Site, alias: &str) -> bool {
    let response = http_get(site.links, &format!("/api/v1/links/{alias}"));
    response.status == 200 && response.json()["url"] == format!("https://example.com/{alias}")
}

fn start_move(from: &str, to: &str, extra_args: &[&str]) -> Child {
    let args = ["store", "move", "--from", from, "--to", to];
    let mut command = Command::new(binary());
    command.args(args).args(extra_args).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

/// Stops the writer threads on drop, so that a failing test does not hang.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn live_move_loses_nothing_when_processes_are_killed() {
    needs!(POSTGRES);
    let server = seawall_drill::block_on(Cluster::start_new(&[])).unwrap().unwrap();
    let site = Site::temporary();
    let systems = ["registry", "links", "graph"];
    let mut up = site.start(&systems);
    let graph =
        |args: &[&str]| stdout_of(&seawall(&[&["graph", "--addr", &site.graph.to_string()], args].concat()));
    let ada = graph(&["obj", "add", "user", "name=ada"]).trim().to_owned();

    let from = format!("sqlite://{}", site.dir.join("data").display());
    let stop = AtomicBool::new(false);
    let started = AtomicUsize::new(0);
    let created = std::thread::scope(|scope| {
        let writers = [0, 1].map(|writer| {
            let (site, stop) = (&site, &stop);
            let started = &started;
            scope.spawn(move || {
                let aliases = (0..).map(|n| format!("made-{writer}-{n}"));
                let aliases = aliases.take_while(|_| !stop.load(Ordering::Relaxed));
                let aliases = aliases.inspect(|_| _ = started.fetch_add(1, Ordering::Relaxed));
                aliases.inspect(|alias| paced(|| ensure_link(site, alias))).collect::<Vec<String>>()
            })
        });
        let stop_guard = StopOnDrop(&stop);
        let steps: [(&[&str], &str); 4] = [
            (&["--no-switch", "--json"], "ready"),
            (&["--soak", "300ms", "--json"], "moved"),
            (&["--rollback", "--json"], "returned"),
            (&["--json"], "moved"),
        ];
        for (step, state) in steps {
            for wait_ms in [60, 150, 400] {
                let mut mover = start_move(&from, &server.url(), step);
                std::thread::sleep(Duration::from_millis(wait_ms));
                // The move may already have finished.
                let _ = mover.kill();
                mover.wait().unwrap();
            }
            let done = json_of(&start_move(&from, &server.url(), step).wait_with_output().unwrap());
            assert_eq!(done[state].as_array().unwrap().len(), 3, "{done}");
        }
        stdout_of(&start_move(&from, &server.url(), &["--complete"]).wait_with_output().unwrap());
        let wait_for_writes = || {
            let target = started.load(Ordering::Relaxed) + 11;
            eventually("more links are created", || started.load(Ordering::Relaxed) >= target);
        };
        // Write through the process that followed the move, then through one that finds the new address at
        // start-up.
        wait_for_writes();
        up.process.kill().unwrap();
        up = site.up(&systems);
        up.wait_ready(&[site.links, site.graph]);
        wait_for_writes();
        drop(stop_guard);
        writers.map(|writer| writer.join().unwrap()).concat()
    });
    assert!(created.len() > 20, "{} links", created.len());
    assert!(up.log().contains("shard has moved; complete the move"), "{}", up.log());
    assert!(created.iter().all(|alias| resolves(&site, alias)));
    drop(up);

    let url = format!("store.url={}", server.url());
    let _up = site.start(&[&systems[..], &["--set", &url]].concat());
    assert!(created.iter().all(|alias| resolves(&site, alias)));
    assert!(graph(&["obj", "get", &ada]).contains("ada"));
}

#[test]
fn verify_checks_and_compares_two_stores() {
    needs!(POSTGRES);
    let server = seawall_drill::block_on(Cluster::start_new(&[])).unwrap().unwrap();
    let site = Site::temporary();
    let up = site.start(&["links"]);
    (0..5).for_each(|n| ensure_link(&site, &format!("link-{n}")));
    drop(up);
    let (from, to) = (format!("sqlite://{}", site.dir.join("data").display()), server.url());
    let verified = stdout_of(&seawall(&["store", "verify", &from]));
    assert_contains(&verified, &["links ", " 5 rows"]);
    assert!(verified.ends_with("all data is intact\n"), "{verified}");

    let moved = stdout_of(&start_move(&from, &to, &[]).wait_with_output().unwrap());
    assert!(moved.starts_with("links-0 moved: ") && moved.contains("store.url"), "{moved}");
    let same = stdout_of(&seawall(&["store", "verify", &from, &to]));
    assert!(same.ends_with("both stores are intact and identical\n"), "{same}");

    let up = site.start(&["links"]);
    ensure_link(&site, "one-more");
    drop(up);
    let other = seawall(&["store", "verify", &from, &to]);
    assert_eq!(other.status.code(), Some(1));
    let other = String::from_utf8_lossy(&other.stdout).into_owned();
    assert!(other.contains("links-0 links differs between the two stores"), "{other}");

    let step = |step: &[&str]| start_move(&from, &to, step).wait_with_output().unwrap();
    let stderr_of = |flag: &str| String::from_utf8_lossy(&step(&[flag]).stderr).into_owned();
    stdout_of(&step(&["--soak", "1ms"]));
    stdout_of(&seawall(&["store", "verify", &from, &to]));
    assert!(stdout_of(&step(&["--rollback"])).starts_with("links-0 returned: "));
    stdout_of(&step(&["--no-switch"]));
    assert!(stderr_of("--complete").contains("links-0 is still in its file; move it first"));
    stdout_of(&step(&[]));
    assert_eq!(step(&["--rollback", "--complete"]).status.code(), Some(2));
    stdout_of(&step(&["--complete"]));
    assert!(stderr_of("--rollback").contains("was completed"));
}

#[test]
fn invalid_store_url_is_reported_in_one_line() {
    let dir = tempfile::tempdir().unwrap();
    let from = format!("sqlite://{}", dir.path().display());
    for (args, code, line) in [
        (
            ["--from", "./data", "--to", "postgres://x@127.0.0.1/x"],
            2,
            "--from must be a data directory, written as sqlite://DIR",
        ),
        (["--from", &from, "--to", "postgres://x@127.0.0.1:1/x"], 1, "has no shards to move"),
        (["--from", &from, "--to", "mysql://x"], 1, "cannot use mysql://x: use postgres://"),
    ] {
        let output = seawall(&[&["store", "move"], &args[..]].concat());
        let stderr = assert_exit(&output, code, &[line]);
        assert_eq!(stderr.lines().count(), 1, "{stderr}");
    }
}
