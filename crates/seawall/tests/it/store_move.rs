//! `seawall store`: what the systems keep goes to a server and back while they run, whoever is killed meanwhile.

use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use seawall_testkit::servers::postgres::Cluster;
use serde_json::{Value, json};

use crate::fleet::{Site, binary, eventually, request, seawall};

/// Makes a link with this alias, however often it takes; an answer that was lost is found out by asking again.
fn surely_make(site: &Site, alias: &str) {
    let body = json!({ "url": format!("https://example.com/{alias}"), "alias": alias }).to_string();
    eventually("the link is made", || {
        let json = ["Content-Type: application/json"];
        let made = request(site.links, "POST", "/api/v1/links", "localhost", &json, body.as_bytes());
        matches!(made.status, 201 | 409)
    });
}

fn leads(site: &Site, alias: &str) -> bool {
    let answer = request(site.links, "GET", &format!("/api/v1/links/{alias}"), "localhost", &[], b"");
    answer.status == 200 && answer.json()["url"] == format!("https://example.com/{alias}")
}

fn start_move(from: &str, to: &str, more: &[&str]) -> Child {
    let args = ["store", "move", "--from", from, "--to", to];
    let mut command = Command::new(binary());
    command.args(args).args(more).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

/// Ends the makers, also when the test fails: they would go on for ever, and it would hang.
struct Over<'a>(&'a AtomicBool);

impl Drop for Over<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

fn told(output: &Output) -> String {
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
fn data_moves_while_it_is_used_and_kill_9_of_anybody_loses_nothing() {
    let server = seawall_drill::block_on(Cluster::start_new(&[])).unwrap().unwrap();
    let folder = tempfile::tempdir().unwrap();
    let site = Site::new(folder.path());
    let systems = ["registry", "links", "graph"];
    let mut up = site.up(&systems);
    up.ready(&[site.registry, site.links, site.graph]);
    let graph =
        |args: &[&str]| told(&seawall(&[&["graph", "--server", &site.graph.to_string()], args].concat()));
    let ada = graph(&["obj", "add", "user", "name=ada"]).trim().to_owned();

    let from = format!("sqlite://{}", folder.path().join("data").display());
    let is_over = AtomicBool::new(false);
    let made = std::thread::scope(|scope| {
        let makers = [0, 1].map(|maker| {
            let (site, is_over) = (&site, &is_over);
            scope.spawn(move || {
                let aliases = (0..).map(|n| format!("made-{maker}-{n}"));
                let aliases = aliases.take_while(|_| !is_over.load(Ordering::Relaxed));
                aliases.inspect(|alias| surely_make(site, alias)).collect::<Vec<String>>()
            })
        });
        let over = Over(&is_over);
        let steps: [(&[&str], &str); 4] = [
            (&["--no-switch", "--json"], "ready"),
            (&["--soak", "300ms", "--json"], "moved"),
            (&["--rollback", "--json"], "returned"),
            (&["--json"], "moved"),
        ];
        for (step, became) in steps {
            for wait_ms in [60, 150, 400] {
                let mut moving = start_move(&from, &server.url(), step);
                std::thread::sleep(Duration::from_millis(wait_ms));
                // It may have been faster.
                let _ = moving.kill();
                moving.wait().unwrap();
            }
            let done = start_move(&from, &server.url(), step).wait_with_output().unwrap();
            let done: Value = serde_json::from_str(&told(&done)).unwrap();
            assert_eq!(done[became].as_array().unwrap().len(), 2, "{done}");
        }
        told(&start_move(&from, &server.url(), &["--complete"]).wait_with_output().unwrap());
        // Once with the process that followed, once with one that finds the new address when it starts.
        std::thread::sleep(Duration::from_millis(300));
        up.process.kill().unwrap();
        up = site.up(&systems);
        up.ready(&[site.links, site.graph]);
        std::thread::sleep(Duration::from_millis(300));
        drop(over);
        makers.map(|maker| maker.join().unwrap()).concat()
    });
    assert!(made.len() > 20, "{} links", made.len());
    assert!(up.log().contains("the shard has moved there"), "{}", up.log());
    assert!(made.iter().all(|alias| leads(&site, alias)));
    drop(up);

    let url = format!("store.url={}", server.url());
    let mut up = site.up(&[&systems[..], &["--set", &url]].concat());
    up.ready(&[site.links, site.graph]);
    assert!(made.iter().all(|alias| leads(&site, alias)));
    assert!(graph(&["obj", "get", &ada]).contains("ada"));
}

#[test]
fn two_places_are_read_and_compared() {
    let server = seawall_drill::block_on(Cluster::start_new(&["fsync=off"])).unwrap().unwrap();
    let folder = tempfile::tempdir().unwrap();
    let site = Site::new(folder.path());
    let mut up = site.up(&["links"]);
    up.ready(&[site.links]);
    (0..5).for_each(|n| surely_make(&site, &format!("link-{n}")));
    drop(up);
    let (from, to) = (format!("sqlite://{}", folder.path().join("data").display()), server.url());
    let whole = told(&seawall(&["store", "verify", &from]));
    assert!(
        whole.contains("links ") && whole.contains(" 5 rows") && whole.ends_with("all of it is whole\n"),
        "{whole}"
    );

    let moved = told(&start_move(&from, &to, &[]).wait_with_output().unwrap());
    assert!(moved.starts_with("links-0 moved: ") && moved.contains("store.url"), "{moved}");
    let same = told(&seawall(&["store", "verify", &from, &to]));
    assert!(same.ends_with("both are whole and hold the same\n"), "{same}");

    let mut up = site.up(&["links"]);
    up.ready(&[site.links]);
    surely_make(&site, "one-more");
    drop(up);
    let other = seawall(&["store", "verify", &from, &to]);
    assert_eq!(other.status.code(), Some(1));
    let other = String::from_utf8_lossy(&other.stdout).into_owned();
    assert!(other.contains("links-0 links is not the same in both places"), "{other}");

    let step = |step: &[&str]| start_move(&from, &to, step).wait_with_output().unwrap();
    let refused = |with: &str| String::from_utf8_lossy(&step(&[with]).stderr).into_owned();
    told(&step(&["--soak", "1ms"]));
    told(&seawall(&["store", "verify", &from, &to]));
    assert!(told(&step(&["--rollback"])).starts_with("links-0 returned: "));
    told(&step(&["--no-switch"]));
    assert!(refused("--complete").contains("links-0 is in its file; move it first"));
    told(&step(&[]));
    assert_eq!(step(&["--rollback", "--complete"]).status.code(), Some(2));
    told(&step(&["--complete"]));
    assert!(refused("--rollback").contains("was completed"));
}

#[test]
fn a_place_that_makes_no_sense_is_one_clear_line() {
    let folder = tempfile::tempdir().unwrap();
    let from = format!("sqlite://{}", folder.path().display());
    for (args, code, line) in [
        (
            ["--from", "./data", "--to", "postgres://x@127.0.0.1/x"],
            2,
            "--from is a data folder: sqlite://DIR",
        ),
        (["--from", &from, "--to", "postgres://x@127.0.0.1:1/x"], 1, "has no shards to move"),
        (["--from", &from, "--to", "mysql://x"], 1, "cannot use mysql://x: use postgres://"),
    ] {
        let said = seawall(&[&["store", "move"], &args[..]].concat());
        assert_eq!(said.status.code(), Some(code));
        let said = String::from_utf8_lossy(&said.stderr).into_owned();
        assert!(said.contains(line) && said.trim_end().lines().count() == 1, "{said}");
    }
}
