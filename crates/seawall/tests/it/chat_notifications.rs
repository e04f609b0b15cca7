//! Tests the chat page's desktop notifications, their settings and the inbox, in a real browser.

use seawall_testkit::needs;
use seawall_testkit::webdriver::Window;
use serde_json::json;

use crate::chat_browser::{Fixture, MESSAGES, api, choose, log_in, wait_until};
use crate::harness::eventually;

/// Takes the worker's lock, because Chromium loses track of a notification if the list is read while it is being shown.
const SHOWN: &str = "return navigator.serviceWorker.getRegistration('/app/')
    .then(worker => navigator.locks.request('seawall-chat-notifications', () => worker.getNotifications()))
    .then(all => all.map(one => one.body))";

fn set_visibility(window: &Window<'_>, state: &str) {
    window.script(&format!(
        "Object.defineProperty(document, 'visibilityState', {{value: '{state}', configurable: true}});
         document.dispatchEvent(new Event('visibilitychange'))"
    ));
}

#[test]
fn a_background_tab_notifies_unless_muted_and_the_inbox_keeps_mentions() {
    needs!(CHROMIUM, AXE);
    let fixture = Fixture::start();
    let general = &fixture.general;
    let thread =
        fixture.create(&format!("/channels/{general}/threads"), json!({"name": "tides", "type": 11}));
    fixture.say(&thread, "@everyone high water");
    api(&fixture.chat, &fixture.alice, &format!("PATCH /channels/{thread}"), json!({"archived": true}));
    let ops = fixture.create(&format!("/guilds/{}/channels", fixture.guild), json!({"name": "ops"}));

    let bob = fixture.driver.open(1280, 800);
    log_in(&bob, &fixture.chat, &fixture.bob);
    bob.wait_for_text(&format!("[data-channel='{thread}'] .mark"), "1");

    // The browser's push service is on the internet.
    bob.script("PushManager.prototype.subscribe = () => Promise.reject(new Error('no push service'))");
    bob.devtools("Browser.grantPermissions", &json!({"permissions": ["notifications"]}));
    wait_until(&bob, "!notify.disabled");
    bob.click("#notify");
    bob.wait_for_text("#notify-note", "Only while this page is open");

    choose(&bob, "#channel-menu", "Notification settings");
    bob.set_value("dialog [name=mute]", "60");
    bob.assert_accessible();
    bob.click("dialog .primary");
    bob.wait_for_text(".place.muted", "general");

    set_visibility(&bob, "hidden");
    fixture.say(general, "@everyone muted");
    fixture.say(&ops, "no mention");
    fixture.say(&ops, "@everyone it was ||the butler||");
    eventually("only the last notifies", || bob.script(SHOWN) == json!(["@everyone it was [spoiler]"]));

    set_visibility(&bob, "visible");
    bob.set_viewport(390, 844);
    bob.click("#inbox");
    bob.wait_for_text("#mentions .preview:nth-child(3)", "high water");
    bob.assert_accessible();
    bob.click("#mentions .jump");
    eventually("reading closes the notification", || bob.script(SHOWN) == json!([]));

    // A window behind another one notifies of the open channel too, and leaves it unread.
    bob.script("document.hasFocus = () => false; dispatchEvent(new Event('blur'))");
    fixture.say(&ops, "@everyone behind");
    eventually("the open channel notifies", || bob.script(SHOWN) == json!(["@everyone behind"]));
    bob.wait_for_text(MESSAGES, "behind");
    bob.wait_for_text(&format!("[data-channel='{ops}'] .mark"), "1");
    bob.script("delete document.hasFocus; dispatchEvent(new Event('focus'))");
    eventually("coming back reads it", || bob.script(SHOWN) == json!([]));
}
