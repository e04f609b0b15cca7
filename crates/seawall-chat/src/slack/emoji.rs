//! Slack's emoji names. Most are GitHub's short codes or Unicode's names.

use std::collections::HashMap;
use std::sync::LazyLock;

use emojis::{Emoji, SkinTone};

/// Common names that are neither.
const ALIASES: &[(&str, &str)] = &[
    ("simple_smile", "🙂"),
    ("hugging_face", "🤗"),
    ("face_palm", "🤦"),
    ("the_horns", "🤘"),
    ("spock_hand", "🖖"),
    ("white_frowning_face", "☹️"),
    ("face_with_cowboy_hat", "🤠"),
    ("i_love_you_hand_sign", "🤟"),
    ("first_place_medal", "🥇"),
    ("second_place_medal", "🥈"),
    ("third_place_medal", "🥉"),
    ("medal", "🎖️"),
    ("smiling_face_with_3_hearts", "🥰"),
    ("drum_with_drumsticks", "🥁"),
    ("ladybug", "🐞"),
    ("rain_cloud", "🌧️"),
    ("snow_cloud", "🌨️"),
    ("lightning", "🌩️"),
    ("mostly_sunny", "🌤️"),
    ("knife_fork_plate", "🍽️"),
    ("weight_lifter", "🏋️"),
    ("table_tennis_paddle_and_ball", "🏓"),
    ("waving_white_flag", "🏳️"),
    ("dove_of_peace", "🕊️"),
    ("sleuth_or_spy", "🕵️"),
    ("frame_with_picture", "🖼️"),
    ("spiral_note_pad", "🗒️"),
    ("spiral_calendar_pad", "🗓️"),
    ("speaking_head_in_silhouette", "🗣️"),
    ("octagonal_sign", "🛑"),
    ("shopping_trolley", "🛒"),
    ("double_vertical_bar", "⏸️"),
    ("scales", "⚖️"),
];

static BY_NAME: LazyLock<HashMap<String, &'static Emoji>> = LazyLock::new(|| {
    let names = emojis::iter().map(|emoji| (emoji.name().to_lowercase().replace([' ', '-'], "_"), emoji));
    let aliases = ALIASES.iter().filter_map(|(name, text)| Some(((*name).to_owned(), emojis::get(text)?)));
    names.chain(aliases).collect()
});

/// The characters for a name such as `tada` or `+1::skin-tone-3`. `None` for a workspace's own emoji.
#[must_use]
pub fn emoji(name: &str) -> Option<String> {
    let (name, tone) = name.split_once("::skin-tone-").unwrap_or((name, ""));
    let plain = find(name)?;
    let toned = skin_tone(tone).and_then(|tone| plain.with_skin_tone(tone));
    Some(toned.unwrap_or(plain).as_str().to_owned())
}

fn find(name: &str) -> Option<&'static Emoji> {
    if let Some(country) = name.strip_prefix("flag-").filter(|country| country.len() == 2) {
        let indicator = |letter: u8| char::from_u32(0x1F1E6 + u32::from(letter.checked_sub(b'a')?));
        return emojis::get(&country.bytes().map(indicator).collect::<Option<String>>()?);
    }

    let words = name.replace('-', "_");
    let person = words.replace("female_", "woman_").replace("male_", "man_");
    let spellings =
        [name, words.as_str(), person.as_str(), words.trim_start_matches("large_").trim_end_matches("_face")];
    spellings
        .into_iter()
        .find_map(|name| emojis::get_by_shortcode(name).or_else(|| BY_NAME.get(name).copied()))
}

fn skin_tone(number: &str) -> Option<SkinTone> {
    Some(match number {
        "2" => SkinTone::Light,
        "3" => SkinTone::MediumLight,
        "4" => SkinTone::Medium,
        "5" => SkinTone::MediumDark,
        "6" => SkinTone::Dark,
        _ => return None,
    })
}
