//! Modals: validates a bot's form, and a user's submission against it. The fields are text inputs and select menus.

use serde_json::{Value, json};

use super::{Reference, find_component, items, select};
use crate::error::ApiError;
use crate::form::{Form, TextKind, UNSUPPORTED, echo};
use crate::rich::{SELECT_MENUS, object, optional_text, required_text, select_menu};

const ACTION_ROW: i64 = 1;
const TEXT_INPUT: i64 = 4;
const TEXT_DISPLAY: i64 = 10;
const LABEL: i64 = 18;

/// Maximum characters in a text input.
const VALUE_MAX: usize = 4000;
/// Maximum top-level components.
pub(crate) const ROWS_MAX: usize = 5;

/// The `data` of a callback that opens a modal.
pub(crate) fn parse(form: &mut Form) -> Value {
    let mut parser = Parser::default();
    let components = form.objects("components", 1..=ROWS_MAX, &mut |form| parser.row(form));
    object(vec![
        ("custom_id", required_text(form, "custom_id", 100)),
        ("title", required_text(form, "title", 45)),
        ("components", components.map(Value::from)),
    ])
}

#[derive(Default)]
struct Parser {
    last_id: i64,
    custom_ids: Vec<Option<Value>>,
}

impl Parser {
    fn row(&mut self, form: &mut Form) -> Option<Value> {
        let kind = form.choice("type", &[ACTION_ROW, TEXT_DISPLAY, LABEL]);
        let kind = form.required("type", kind)?;
        let mut fields = vec![("type", Some(kind.into())), ("id", self.id(form))];
        match kind {
            ACTION_ROW => {
                let inputs = form.objects("components", 1..=1, &mut |form| self.input(form, &[]));
                fields.push(("components", inputs.map(Value::from)));
            }
            LABEL => {
                form.require_key("component");
                fields.push(("label", required_text(form, "label", 45)));
                fields.push(("description", optional_text(form, "description", 100)));
                fields.push((
                    "component",
                    form.object("component", &mut |form| self.input(form, SELECT_MENUS)),
                ));
            }
            _ => fields.push(("content", required_text(form, "content", VALUE_MAX))),
        }
        Some(object(fields))
    }

    /// The sender's id, or the next one.
    fn id(&mut self, form: &mut Form) -> Option<Value> {
        let own = form.int("id", 0..=i64::from(i32::MAX)).filter(|id| *id != 0);
        let id = own.unwrap_or(self.last_id + 1);
        self.last_id = self.last_id.max(id);
        Some(id.into())
    }

    /// A text input, or a select menu of one of the types in `menus`.
    fn input(&mut self, form: &mut Form, menus: &[i64]) -> Option<Value> {
        let kind = form.int("type", 0..=i64::MAX).unwrap_or_default();
        if kind != TEXT_INPUT && !menus.contains(&kind) {
            let message = "This server supports text inputs in a modal, and select menus inside a label.";
            form.add_error("type", UNSUPPORTED, message);
            return None;
        }

        let custom_id = required_text(form, "custom_id", 100);
        if self.custom_ids.contains(&custom_id) {
            let message = "Component custom id cannot be duplicated.";
            form.add_error("custom_id", "COMPONENT_CUSTOM_ID_DUPLICATED", message);
        }
        self.custom_ids.push(custom_id.clone());

        form.fixed("disabled", &false.into());
        let mut fields = if kind == TEXT_INPUT { text_input(form) } else { select_menu(form, kind)? };
        fields.extend([
            ("type", Some(kind.into())),
            ("id", self.id(form)),
            ("custom_id", custom_id),
            ("required", Some(form.bool("required").unwrap_or(true).into())),
        ]);
        Some(object(fields))
    }
}

fn text_input(form: &mut Form) -> Vec<(&'static str, Option<Value>)> {
    let max = VALUE_MAX as i64;
    vec![
        ("label", optional_text(form, "label", 45)),
        // Go clients send 0 for a style that is not set.
        ("style", Some(form.choice("style", &[0, 1, 2]).unwrap_or(0).max(1).into())),
        ("min_length", Some(form.int("min_length", 0..=max).unwrap_or(0).into())),
        ("max_length", Some(form.int("max_length", 1..=max).unwrap_or(max).into())),
        ("value", optional_text(form, "value", VALUE_MAX)),
        ("placeholder", optional_text(form, "placeholder", 100)),
    ]
}

/// The `data` of the interaction that submits `modal`, and what its menus name. The values may be nested in any way.
pub(crate) fn submission(modal: &Value, submitted: &[Value]) -> Result<(Value, Vec<Reference>), ApiError> {
    let mut submission = Submission { submitted, errors: Form::default(), references: Vec::new() };
    let mut rows = Vec::new();
    for row in items(&modal["components"]) {
        let mut filled = json!({ "type": row["type"], "id": row["id"] });
        match row["type"].as_i64() {
            Some(ACTION_ROW) => filled["components"] = json!([submission.fill(&row["components"][0])?]),
            Some(LABEL) => filled["component"] = submission.fill(&row["component"])?,
            _ => {}
        }
        rows.push(filled);
    }

    submission.errors.finish()?;
    Ok((json!({ "custom_id": modal["custom_id"], "components": rows }), submission.references))
}

struct Submission<'a> {
    submitted: &'a [Value],
    errors: Form,
    references: Vec<Reference>,
}

impl Submission<'_> {
    fn fill(&mut self, input: &Value) -> Result<Value, ApiError> {
        let custom_id = &input["custom_id"];
        let given = find_component(self.submitted, &|component| component["custom_id"] == *custom_id);
        let given = given.unwrap_or(&Value::Null);

        let mut filled = json!({ "type": input["type"], "id": input["id"], "custom_id": custom_id });
        if input["type"] == TEXT_INPUT {
            filled["value"] = self.text(input, &given["value"]).unwrap_or_default().into();
        } else {
            filled["values"] = self.choices(input, &given["values"])?.into();
        }
        Ok(filled)
    }

    fn text(&mut self, input: &Value, given: &Value) -> Option<String> {
        let name = echo(&input["custom_id"]);
        let given = Some(given).filter(|value| **value != "");
        let bound = |key: &str| input[key].as_u64().unwrap_or_default() as usize;

        let mut field = self.errors.nested("data.components", json!({ &name: given }))?;
        let value = field.text(&name, bound("min_length")..=bound("max_length"), TextKind::Lines);
        if input["required"] == true {
            field.require(&name, value.as_ref());
        }
        self.errors.merge_errors(field);
        value
    }

    fn choices(&mut self, menu: &Value, given: &Value) -> Result<Vec<String>, ApiError> {
        let path = format!("data.components.{}", echo(&menu["custom_id"]));
        let values = select::texts(items(given));
        if !values.is_empty() {
            self.references.extend(select::check(menu, &values, &path)?);
        } else if menu["required"] == true {
            self.errors.require(&path, values.first());
        }
        Ok(values)
    }
}
