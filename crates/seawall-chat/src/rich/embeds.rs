//! Validates embeds. Like Discord, it drops the fields documented as not settable (`type`, `video`,
//! `provider`, image sizes and proxy URLs).

use serde_json::Value;

use super::{ALT_TEXT_MAX, COLOR_MAX, HTTP_SCHEMES, URL_MAX, object, url};
use crate::form::{Form, TextKind};
use crate::model::iso;

pub(crate) const EMBEDS_MAX: usize = 10;
/// Maximum characters across all texts of a message's embeds.
pub(crate) const TEXT_MAX: usize = 6000;
const FIELDS_MAX: usize = 25;
const IMAGE_SCHEMES: &[&str] = &["http", "https", "attachment"];

pub(super) fn parse(form: &mut Form) -> Option<Vec<Value>> {
    let mut characters = 0;
    let list = form.objects("embeds", 0..=EMBEDS_MAX, &mut |form| Some(embed(form, &mut characters)))?;
    if characters > TEXT_MAX {
        let message = format!("Embed size exceeds maximum size of {TEXT_MAX}");
        form.add_error("embeds", "MAX_EMBED_SIZE_EXCEEDED", message);
    }
    Some(list)
}

fn embed(form: &mut Form, characters: &mut usize) -> Value {
    form.unsupported(&["flags"]);
    object(vec![
        ("type", Some("rich".into())),
        ("title", text(form, "title", 256, characters)),
        ("description", text(form, "description", 4096, characters)),
        ("url", url(form, "url", URL_MAX, HTTP_SCHEMES)),
        ("timestamp", form.timestamp("timestamp").map(|at| iso(at).into())),
        ("color", form.count("color", COLOR_MAX).map(Value::from)),
        ("footer", part(form, "footer", &mut |form| footer(form, characters))),
        ("author", part(form, "author", &mut |form| author(form, characters))),
        ("image", part(form, "image", &mut image)),
        ("thumbnail", part(form, "thumbnail", &mut image)),
        (
            "fields",
            form.objects("fields", 0..=FIELDS_MAX, &mut |form| field(form, characters)).map(Value::from),
        ),
    ])
}

/// A nested object. Builders send one without values for a part that was cleared, so that counts as absent.
fn part(form: &mut Form, key: &str, parse: &mut dyn FnMut(&mut Form) -> Option<Value>) -> Option<Value> {
    form.object(key, &mut |form| if form.is_blank() { None } else { parse(form) })
}

fn footer(form: &mut Form, characters: &mut usize) -> Option<Value> {
    let icon_url = url(form, "icon_url", URL_MAX, IMAGE_SCHEMES);
    let text = text(form, "text", 2048, characters);
    Some(object(vec![("text", Some(form.required("text", text)?)), ("icon_url", icon_url)]))
}

fn author(form: &mut Form, characters: &mut usize) -> Option<Value> {
    let (link, icon_url) =
        (url(form, "url", URL_MAX, HTTP_SCHEMES), url(form, "icon_url", URL_MAX, IMAGE_SCHEMES));
    let name = text(form, "name", 256, characters);
    Some(object(vec![("name", Some(form.required("name", name)?)), ("url", link), ("icon_url", icon_url)]))
}

fn image(form: &mut Form) -> Option<Value> {
    let description = form.text("description", 0..=ALT_TEXT_MAX, TextKind::Lines).map(Value::from);
    let url = url(form, "url", URL_MAX, IMAGE_SCHEMES);
    Some(object(vec![("url", Some(form.required("url", url)?)), ("description", description)]))
}

fn field(form: &mut Form, characters: &mut usize) -> Option<Value> {
    let (name, value) = (text(form, "name", 256, characters), text(form, "value", 1024, characters));
    let (name, value) = (form.required("name", name), form.required("value", value));
    let inline = form.bool("inline").unwrap_or(false);
    Some(object(vec![("name", Some(name?)), ("value", Some(value?)), ("inline", Some(inline.into()))]))
}

