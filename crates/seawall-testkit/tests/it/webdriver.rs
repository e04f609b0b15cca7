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
