//! The files under `/app/`, embedded in the binary.

macro_rules! embed {
    ($($name:literal,)*) => {
        &[$(($name, include_str!($name))),*]
    };
}

/// Name and content of each file.
pub(super) const FILES: &[(&str, &str)] = embed![
    "account.js",
    "address.js",
    "api.js",
    "categories.js",
    "completion.js",
    "composer.js",
    "dom.js",
    "features.css",
    "features.js",
    "file-urls.js",
    "gateway.js",
    "guilds.js",
    "hits.js",
    "icon.svg",
    "interactions.js",
    "lists.js",
    "markdown.js",
    "mentions.js",
    "menus.js",
    "message.css",
    "message.js",
    "navigation.js",
    "notifications.js",
    "outbox.js",
    "page.css",
    "page.js",
    "pane.js",
    "panel.css",
    "panel.js",
    "people.js",
    "permissions.js",
    "places.js",
    "preview.js",
    "read-states.js",
    "saved.js",
    "search.js",
    "state.js",
    "tab-order.js",
    "talk.js",
    "thread.js",
    "timeline.js",
    "types.js",
    "unread.js",
    "widgets.js",
    "worker.js",
];
