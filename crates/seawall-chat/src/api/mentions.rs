//! Validates the `allowed_mentions` field of a message request.

use serde_json::{Value, json};

use crate::form::Form;

/// Maximum ids in `users` or `roles`.
const IDS_MAX: usize = 100;

/// The validated field; `None` if absent. The owner process applies it, because it knows the members and
/// roles.
pub(super) fn parse_allowed(form: &mut Form) -> Option<Value> {
    form.object("allowed_mentions", &mut |form| {
        let parse = form.list("parse", 3).unwrap_or_default();
        for (i, word) in parse.iter().enumerate() {
            if !matches!(word.as_str(), Some("users" | "roles" | "everyone")) {
                let message = "Value must be one of ('users', 'roles', 'everyone').";
                form.add_error(&format!("parse.{i}"), "BASE_TYPE_CHOICES", message);
            }
        }
        let [users, roles] = ["users", "roles"].map(|key| {
            let ids = form.ids(key, IDS_MAX).unwrap_or_default();
            if !ids.is_empty() && parse.iter().any(|word| word == key) {
                let message = format!("parse:[\"{key}\"] and {key}: [ids...] are mutually exclusive.");
                form.add_error("", "MESSAGE_ALLOWED_MENTIONS_PARSE_EXCLUSIVE", message);
            }
            ids
        });
        let replied_user = form.bool("replied_user").unwrap_or(false);
        Some(json!({ "parse": parse, "users": users, "roles": roles, "replied_user": replied_user }))
    })
}
