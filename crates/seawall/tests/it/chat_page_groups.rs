//! Group DMs in the chat page.

use seawall_testkit::needs;
use seawall_testkit::webdriver::Window;

use crate::chat_browser::{Fixture, MESSAGES, choose, log_in, send_message, wait_until};

fn pick(window: &Window<'_>, name: &str) {
    window.set_value("[name=query]", "");
    window.type_text("[name=query]", name);
    window.click(".people-picker input:not(:checked)");
}

fn confirm(window: &Window<'_>) {
    window.assert_accessible();
    window.click("dialog[open] .primary");
    wait_until(window, "!document.querySelector('dialog')");
}

#[test]
fn group_is_created_changed_and_left() {
    needs!(CHROMIUM, AXE);
    let f = Fixture::start();
    for name in ["André", "carol"] {
        f.chat.user(name);
        f.chat.run_ok(None, &["guild", "add", &f.guild, name]);
    }
    let window = f.driver.open(1280, 800);
    log_in(&window, &f.chat, &f.alice);

    window.click("#new-group");
    pick(&window, "andre");
    pick(&window, "bob");
    confirm(&window);
    window.wait_for_text(".place[aria-current]", "André, bob (group)");
    send_message(&window, "lunch?");
    window.wait_for_text("[data-id] .content", "lunch?");

    choose(&window, "#channel-menu", "Add people");
    pick(&window, "carol");
    confirm(&window);
    window.wait_for_text("#member-list", "carol");
    choose(&window, "#member-list .person[data-status=offline]", "Remove from the group");
    confirm(&window);
    wait_until(&window, "document.title.startsWith('bob, carol (group)')");

    window.set_viewport(390, 800);
    window.reload();
    window.wait_for_text(MESSAGES, "lunch?");
    choose(&window, "#channel-menu", "Rename");
    window.type_text("[name=name]", "<b>Lunch");
    confirm(&window);
    window.wait_for_text("h1", "<b>Lunch");

    choose(&window, "#channel-menu", "Leave the group");
    confirm(&window);
    window.wait_for_text("h1", "general");
}
