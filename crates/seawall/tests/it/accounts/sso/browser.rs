//! One sign-in at the provider opens all four sites in Chromium.

use seawall_testkit::needs;
use seawall_testkit::webdriver::{Driver, Window};

use super::Provider;
use crate::accounts::browser::screenshot;
use crate::harness::{Site, eventually, request};

fn inspect(window: &Window<'_>, name: &str) {
    for width in [390, 1280] {
        window.set_viewport(width, 844);
        assert_eq!(
            window.script("return document.documentElement.scrollWidth <= innerWidth"),
            true,
            "{name}"
        );
        screenshot(window, &format!("sso-{name}-{width}"));
    }
    window.assert_accessible();
}

#[test]
fn one_sign_in_opens_every_site() {
    needs!(CHROMIUM, AXE, OIDC_PROVIDER);
    let site = Site::temporary();
    let port = site.balancer.port();
    let homes = [
        format!("http://chat.localhost:{port}"),
        format!("http://feed.localhost:{port}"),
        format!("http://links.localhost:{port}/admin"),
        format!("http://localhost:{}/console", site.operator.port()),
    ];
    let provider = Provider::for_sites(&homes);
    let _up = provider.up(&site, &["registry", "balancer", "chat", "graph", "feed", "links", "operator"]);
    for host in ["chat.localhost", "feed.localhost", "links.localhost"] {
        eventually("the balancer routes", || {
            request(site.balancer, "GET", "/static/icon.svg", host, &[], b"").status == 200
        });
    }
    let [chat, feed, links, console] = &homes;
    let driver = Driver::start(&site.dir);
    let window = driver.open(1280, 844);

    window.navigate(&format!("{chat}/join"));
    window.click("#sso");
    window.wait_for_text("h1", "Provider");
    window.type_text("[name=subject]", "ada");
    window.click("button");
    window.wait_for_text(".notice", "ada@example.org");
    assert_eq!(window.value("[name=display_name]"), "<b>ada</b>");
    inspect(&window, "sign-up");
    window.type_text("[name=group]", "Crew");
    window.click("#signup button");
    window.wait_for_text("#status", "Connected");

    window.navigate(&format!("{chat}/account"));
    window.wait_for_text("#identity", "single sign-on");
    window.click("#everywhere button");
    window.wait_for_text("h1", "Log in");
    inspect(&window, "login");
    window.click("#sso");
    window.wait_for_text("#status", "Connected");

    window.navigate(&format!("{feed}/join"));
    window.click("#sso");
    window.wait_for_text(".notice", "ada@example.org");
    window.click("#signup button");
    eventually("the feed opens", || window.script("return location.pathname") == "/");

    window.navigate(&format!("{links}/login"));
    inspect(&window, "links");
    window.click("#sso");
    window.wait_for_text(".account", "ada@example.org");

    // A browser on this machine is not shown the console's login page.
    window.navigate(&format!("{console}/login/sso"));
    window.wait_for_text(".account", "ada@example.org");
}
