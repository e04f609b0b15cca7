//! `/app/emoji.json`: each emoji followed by its short codes, as in `[["👍", "+1", "thumbsup", "thumbs_up"]]`.

use std::sync::LazyLock;

use emojis::Emoji;
use serde_json::Value;

/// Common short codes of Discord that are neither GitHub's nor Unicode's name.
const ALIASES: &[(&str, &str)] = &[
    ("slight_smile", "🙂"),
    ("slight_frown", "🙁"),
    ("upside_down", "🙃"),
    ("rolling_eyes", "🙄"),
    ("hugging", "🤗"),
    ("nerd", "🤓"),
    ("fingers_crossed", "🤞"),
    ("tools", "🛠️"),
];

pub(super) static TABLE: LazyLock<String> =
    LazyLock::new(|| Value::from_iter(emojis::iter().map(row)).to_string());

fn row(emoji: &Emoji) -> Vec<String> {
    let aliases =
        ALIASES.iter().filter(|(_, text)| *text == emoji.as_str()).map(|(alias, _)| (*alias).to_owned());
    let name = emoji.name().to_lowercase().replace([' ', '-'], "_");
    let is_free = |code: &String| {
        code.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_')
            && emojis::get_by_shortcode(code).is_none()
    };

    let mut row = vec![emoji.as_str().to_owned()];
    row.extend(emoji.shortcodes().map(str::to_owned));
    row.extend(aliases.chain([name]).filter(is_free));
    row
}