/// A text that counts towards [`TEXT_MAX`].
fn text(form: &mut Form, key: &str, max: usize, characters: &mut usize) -> Option<Value> {
    let text = form.text(key, 0..=max, TextKind::TrimmedLines)?;
    *characters += text.chars().count();
    Some(Value::String(text))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::error::ApiError;

    fn validate(body: Value) -> Result<Vec<Value>, Vec<(String, String)>> {
        let mut form = Form::new(body).unwrap();
        let embeds = parse(&mut form).unwrap_or_default();
        match form.finish() {
            Ok(()) => Ok(embeds),
            Err(ApiError::Form(errors)) => Err(errors.into_iter().map(|(p, c, _)| (p, c)).collect()),
            Err(other) => panic!("{other:?}"),
        }
    }

    #[test]
    fn valid_embed_is_normalized() {
        let input = json!({
            "title": "t", "description": "d", "url": "https://e.org/", "color": 255, "timestamp": null, "type": "link",
            "footer": { "text": "f", "x": 1 }, "author": { "name": "a" }, "image": { "url": "http://e.org/i" },
            "fields": [{ "name": "n", "value": "v" }, { "name": "n", "value": "v", "inline": true }],
        });
        let actual = validate(json!({ "embeds": [input] })).unwrap();
        let expected = json!([{
            "type": "rich", "title": "t", "description": "d", "url": "https://e.org/", "color": 255,
            "footer": { "text": "f" }, "author": { "name": "a" }, "image": { "url": "http://e.org/i" },
            "fields": [
                { "name": "n", "value": "v", "inline": false }, { "name": "n", "value": "v", "inline": true },
            ],
        }]);
        assert_eq!(Value::Array(actual), expected);
        assert_eq!(validate(json!({ "embeds": null })), Ok(vec![]));
    }

    #[test]
    fn violations_report_field_path_and_code() {
        let long = |n: usize| "x".repeat(n);
        for (embed, path, code) in [
            (json!({ "title": long(257) }), "embeds.0.title", "BASE_TYPE_MAX_LENGTH"),
            (json!({ "description": long(4097) }), "embeds.0.description", "BASE_TYPE_MAX_LENGTH"),
            (json!({ "footer": { "text": long(2049) } }), "embeds.0.footer.text", "BASE_TYPE_MAX_LENGTH"),
            (json!({ "author": { "name": long(257) } }), "embeds.0.author.name", "BASE_TYPE_MAX_LENGTH"),
            (json!({ "author": 5 }), "embeds.0.author", "DICT_TYPE_CONVERT"),
            (json!({ "fields": [{ "name": "n" }] }), "embeds.0.fields.0.value", "BASE_TYPE_REQUIRED"),
            (json!({ "fields": vec![json!({}); 26] }), "embeds.0.fields", "BASE_TYPE_MAX_LENGTH"),
            (json!({ "url": "javascript:x" }), "embeds.0.url", "URL_TYPE_INVALID_SCHEME"),
            (json!(5), "embeds.0", "MODEL_TYPE_CONVERT"),
        ] {
            let errors = validate(json!({ "embeds": [embed] })).unwrap_err();
            assert_eq!(errors, [(path.to_owned(), code.to_owned())]);
        }
        let two = json!({ "embeds": [{ "description": long(3001) }, { "description": long(3000) }] });
        assert_eq!(validate(two).unwrap_err()[0].1, "MAX_EMBED_SIZE_EXCEEDED");
        assert_eq!(validate(json!({ "embeds": vec![json!({}); 11] })).unwrap_err()[0].0, "embeds");
    }

    #[test]
    fn json_size_is_limited() {
        let url = format!("https://e.org/{}", "🔥".repeat(2000));
        let mut form = Form::new(json!({ "embeds": vec![json!({ "url": url }); 10] })).unwrap();
        assert_eq!(crate::rich::embeds(&mut form), None);
        assert!(form.finish().is_err());
    }
}
