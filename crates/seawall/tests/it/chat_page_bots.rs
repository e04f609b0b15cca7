//! The chat page with a bot's autocompletion, modals and select menus, and with emoji short codes.

use seawall_testkit::needs;
use seawall_testkit::webdriver::{ENTER, Window};
use serde_json::Value;

use crate::chat_browser::{Fixture, MESSAGES, UP, act_on_newest, api, log_in, send_message, wait_until};

/// Runs beside the page. Its command opens a modal, which leads to a menu. Each response repeats what was chosen.
const BOT: &str = r"
    const post = (path, body) => fetch('/api/v10' + path,
        {method: 'POST', headers: {Authorization: 'Bot ' + token, 'Content-Type': 'application/json'}, body: JSON.stringify(body)});
    const gear = {type: 3, custom_id: 'gear', max_values: 2, options: [{label: 'Rope', value: 'rope', default: true}, {label: 'Net', value: 'net'}]};
    const responses = {
        4: ({options}) => ({type: 8, data: {choices: [{name: 'Leith', value: 1}, {name: '<b>Near ' + options[0].value, value: 2}]}}),
        2: ({options}) => ({type: 9, data: {custom_id: 'trip', title: 'Trip', components: [
            {type: 10, content: `To **port ${options[0].value}**`},
            {type: 18, label: 'Boat', description: 'Its name', component: {type: 4, custom_id: 'boat'}},
            {type: 18, label: 'Gear', component: gear}]}}),
        5: ({components: [, boat, gear]}) => ({type: 4, data: {content: `${boat.component.value} with ${gear.component.values}`,
            components: [{type: 1, components: [{type: 8, custom_id: 'where', max_values: 2}]}]}}),
        3: ({values, resolved}) => ({type: 4, data: {content: 'told ' + resolved.channels[values[0]].name}}),
    };
    const socket = new WebSocket(`ws://${location.host}/?v=10`);
    socket.onopen = () => socket.send(JSON.stringify({op: 2, d: {token, intents: 1}}));
    return new Promise(ready => socket.onmessage = ({data}) => {
        const {t, d} = JSON.parse(data);
        const options = [{type: 4, name: 'port', description: 'Where', required: true, autocomplete: true}];
        if (t === 'READY') post(`/applications/${d.user.id}/commands`, {name: 'sail', description: 'Plans a trip', options}).then(() => ready());
        if (t === 'INTERACTION_CREATE') post(`/interactions/${d.id}/${d.token}/callback`, responses[d.type](d.data));
    })";

#[test]
fn page_completes_options_fills_modals_and_knows_short_codes() {
    needs!(CHROMIUM, AXE);
    let fixture = Fixture::start();
    let token = fixture.chat.json(None, &["bot", "create", "tides"])[0]["token"].clone();
    fixture.chat.run_ok(None, &["guild", "add", &fixture.guild, "tides"]);
    let window = fixture.driver.open(1280, 800);
    log_in(&window, &fixture.chat, &fixture.alice);
    window.script(&format!("const token = {token}; {BOT}"));

    use_emoji(&fixture, &window);
    window.set_viewport(390, 800);
    use_bot(&window);
}

fn use_emoji(fixture: &Fixture, window: &Window<'_>) {
    fixture.say(&fixture.general, ":game_die::slight_smile: `:tada:` :ours: 1:100:2 a::x::b");
    window.wait_for_text(MESSAGES, "🎲🙂 :tada: :ours: 1:100:2 a::x::b");

    window.type_text("#text", &format!(":anch{ENTER}"));
    send_message(window, ":tada: `:tada:`");
    window.wait_for_text("[data-id] .content", "⚓");
    act_on_newest(window, "react");
    let history = format!("GET /channels/{}/messages", fixture.general);
    assert_eq!(api(&fixture.chat, &fixture.alice, &history, Value::Null)[0]["content"], "⚓ 🎉 `:tada:`");

    window.click("dialog .emoji > :last-child");
    window.type_text("dialog [name=query]", "crab");
    window.assert_accessible();
    window.press(ENTER);
    window.wait_for_text(".reaction", "🦀 1");
    wait_until(window, "!document.querySelector('dialog')");
}

fn use_bot(window: &Window<'_>) {
    window.type_text("#text", "/sa");
    window.click("#suggestions li");
    window.type_text("dialog [name=port]", "Hull");
    window.wait_for_text("dialog [role=option]", "<b>Near Hull");
    window.assert_accessible();
    window.press(&format!("{UP}{ENTER}{ENTER}"));

    window.wait_for_text("dialog strong", "port 2");
    window.assert_accessible();
    window.click("dialog [value=net]");
    window.type_text("dialog [name=boat]", &format!("Tern{ENTER}"));
    window.wait_for_text(MESSAGES, "Tern with rope,net");
    wait_until(window, "!document.querySelector('dialog')");

    window.click(".component");
    window.click("dialog [name=where]");
    window.assert_accessible();
    window.click("dialog .primary");
    window.wait_for_text(MESSAGES, "told general");
}
