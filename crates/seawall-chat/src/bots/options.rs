//! Validates the options of an invocation against the command's definition. Bots rely on that: their libraries pass
//! the values on unchecked.

use serde_json::{Value, json};

use super::definition::{self, ATTACHMENT, BOOLEAN, INTEGER, NUMBER, OPTIONS_MAX, STRING, STRING_MAX};
use super::{Reference, items};
use crate::form::{Form, TextKind, UNSUPPORTED, echo};

const INVALID: &str = "APPLICATION_COMMAND_OPTION_INVALID";

#[derive(Default)]
pub(crate) struct OptionsParser {
    /// The user is still typing: required options may be missing, and the focused one is any text.
    pub(crate) is_autocomplete: bool,
    pub(crate) references: Vec<Reference>,
    pub(crate) focused: usize,
}

impl OptionsParser {
    /// The field `options`, for a command, group or subcommand.
    pub(crate) fn parse(&mut self, form: &mut Form, parent: &Value) -> Vec<Value> {
        let defined = items(&parent["options"]);
        let mut names = Vec::new();
        let given = form.objects("options", 0..=OPTIONS_MAX, &mut |form| {
            let name = form.value("name").unwrap_or_default();
            let Some(option) = defined.iter().find(|o| o["name"] == name && !names.contains(&name)) else {
                form.add_error("name", INVALID, format!("Unknown or repeated option \"{}\".", echo(&name)));
                return None;
            };
            names.push(name);
            self.option(form, option)
        });
        if defined.first().is_some_and(definition::is_nested) && names.len() != 1 {
            form.add_error("options", INVALID, "Choose exactly one subcommand.");
        }
        let is_missing = |option: &&Value| option["required"] == true && !names.contains(&option["name"]);
        for option in defined.iter().filter(is_missing).filter(|_| !self.is_autocomplete) {
            let message = format!("The option \"{}\" is required.", echo(&option["name"]));
            form.add_error("options", "BASE_TYPE_REQUIRED", message);
        }
        given.unwrap_or_default()
    }

    fn option(&mut self, form: &mut Form, option: &Value) -> Option<Value> {
        let mut parsed = json!({ "name": option["name"], "type": option["type"] });
        if definition::is_nested(option) {
            parsed["options"] = self.parse(form, option).into();
        } else if self.is_autocomplete && form.bool("focused") == Some(true) {
            if option["autocomplete"] != true {
                form.add_error("focused", INVALID, "This option has no autocomplete.");
            }
            self.focused += 1;
            let number = form.peek("value").filter(|value| value.is_number()).map(Value::to_string);
            let text = number.or_else(|| form.text("value", 0..=STRING_MAX as usize, TextKind::Lines));
            (parsed["value"], parsed["focused"]) = (text.unwrap_or_default().into(), true.into());
        } else {
            let value = self.value(form, option);
            parsed["value"] = form.required("value", value)?;
        }
        Some(parsed)
    }

    fn value(&mut self, form: &mut Form, option: &Value) -> Option<Value> {
        let value = match option["type"].as_i64()? {
            STRING => {
                let bound = |key: &str, default: i64| option[key].as_i64().unwrap_or(default) as usize;
                let length = bound("min_length", 0)..=bound("max_length", STRING_MAX);
                form.text("value", length, TextKind::Lines)?.into()
            }
            kind @ (INTEGER | NUMBER) => definition::number(form, "value", kind)?,
            BOOLEAN => form.bool("value")?.into(),
            ATTACHMENT => {
                form.add_error("value", UNSUPPORTED, "This server does not support attachment options.");
                return None;
            }
            kind => {
                let id = form.id("value")?;
                self.references.push(Reference { kind, id, channel_types: option["channel_types"].clone() });
                json!(id)
            }
        };
        let (number, choices) = (value.as_f64(), items(&option["choices"]));
        let (min, max) = (&option["min_value"], &option["max_value"]);
        let is_chosen = |c: &Value| c["value"] == value || number.is_some() && c["value"].as_f64() == number;
        if number.zip(min.as_f64()).is_some_and(|(number, min)| number < min) {
            form.add_error("value", "NUMBER_TYPE_MIN", format!("Must be {min} or more."));
        } else if number.zip(max.as_f64()).is_some_and(|(number, max)| number > max) {
            form.add_error("value", "NUMBER_TYPE_MAX", format!("Must be {max} or less."));
        } else if !choices.is_empty() && !choices.iter().any(is_chosen) {
            form.add_error("value", "BASE_TYPE_CHOICES", "Must be one of the option's choices.");
        }
        Some(value)
    }
}
