//! What a user does in the page's menus and dialogs, by the labels that they see.

use std::path::Path;

use seawall_testkit::webdriver::Window;
use serde_json::{Value, json};

use crate::chat_browser::{Fixture, api, log_in};
use crate::harness::eventually;

/// Defines `scope`, the dialog on top or else the page, once its list has loaded.
const PRELUDE: &str = "
    const scope = [...document.querySelectorAll('dialog[open]')].at(-1) ?? document.body;
    if (scope.querySelector('[aria-busy]')) return false;
    const named = (tag, name) => [...scope.querySelectorAll(tag)]
        .find(e => e.checkVisibility() && (e.ariaLabel ?? e.firstChild?.textContent)?.startsWith(name));
    const field = name => named('label', name)?.control ?? named('input', name);
    const mark = e => {
        document.querySelector('[data-step]')?.removeAttribute('data-step');
        return e?.toggleAttribute('data-step');
    };";
const MARKED: &str = "[data-step]";
const FITS: &str =
    "[scope, ...scope.querySelectorAll('.listing, .choices')].every(e => e.scrollWidth <= e.clientWidth)";

/// Labels and titles match by their start.
#[derive(Debug, Clone, Copy)]
pub(super) enum Step {
    /// Clicks a selector in the page. On a phone, first opens the list that holds it.
    Open(&'static str),
    Press(&'static str),
    Tick(&'static str),
    Fill(&'static str, &'static str),
    Select(&'static str, &'static str),
    /// Waits for a dialog, and checks its layout and accessibility.
    Dialog(&'static str),
    /// Waits until a dialog that was already checked is on top.
    In(&'static str),
    See(&'static str),
    Gone(&'static str),
    /// Presses a button, and waits until no dialog is open.
    Finish(&'static str),
}

pub(super) fn open<'a>(f: &'a Fixture, token: &str, width: u32) -> Window<'a> {
    let window = f.driver.open(1280, 1000);
    window.set_viewport(width, 800);
    log_in(&window, &f.chat, token);
    window
}

pub(super) fn get(f: &Fixture, token: &str, path: &str) -> Value {
    api(&f.chat, token, &format!("GET {path}"), Value::Null)
}

#[expect(clippy::print_stdout, reason = "a failed test's output shows its last step")]
pub(super) fn run(window: &Window<'_>, steps: &[Step]) {
    for step in steps {
        println!("{step:?}");
        take(window, *step);
    }
}

fn take(window: &Window<'_>, step: Step) {
    match step {
        Step::Open(selector) => {
            reveal(window, selector);
            window.click(selector);
        }
        Step::Press(label) => click(window, &format!("named('button', {label:?})")),
        Step::Tick(label) => click(window, &format!("field({label:?})")),
        Step::Fill(label, text) => {
            wait(window, &format!("mark(field({label:?}))"));
            window.set_value(MARKED, "");
            window.type_text(MARKED, text);
        }
        Step::Select(label, option) => {
            click(window, &format!("[...field({label:?}) ?? []].find(e => e.text.includes({option:?}))"));
        }
        Step::Dialog(title) => {
            take(window, Step::In(title));
            check_dialog(window, title);
        }
        Step::In(title) => wait(window, &format!("scope.ariaLabel?.startsWith({title:?})")),
        Step::See(text) => wait(window, &format!("scope.innerText.includes({text:?})")),
        Step::Gone(text) => wait(window, &format!("!scope.innerText.includes({text:?})")),
        Step::Finish(label) => {
            take(window, Step::Press(label));
            wait(window, "scope === document.body");
        }
    }
}

fn wait(window: &Window<'_>, condition: &str) {
    eventually(condition, || window.script(&format!("{PRELUDE} return {condition}")) == true);
}

fn click(window: &Window<'_>, element: &str) {
    window.click_found(&format!("{PRELUDE} return {element}"));
}

fn reveal(window: &Window<'_>, selector: &str) {
    let element = format!("document.querySelector({})", json!(selector));
    wait(window, &format!("{element} !== null"));
    window.script(&format!(
        "if (!shade.hidden) shade.click();
        if (!{element}.checkVisibility()) document.getElementById('show-' + {element}.closest('#places, #members')?.id)?.click()"
    ));
}

fn check_dialog(window: &Window<'_>, title: &str) {
    wait(window, FITS);
    window.assert_accessible();

    if let Some(dir) = std::env::var_os("SEAWALL_SCREENSHOTS") {
        let name = title.replace(|c: char| !c.is_ascii_alphanumeric(), "-");
        let section = window.texts("dialog [aria-current]").concat();
        let width = window.script("return innerWidth");
        let file = Path::new(&dir).join(format!("chat-{name}-{section}-{width}.png"));
        std::fs::write(file, window.screenshot()).unwrap();
    }
}
