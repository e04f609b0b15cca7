//! REST client for the chat server: authenticates, waits out rate limits, and formats API errors as one line.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderValue, Method, StatusCode};
use serde_json::Value;

use crate::cmd::http::{ApiClient, ServerArgs, token_advice};
use crate::cmd::terminal;
use crate::exit::Failure;

/// Environment variable used when `--token-file` is not given.
const TOKEN_VARIABLE: &str = "SEAWALL_CHAT_TOKEN";
/// Maximum number of rate-limit waits per request.
const WAITS_MAX: usize = 5;
/// Longest `retry_after` to wait for. A longer one is reported as an error.
const WAIT_MAX: Duration = Duration::from_secs(15);

/// A chat server's address, the token to use and the output format.
pub(super) struct ChatClient {
    /// The client without a token.
    pub(super) api: ApiClient,
    remote: ServerArgs,
}

impl ChatClient {
    pub(super) fn new(api: ApiClient, remote: ServerArgs) -> Self {
        Self { api, remote }
    }

    /// Prints `value` as JSON with `--json`, otherwise as formatted by `text`.
    pub(super) fn print(&self, value: &Value, text: impl FnOnce() -> String) -> Result<(), Failure> {
        self.api.print(value, text)
    }

    /// Sends an operator request under `/api/admin`.
    pub(super) async fn operator(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Value, Failure> {
        let token = self.remote.api_token_file().as_deref().map(read_token).transpose()?;
        let token = token.map(|token| format!("Bearer {token}"));
        self.call(method, &format!("/api/admin{path}"), token.as_deref(), body).await
    }

    /// Sends a request as the authenticated user or bot.
    pub(super) async fn user(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Value, Failure> {
        let token = self.token()?;
        self.call(method, &format!("/api/v10{path}"), Some(&token), body).await
    }

    /// Reads the token. There is no flag for the token itself, because other local users can read process
    /// arguments.
    pub(super) fn token(&self) -> Result<String, Failure> {
        if let Some(file) = &self.remote.token_file {
            return read_token(file);
        }
        let text = std::env::var(TOKEN_VARIABLE).map_err(|_| {
            Failure::Usage(format!("no user token: pass --token-file FILE or set {TOKEN_VARIABLE}"))
        })?;
        parse_token(&text, TOKEN_VARIABLE)
    }

    async fn call(
        &self,
        method: Method,
        path: &str,
        token: Option<&str>,
        body: Option<&Value>,
    ) -> Result<Value, Failure> {
        let api = self.api.with_token(token.map(authorization).transpose()?);
        let body = body.map(|body| ("application/json", Bytes::from(body.to_string())));

        for _ in 0..WAITS_MAX {
            let response = api.send(method.clone(), path, None, body.clone()).await?;
            let payload: Value = serde_json::from_slice(response.body()).unwrap_or_default();
            if response.status().is_success() {
                return Ok(payload);
            }
            let wait = payload["retry_after"].as_f64().and_then(|s| Duration::try_from_secs_f64(s).ok());
            match wait {
                Some(wait) if response.status() == StatusCode::TOO_MANY_REQUESTS && wait <= WAIT_MAX => {
                    tokio::time::sleep(wait).await;
                }
                _ => {
                    let advice = if token.is_none() { token_advice(&response) } else { "" };
                    return Err(Failure::Failed(error_message(response.status(), &payload) + advice));
                }
            }
        }
        Err(Failure::Failed(format!("{}: still rate limited after {WAITS_MAX} waits", api.server)))
    }
}

fn authorization(token: &str) -> Result<HeaderValue, Failure> {
    let mut value = HeaderValue::from_str(token).map_err(Failure::internal)?;
    value.set_sensitive(true);
    Ok(value)
}

fn read_token(file: &Path) -> Result<String, Failure> {
    parse_token(&crate::input::read_text(file)?, &file.display().to_string())
}

fn parse_token(text: &str, origin: &str) -> Result<String, Failure> {
    let token = text.trim();
    let is_valid = !token.is_empty() && token.bytes().all(|b| b.is_ascii_graphic() || b == b' ');
    is_valid
        .then(|| token.to_owned())
        .ok_or_else(|| Failure::Failed(format!("{origin} contains no valid token")))
}

/// A string field, escaped for a terminal; `-` if it is absent.
pub(super) fn text(value: &Value) -> String {
    terminal::escape(value.as_str().unwrap_or("-"))
}

pub(super) fn as_list(response: &Value) -> Result<&Vec<Value>, Failure> {
    response.as_array().ok_or_else(|| Failure::Failed("invalid response: expected a list".to_owned()))
}

/// Formats an API error as one line: `content: Must be 2000 or fewer in length. (code 50035)`.
pub(super) fn error_message(status: StatusCode, payload: &Value) -> String {
    let Some(message) = payload["message"].as_str().or(payload["error"]["message"].as_str()) else {
        return format!("the server responded with {status}; is it a Seawall chat server?");
    };
    let mut field_errors = Vec::new();
    collect_field_errors("", &payload["errors"], &mut field_errors);
    let detail = if field_errors.is_empty() { message.to_owned() } else { field_errors.join("; ") };
    terminal::escape(&match payload["code"].as_u64() {
        // Code 0 is the generic error, whose message already starts with the status.
        Some(code @ 1..) => format!("{detail} (code {code})"),
        _ => detail,
    })
}

/// Flattens `{"a":{"b":{"_errors":[{"message":"x"}]}}}` to `a.b: x`.
fn collect_field_errors(path: &str, errors: &Value, out: &mut Vec<String>) {
    let Some(object) = errors.as_object() else { return };
    for (name, nested) in object {
        if name == "_errors" {
            let messages = nested.as_array().into_iter().flatten().filter_map(|e| e["message"].as_str());
            out.extend(messages.map(|m| format!("{path}: {m}")));
        } else {
            let path = if path.is_empty() { name.clone() } else { format!("{path}.{name}") };
            collect_field_errors(&path, nested, out);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn api_error_is_one_line_with_its_code() {
        let payload = json!({"message": "Unknown Channel", "code": 10003});
        assert_eq!(error_message(StatusCode::NOT_FOUND, &payload), "Unknown Channel (code 10003)");
        let payload = json!({"message": "401: Unauthorized", "code": 0});
        assert_eq!(error_message(StatusCode::UNAUTHORIZED, &payload), "401: Unauthorized");
        let payload = json!({"message": "Invalid Form Body", "code": 50035, "errors":
            {"content": {"_errors": [{"code": "X", "message": "Too long."}]},
             "embeds": {"0": {"title": {"_errors": [{"code": "X", "message": "Bad\nline."}]}}}}});
        assert_eq!(
            error_message(StatusCode::BAD_REQUEST, &payload),
            "content: Too long.; embeds.0.title: Bad\\nline. (code 50035)"
        );
        assert!(error_message(StatusCode::BAD_GATEWAY, &Value::Null).contains("502"));
    }
}
