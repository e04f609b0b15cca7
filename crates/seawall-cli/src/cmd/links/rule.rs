//! The short syntax of a redirect rule: `device=ios,android language=de country=AT,CH URL`.

use seawall_input::quote;
use seawall_links::link::Rule;
use serde_json::{Value, json};

/// The server checks languages, countries and the URL.
pub(super) fn parse(text: &str) -> Result<Rule, String> {
    let usage = || {
        "write conditions and then a URL, such as 'device=ios,android language=de country=AT https://example.org/'".to_owned()
    };
    let words: Vec<&str> = text.split_whitespace().collect();
    let [conditions @ .., url] = &words[..] else { return Err(usage()) };
    if conditions.is_empty() || !url.contains("://") {
        return Err(usage());
    }
    let mut rule = Rule { devices: vec![], languages: vec![], countries: vec![], url: (*url).to_owned() };
    for condition in conditions {
        let (key, values) = condition.split_once('=').ok_or_else(usage)?;
        for value in values.split(',') {
            match key {
                "device" => rule
                    .devices
                    .push(serde_json::from_value(value.to_lowercase().into()).map_err(|e| e.to_string())?),
                "language" => rule.languages.push(value.to_owned()),
                "country" => rule.countries.push(value.to_uppercase()),
                _ => {
                    return Err(format!(
                        "{} is not a condition; use device, language or country",
                        quote(key)
                    ));
                }
            }
        }
    }
    Ok(rule)
}

pub(super) fn format(rule: &Rule) -> String {
    let mut text = String::new();
    for (key, values) in [
        ("device", json!(rule.devices)),
        ("language", json!(rule.languages)),
        ("country", json!(rule.countries)),
    ] {
        let values: Vec<&str> = values.as_array().into_iter().flatten().filter_map(Value::as_str).collect();
        if !values.is_empty() {
            text += &format!("{key}={} ", values.join(","));
        }
    }
    text + &rule.url
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rule_is_printed_as_it_is_written() {
        let text = "device=ios,tablet language=pt-BR country=AT,CH https://example.org/?a=b,c";
        assert_eq!(format(&parse(text).unwrap()), text);
        for invalid in [
            "",
            "https://example.org/",
            "device=ios",
            "device=tv https://a.org",
            "city=x https://a.org",
            "ios https://a.org",
        ] {
            assert!(parse(invalid).is_err(), "{invalid}");
        }
    }
}
