//! Says why a link's form was refused, in the form's own terms.

use http::StatusCode;

use crate::api::problem;
use crate::service::LinkError;

/// The default stands for no error.
#[derive(Default)]
pub(super) struct FormError {
    /// The name of the input at fault, or empty.
    pub(super) field: &'static str,
    /// Starts with the field's label.
    pub(super) message: String,
    pub(super) status: StatusCode,
}

impl FormError {
    pub(super) fn is_about(&self, field: &str) -> bool {
        self.field == field
    }
}

impl From<LinkError> for FormError {
    fn from(error: LinkError) -> FormError {
        let (field, reason) = match &error {
            LinkError::Url(_) => ("url", None),
            LinkError::Alias(_) | LinkError::AliasTaken | LinkError::AliasDeleted => ("alias", None),
            LinkError::UnknownDomain(known) => ("domain", Some(format!("use one of {known}"))),
            LinkError::DomainNotAllowed(_) => ("domain", None),
            LinkError::Invalid { field, reason } => (*field, Some(reason.replace("not_before", "the start"))),
            _ => ("", None),
        };
        let problem = problem(error);
        let message = match (label(field), problem.code) {
            (Some(label), _) => format!("{label}: {}.", reason.unwrap_or(problem.message)),
            (None, "outcome_unknown" | "deadline_exceeded") => {
                "The change could not be confirmed. Submit the form again; it is applied only once."
                    .to_owned()
            }
            (None, _) => format!("Not saved: {}.", problem.message),
        };
        FormError { field, message, status: problem.status }
    }
}

fn label(field: &str) -> Option<&'static str> {
    Some(match field {
        "url" => "Target URL",
        "alias" => "Alias",
        "domain" => "Domain",
        "title" => "Title",
        "tags" => "Tags",
        "not_before" => "Starts",
        "expires_at" => "Expires",
        "time_zone" => "Time zone",
        "max_visits" => "Visit limit",
        "password" => "Password",
        "redirect_status" => "Redirect status",
        "rules" => "Rules",
        _ => return None,
    })
}
