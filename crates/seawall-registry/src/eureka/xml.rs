//! Converts between XML and JSON as Eureka does: an attribute is `@name`, and the text beside attributes is `$`.

use std::fmt::Write;

use quick_xml::events::{BytesStart, Event};
use quick_xml::{Reader, XmlVersion};
use serde_json::{Map, Value};

/// An instance has four levels.
const DEPTH_MAX: usize = 8;

#[derive(Default)]
struct Element {
    name: String,
    children: Map<String, Value>,
    text: String,
}

type Error = Box<dyn std::error::Error>;

/// Parses a document into an object with its root element. Only XML's own five entities are known.
pub(super) fn parse(text: &str) -> Result<Value, Error> {
    let mut reader = Reader::from_str(text);
    reader.config_mut().expand_empty_elements = true;
    let (mut parents, mut current) = (Vec::new(), Element::default());
    loop {
        match reader.read_event()? {
            Event::Start(_) if parents.len() == DEPTH_MAX => {
                return Err("elements are nested too deeply".into());
            }
            Event::Start(start) => parents.push(std::mem::replace(&mut current, Element::open(&start)?)),
            Event::End(_) => {
                let parent = parents.pop().ok_or("unexpected end tag")?;
                let Element { name, mut children, text } = std::mem::replace(&mut current, parent);
                if !children.is_empty() && !text.trim().is_empty() {
                    children.insert("$".to_owned(), text.trim().into());
                }
                current
                    .children
                    .insert(name, if children.is_empty() { text.into() } else { children.into() });
            }
            Event::Text(text) => current.text += &text.xml10_content(),
            Event::CData(text) => current.text += &text.into_inner(),
            Event::GeneralRef(name) => {
                current.text += &quick_xml::escape::unescape(&format!("&{};", name.into_inner()))?;
            }
            Event::DocType(_) => return Err("a DOCTYPE is not allowed".into()),
            Event::Eof if parents.is_empty() => return Ok(current.children.into()),
            Event::Eof => return Err("an element is not closed".into()),
            _ => {}
        }
    }
}

impl Element {
    fn open(start: &BytesStart<'_>) -> Result<Element, Error> {
        let mut element = Element { name: start.name().0.to_owned(), ..Element::default() };
        // The check for duplicates takes quadratic time.
        for attribute in start.attributes().with_checks(false) {
            let attribute = attribute?;
            let value = attribute.normalized_value(XmlVersion::Implicit1_0)?;
            element.children.insert(format!("@{}", attribute.key.0), value.into());
        }
        Ok(element)
    }
}

/// Appends the element `name`. Only the attributes that Eureka has are written as attributes.
pub(super) fn write(out: &mut String, name: &str, value: &Value) {
    let attribute = |key: &str| matches!(key, "@class" | "@enabled");
    let name = element_name(name);
    *out += "<";
    *out += &name;
    let fields = || value.as_object().into_iter().flatten();
    for (key, value) in fields().filter(|(key, _)| attribute(key)) {
        _ = write!(out, " {}=\"", &key[1..]);
        write_text(out, value);
        *out += "\"";
    }
    *out += ">";
    for (key, value) in fields().filter(|(key, _)| !attribute(key)) {
        if key == "$" { write_text(out, value) } else { write(out, key, value) }
    }
    if !value.is_object() {
        write_text(out, value);
    }
    _ = write!(out, "</{name}>");
}

fn write_text(out: &mut String, value: &Value) {
    let Value::String(text) = value else { return *out += &value.to_string() };
    for character in text.chars() {
        match character {
            '<' => *out += "&lt;",
            '>' => *out += "&gt;",
            '&' => *out += "&amp;",
            '"' => *out += "&quot;",
            '\r' => *out += "&#13;",
            '\t' | '\n' => out.push(character),
            // XML 1.0 cannot express these, and one of them would make the whole listing unreadable.
            ..' ' | '\u{fffe}' | '\u{ffff}' => out.push(char::REPLACEMENT_CHARACTER),
            _ => out.push(character),
        }
    }
}

/// A metadata key can be any text. What a name cannot hold is escaped as XStream does, which Java's clients reverse.
fn element_name(key: &str) -> String {
    let mut name = String::new();
    for unit in key.encode_utf16() {
        match char::from_u32(unit.into()) {
            Some(letter @ ('a'..='z' | 'A'..='Z' | '_')) => name.push(letter),
            Some(other @ ('0'..='9' | '.' | '-')) if !name.is_empty() => name.push(other),
            _ => _ = write!(name, "_.{unit:04x}"),
        }
    }
    if name.is_empty() { "_".to_owned() } else { name }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn any_text_and_any_key_give_a_well_formed_document() {
        let value = json!({"port": {"$": 80, "@enabled": "\"<"}, "1 a/b": "</a> & \u{0}é"});
        let mut text = String::new();
        write(&mut text, "instance", &value);
        let expected =
            json!({"port": {"$": "80", "@enabled": "\"<"}, "_.0031_.0020a_.002fb": "</a> & \u{fffd}é"});
        assert_eq!(parse(&text).unwrap()["instance"], expected);
    }

    #[test]
    fn entities_deep_nesting_and_broken_documents_are_refused() {
        let deep = "<a>".repeat(9) + &"</a>".repeat(9);
        for text in ["<!DOCTYPE a [<!ENTITY b \"c\">]><a/>", "<a>&b;</a>", "<a>", "<a></b>", "</a>", &deep] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
