//! Two people go from a fresh server to accounts in Chromium, through the balancer.

use seawall_testkit::needs;
use seawall_testkit::webdriver::{Driver, Window};

use super::{PASSWORD, PATIENT, between};
use crate::harness::{Site, eventually, request};

/// Saves the page in the directory that `SEAWALL_SCREENSHOTS` names, if any.
pub(super) fn screenshot(window: &Window<'_>, name: &str) {
    let Some(dir) = std::env::var_os("SEAWALL_SCREENSHOTS") else { return };
    for scheme in ["dark", "light"] {
        window.set_color_scheme(scheme);
        let file = std::path::Path::new(&dir).join(format!("accounts-{name}-{scheme}.png"));
        std::fs::write(file, window.screenshot()).unwrap();
    }
}

fn sign_up(window: &Window<'_>, name: &str) {
    window.type_text("#signup [name=name]", name);
    window.type_text("#signup [name=password]", PASSWORD);
    window.click("#signup button");
}

fn log_in(window: &Window<'_>, name: &str, password: &str) {
    window.set_value("#login [name=name]", name);
    window.type_text("#login [name=password]", password);
    window.click("#login button");
}

/// The JSON of an API request with the token that the window's login yields.
fn call_api(window: &Window<'_>, method: &str, path: &str) -> serde_json::Value {
    window.script(&format!(
        "return fetch('/account/session').then(r => r.json()).then(({{token}}) => fetch('{path}', \
         {{method: '{method}', headers: {{Authorization: 'Bearer ' + token, 'Content-Type': 'application/json'}}, \
         body: '{method}' === 'GET' ? null : '{{}}'}})).then(r => r.json())"
    ))
}

#[test]
fn two_people_get_accounts_on_a_fresh_server() {
    needs!(CHROMIUM);
    let site = Site::temporary();
    let up = site.start(&[&["registry", "balancer", "chat", "graph", "feed"][..], &PATIENT].concat());
    eventually("the table says where to go", || {
        [site.chat, site.feed]
            .iter()
            .all(|addr| up.output().contains(&format!("open http://{addr}/ in a browser")))
    });
    let [chat, feed] = ["chat", "feed"].map(|system| {
        let host = format!("{system}.localhost");
        eventually("the balancer routes", || {
            request(site.balancer, "GET", "/join", &host, &[], b"").status == 200
        });
        format!("http://{host}:{}", site.balancer.port())
    });
    let driver = Driver::start(&site.dir);
    let (ada, bob) = (driver.open(1280, 800), driver.open(390, 844));
    bob.set_viewport(390, 844);
    join_chat(&ada, &bob, &chat);
    join_feed(&ada, &bob, &feed);
}

fn join_chat(ada: &Window<'_>, bob: &Window<'_>, chat: &str) {
    ada.navigate(chat);
    ada.wait_for_text("h1", "Welcome to Seawall chat");
    screenshot(ada, "set-up");
    ada.type_text("[name=display_name]", "Ada <b>L</b>");
    ada.type_text("[name=group]", "Harbour <i>crew</i>");
    sign_up(ada, "ada");
    ada.wait_for_text("#status", "Connected");
    assert!(!ada.script("return document.cookie").to_string().contains("seawall_chat"));
    let guild = call_api(ada, "GET", "/api/v10/users/@me/guilds")[0]["id"].clone();
    let channel =
        call_api(ada, "GET", &format!("/api/v10/guilds/{}/channels", guild.as_str().unwrap()))[0]["id"]
            .clone();
    let invite = call_api(ada, "POST", &format!("/api/v10/channels/{}/invites", channel.as_str().unwrap()));

    bob.navigate(&format!("{chat}/invite/{}", invite["code"].as_str().unwrap()));
    bob.wait_for_text("h1", "Join Harbour <i>crew</i>");
    bob.wait_for_text("main p", "Ada <b>L</b> has invited you");
    sign_up(bob, "Ada");
    bob.wait_for_text("[role=alert]", "already taken");
    screenshot(bob, "invite");
    bob.set_value("[name=name]", "");
    sign_up(bob, "bob");
    bob.wait_for_text("#status", "Connected");
    assert_eq!(call_api(bob, "GET", "/api/v10/users/@me/guilds")[0]["id"], guild);

    // Ada logs in on Bob's phone, and then ends that login from her desk.
    bob.navigate(&format!("{chat}/account"));
    bob.click("#logout button");
    log_in(bob, "ada", "not her password");
    bob.wait_for_text("[role=alert]", "Wrong username or password.");
    screenshot(bob, "login");
    log_in(bob, "ADA", PASSWORD);
    bob.wait_for_text("#status", "Connected");
    ada.navigate(&format!("{chat}/account"));
    screenshot(ada, "settings");
    ada.click("#everywhere button");
    ada.wait_for_text("h1", "Log in");
    bob.wait_for_text("h1", "Log in");
}

fn join_feed(ada: &Window<'_>, bob: &Window<'_>, feed: &str) {
    ada.navigate(feed);
    ada.wait_for_text("h1", "Welcome to Seawall feed");
    sign_up(ada, "ada");
    ada.navigate(&format!("{feed}/account"));
    ada.click("#invite [name=do]");
    let link = ada.texts("#invite .secret").remove(0);
    assert_eq!(between(&link, feed, "/invite/"), "");

    bob.navigate(&link);
    bob.wait_for_text("main p", "ada has invited you");
    sign_up(bob, "bob");
    assert_eq!(call_api(bob, "GET", "/api/v1/users/ada")["you"]["follow"], true);
    bob.navigate(&format!("{feed}/account"));
    bob.type_text("[name=current]", PASSWORD);
    bob.type_text("[name=password]", "battery staple");
    bob.click("#password button");
    bob.wait_for_text("[role=status]", "Your password is changed.");
    bob.click("#invite [name=do]");
    screenshot(bob, "feed-settings");
    bob.click("#logout button");
    bob.navigate(&link);
    bob.wait_for_text("h1", "This invite is not valid");
    bob.click("main a");
    log_in(bob, "@bob", "battery staple");
    assert_eq!(call_api(bob, "GET", "/api/v1/users/me")["handle"], "bob");
    let mut errors = [ada, bob].into_iter().flat_map(Window::take_console_errors);
    assert_eq!(errors.find(|error| error.contains("Content Security Policy")), None);
}
