//! The chat page misses no message, and every channel and message has an address.

use seawall_testkit::needs;
use seawall_testkit::webdriver::{ENTER, Window};
use serde_json::{Value, json};

use crate::chat_browser::{ESCAPE, Fixture, MESSAGES, TAB, UP, api, choose, log_in, log_in_at, wait_until};
use crate::harness::{eventually, request};

fn wait_until_in_view(window: &Window<'_>, message: &str) {
    let top = format!("document.querySelector('[data-id=\"{message}\"]')?.getBoundingClientRect().top");
    wait_until(window, &format!("{top} > 0 && {top} < innerHeight"));
}

#[test]
fn channel_opens_at_its_first_unread_message_or_at_the_linked_one() {
    needs!(CHROMIUM, AXE);
    let f = Fixture::start();
    let mention = f.say(&f.general, "@everyone urgent");
    let later = Vec::from_iter((0..120).map(|n| f.say(&f.general, &n.to_string())));
    let window = f.driver.open(1280, 800);

    // The link outlasts the login, and skipping the mention does not clear it.
    log_in_at(&window, &f.address(&format!("{}/{}", f.general, later[110])), &f.bob);
    wait_until(&window, &format!("document.activeElement.dataset.id === '{}'", later[110]));
    window.wait_for_text("#unread:not([hidden])", "First unread message");
    window.wait_for_text(".place .mark", "1");
    window.assert_accessible();
    assert_eq!(window.texts(".place .mark"), ["1"]);

    window.navigate(&f.address(&f.general));
    window.reload();
    wait_until_in_view(&window, &mention);
    eventually("only what was seen is read", || window.texts(".place.unread .mark") == [""]);

    // Neither a new message nor an overloaded server's short pages leave a hole.
    f.say(&f.general, "120");
    assert_eq!(
        request(f.chat.addr, "PUT", "/api/admin/ladder", "localhost", &[], br#"{"level":3}"#).status,
        200
    );
    eventually("the end is reached", || {
        window.script("timeline.scrollTop = timeline.scrollHeight");
        window.texts(".place.unread").is_empty()
    });
    assert_eq!(window.texts(MESSAGES)[1..], Vec::from_iter((0..=120).map(|n| n.to_string())));

    window.navigate(&f.address(&format!("{}/{}", f.general, later[5])));
    window.reload();
    wait_until_in_view(&window, &later[5]);
    window.click("#newest");
    wait_until_in_view(&window, &later[119]);

    window.navigate(&f.address("12345"));
    window.wait_for_text("#toast", "no access");
}

#[test]
fn regained_private_channel_shows_its_whole_history() {
    needs!(CHROMIUM, AXE);
    let f = Fixture::start();
    let channels = format!("/guilds/{}/channels", f.guild);
    let role = f.create(&format!("/guilds/{}/roles", f.guild), json!({"name": "planners"}));
    let category = f.create(&channels, json!({"name": "Projects", "type": 4}));
    let overwrites =
        json!([{"id": f.guild, "type": 0, "deny": "1024"}, {"id": role, "type": 0, "allow": "1024"}]);
    let plans = f.create(
        &channels,
        json!({"name": "plans", "parent_id": category, "permission_overwrites": overwrites}),
    );
    let bob = api(&f.chat, &f.bob, "GET /users/@me", Value::Null);
    let grant = format!("/guilds/{}/members/{}/roles/{role}", f.guild, bob["id"].as_str().unwrap());
    let change_role = |method: &str| api(&f.chat, &f.alice, &format!("{method} {grant}"), Value::Null);

    change_role("PUT");
    f.say(&plans, "1");
    let window = f.driver.open(1280, 800);
    log_in_at(&window, &f.address(&plans), &f.bob);
    window.wait_for_text(MESSAGES, "1");

    change_role("DELETE");
    window.wait_for_text("#channel-name", "general");
    f.say(&plans, "2");
    change_role("PUT");
    f.say(&plans, "3");
    window.click(".category + li .place:has(.sign svg)");
    eventually("no message is missing", || window.texts(MESSAGES) == ["1", "2", "3"]);
    window.assert_accessible();

    choose(&window, ".category-menu", "Mark as read");
    window.script("history.back()");
    window.click(".category .toggle");
    eventually("the category is collapsed", || window.texts(".place .name") == ["general"]);
}

#[test]
fn threads_search_and_menus_work_at_both_widths() {
    needs!(CHROMIUM, AXE);
    let f = Fixture::start();
    let thread = f.say(&f.general, "When is the Flood?");
    f.create(&format!("/channels/{}/messages/{thread}/threads", f.general), json!({"name": "Tides"}));
    api(&f.chat, &f.alice, &format!("PATCH /channels/{thread}"), json!({"archived": true}));
    let search = format!("GET /guilds/{}/messages/search?content=flood", f.guild);
    let window = f.driver.open(1280, 800);
    log_in(&window, &f.chat, &f.alice);
    eventually("the message is indexed", || api(&f.chat, &f.bob, &search, Value::Null)["total_results"] == 1);

    for (width, channel_visibility) in [(1280, "visible"), (390, "hidden")] {
        window.set_viewport(width, 800);
        window.navigate(&f.address(&thread));
        window.wait_for_text("#thread-starter", "When is the Flood?");
        window.press(&format!("at {width}{ENTER}"));
        window.wait_for_text("#thread [data-id] .content", &format!("at {width}"));
        assert_eq!(window.script("return getComputedStyle(timeline).visibility"), channel_visibility);
        window.assert_accessible();

        window.click("#search");
        window.press("flood");
        window.wait_for_text("#results mark", "Flood");
        window.assert_accessible();
        window.click("#results .jump");
        wait_until(&window, &format!("location.hash === '#{}/{thread}'", f.general));

        window.click("#channel-menu");
        let menu = "document.querySelector('dialog').getBoundingClientRect()";
        wait_until(&window, &format!("{menu}.top < 70 && {menu}.right <= innerWidth"));
        window.assert_accessible();
        window.press(UP);
        wait_until(&window, "document.activeElement.matches('.danger')");
        window.press(ESCAPE);
        wait_until(&window, "document.activeElement.id === 'channel-menu'");
    }

    // One Tab passes the messages, unless one is selected.
    for (keys, focused) in [(TAB.to_owned(), "#attach"), (format!("{UP}{TAB}"), ".message button")] {
        window.script("timeline.focus()");
        window.press(&keys);
        wait_until(&window, &format!("document.activeElement.matches('{focused}')"));
    }
}
