//! What must hold for every page in a browser. Set `SEAWALL_SCREENSHOTS` to a directory to get a picture of each.

use std::path::PathBuf;

use crate::webdriver::Window;

/// Lists what is wrong with the page.
const FAULTS: &str = "
    const root = document.documentElement, all = selector => [...document.querySelectorAll(selector)];
    const sticksOut = e => {
        const [box, card] = [e, e.closest('.card')].map(e => e.getBoundingClientRect());
        return box.width > 1 && box.right > card.right && !e.closest('.clip, .scroll, pre');
    };
    const isUnlabelled = e => !e.labels.length && !e.ariaLabel;
    return [
        root.scrollWidth > root.clientWidth && 'the page scrolls sideways',
        all('h1').length !== 1 && 'the page does not have one h1',
        ...all('.card *').filter(sticksOut).map(e => 'sticks out of its card: ' + e.outerHTML),
        ...all('input:not([type=hidden]), select, textarea').filter(isUnlabelled).map(e => 'no label: ' + e.name),
        ...all('img').filter(e => !e.naturalWidth).map(e => 'broken image: ' + e.src),
        ...performance.getEntriesByType('resource').filter(e => !e.name.startsWith(location.origin + '/')).map(e => 'outside request: ' + e.name),
        ...all('[onerror], body script').map(e => 'text became markup: ' + e.outerHTML),
    ].filter(Boolean)";
const IS_DARK: &str = "return getComputedStyle(document.body).backgroundColor.match(/\\d+/)[0] < 128";

/// Checks the current page on a phone and on a desktop, light and dark, and the console since the last check.
#[track_caller]
pub fn check(window: &Window<'_>, name: &str) {
    let screenshots = std::env::var_os("SEAWALL_SCREENSHOTS").map(PathBuf::from);
    for width in [390, 1280] {
        window.set_viewport(width, 800);
        for scheme in ["dark", "light"] {
            window.set_color_scheme(scheme);
            if let Some(dir) = &screenshots {
                std::fs::write(dir.join(format!("{name}-{width}-{scheme}.png")), window.screenshot())
                    .expect("the directory is writable");
            }
            assert_eq!(window.script(FAULTS), serde_json::json!([]), "{name} at {width} px, {scheme}");
            assert_eq!(window.script(IS_DARK), scheme == "dark", "{name}");
        }
    }
    // Chromium also reports the status of an error page itself.
    let own_status = format!(
        "{} - Failed to load resource",
        window.script("return location.href").as_str().unwrap_or_default()
    );
    let mut errors = window.take_console_errors();
    // A short link's target is not one of the pages.
    errors.retain(|error| !error.starts_with(&own_status) && !error.starts_with("http://shop.example"));
    assert_eq!(errors, [""; 0], "{name}");
}
