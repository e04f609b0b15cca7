//! The browser.

use seawall_testkit::needs;
use seawall_testkit::webdriver::Driver;

#[test]
fn window_starts_on_a_blank_page() {
    needs!(CHROMIUM);
    let dir = tempfile::tempdir().unwrap();
    let driver = Driver::start(dir.path());
    assert_eq!(driver.open(800, 600).script("return location.href"), "about:blank");
}

#[test]
fn click_finds_an_element_that_the_page_has_replaced() {
    needs!(CHROMIUM);
    let dir = tempfile::tempdir().unwrap();
    let driver = Driver::start(dir.path());
    let window = driver.open(800, 600);
    window.script("document.body.innerHTML = '<p hidden>old</p>'");

    window.click_found(
        "const found = document.querySelector('p');
        if (found.hidden) setTimeout(() => found.outerHTML = '<p onclick=\"this.remove()\">new</p>');
        return found",
    );

    assert!(window.texts("p").is_empty());
}

#[test]
fn click_reaches_only_its_element_although_that_moves_away() {
    needs!(CHROMIUM);
    let dir = tempfile::tempdir().unwrap();
    let driver = Driver::start(dir.path());
    let window = driver.open(800, 600);
    window.script(
        "document.body.innerHTML = '<p id=other hidden>other</p><p id=wanted>wanted</p>';
        wanted.onmousemove = () => { other.hidden = false };
        document.onclick = event => event.target.append(' clicked')",
    );

    window.click("#wanted");

    assert_eq!(window.texts("p"), ["other", "wanted clicked"]);
}
