//! Each action from its button to its effect, in a browser without JavaScript.

use seawall_operator::drills::AVAILABLE;
use seawall_testkit::layout::check;
use seawall_testkit::needs;
use seawall_testkit::webdriver::{Driver, Window};
use serde_json::Value;

use super::{configure, links_backend, open};
use crate::harness::{Site, assert_contains, eventually, http_get, json_lines_of, seawall};

#[test]
fn admin_drains_pins_approves_and_drills_without_javascript() {
    needs!(CHROMIUM);
    let site = Site::temporary();
    let config = configure(&site, "[operator.scaling]\ninterval = '1s'\nshard_size_max = '1KiB'\n");
    let up = site.up_all(&["--config", &config]);
    let driver = Driver::start(&site.dir);
    let window = driver.open(1280, 800);
    window.disable_scripts();

    drain(&window, &site);
    pin(&window, &site);
    start_drill(&window, &site);
    approve(&window, &site);
    reload_until(&window, &site, "/resilience", "#results", "at most");
    check(&window, "drill-result");
    let drain = format!("Drain {}", site.links);
    assert_contains(
        &up.log(),
        &[&drain, "Pin graph at level", "Started the drill", "Approved:", "Rejected:"],
    );

    drop(up);
    let _up = site.start(&["operator"]);
    open(&window, &site, "/resilience");
    assert_eq!(window.texts("#results .name"), ["chat-process-kill"]);
}

#[test]
fn offered_drills_exist() {
    let known = json_lines_of(&seawall(&["drill", "list", "--json"]));
    for (name, _) in AVAILABLE {
        assert!(known.iter().any(|drill| drill["name"] == name), "{name}");
    }
}

fn reload_until(window: &Window<'_>, site: &Site, path: &str, selector: &str, text: &str) {
    eventually(&format!("{selector} shows {text}"), || {
        open(window, site, path);
        window.texts(selector).concat().contains(text)
    });
}

fn drain(window: &Window<'_>, site: &Site) {
    reload_until(window, site, "/balancers", "[data-key=links]", "Drain");
    assert!(window.texts(".is-live").is_empty(), "the script ran");
    window.click("[data-key=links] button");
    check(window, "confirm");
    assert_eq!(links_backend(site)["drained"], false);
    window.click("#confirm button");
    assert_contains(&window.texts("[role=status]")[0], &["done on"]);
    assert_eq!(links_backend(site)["drained"], true);
    check(window, "drained");
    window.click("[data-key=links] button");
    assert_eq!(links_backend(site)["drained"], false);
}

fn pin(window: &Window<'_>, site: &Site) {
    let pins = || {
        let report = http_get(site.graph, "/-/degradation").json();
        report["shards"].as_array().unwrap().iter().map(|shard| shard["pinned"].clone()).collect::<Vec<_>>()
    };
    reload_until(window, site, "/systems/graph", ".pin", "Unpin");
    window.click("[name=level] option:nth-child(2)");
    let level: u8 = window.value("[name=level]").parse().unwrap();
    window.click(".pin button");
    window.click("#confirm button");
    assert!(pins().iter().all(|pinned| *pinned == level), "{:?}", pins());
    reload_until(window, site, "/systems/graph", "#degradation tbody", &format!("level {level}"));
    check(window, "pinned");
    window.click(".pin .quiet");
    assert!(pins().iter().all(Value::is_null), "{:?}", pins());
}

fn start_drill(window: &Window<'_>, site: &Site) {
    open(window, site, "/resilience");
    window.click("[data-key=chat-process-kill] button");
    window.click("#confirm button");
    assert_contains(&window.texts("[data-key=chat-process-kill]")[0], &["running"]);
    assert!(window.texts("#drills button").is_empty());
}

fn approve(window: &Window<'_>, site: &Site) {
    reload_until(window, site, "/scaling", "#approvals tr:nth-child(2)", "Approve");
    check(window, "approvals");
    window.click("[action$=reject] button");
    assert_contains(&window.texts("#approvals")[0], &["rejected"]);
    window.click("[action$=approve] button");
    assert_contains(&window.texts("#confirm")[0], &["seawall store split"]);
    window.click("#confirm button");
    reload_until(window, site, "/scaling", "#approvals .badge", "done");
}
