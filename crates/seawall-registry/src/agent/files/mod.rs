//! Reads Consul's configuration files, for the agent and for `seawall registry register`.
//!
//! A setting without a counterpart gives a warning, because nearly every real directory has some. A fault in a service or
//! a check is an error: without its check, a failed instance would count as healthy.

mod definitions;
mod settings;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::{fs, io};

use serde_json::{Map, Value};

pub use self::definitions::{Check, Service};
pub(super) use self::settings::{Settings, Tokens};
use crate::api::error::ApiError;
use crate::hcl::{self, HclError};

const FILES_MAX: usize = 4096;
/// Of all files together. Their definitions must fit into one entry of the log.
const BYTES_MAX: usize = 4 << 20;

type Object = Map<String, Value>;

/// Why a file or directory is refused.
#[derive(Debug, thiserror::Error)]
#[error("{}: {cause}", path.display())]
pub struct FileError {
    path: PathBuf,
    cause: Cause,
}

impl FileError {
    fn new(path: &Path, cause: Cause) -> FileError {
        FileError { path: path.to_owned(), cause }
    }

    pub(super) fn invalid(path: &Path, message: String) -> FileError {
        FileError::new(path, Cause::Invalid(message))
    }
}

#[derive(Debug, thiserror::Error)]
enum Cause {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error(transparent)]
    Hcl(#[from] HclError),
    #[error("{0}")]
    Invalid(String),
}

impl From<ApiError> for Cause {
    fn from(error: ApiError) -> Cause {
        let message = error.message.trim_start_matches("Request decode failed: ");
        Cause::Invalid(message.trim_start_matches("json: ").to_owned())
    }
}

/// What a set of files defines.
#[derive(Default)]
pub struct Contents {
    pub services: Vec<Service>,
    /// Includes those inside the services.
    pub checks: Vec<Check>,
    /// What has no effect, each with its file. No warning shows the value of a setting.
    pub warnings: Vec<String>,
    pub(super) settings: Settings,
}

/// Reads files, and the `.json` and `.hcl` files of directories in the order of their names. Blocks.
///
/// # Errors
/// The first file that is unreadable or invalid.
pub fn read(paths: &[PathBuf]) -> Result<Contents, FileError> {
    let mut contents = Contents::default();
    let mut room = BYTES_MAX;
    for path in paths {
        for file in list(path).map_err(|cause| FileError::new(path, cause))? {
            let text = read_text(&file, room).map_err(|cause| FileError::new(&file, cause))?;
            room = room.saturating_sub(text.len());
            contents.add(&file, &text).map_err(|cause| FileError::new(&file, cause))?;
        }
    }

    contents.inherit_tokens();
    Ok(contents)
}

fn list(path: &Path) -> Result<Vec<PathBuf>, Cause> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }

    let mut files = Vec::new();
    for entry in fs::read_dir(path)? {
        let file = entry?.path();
        let is_config = file.extension().is_some_and(|extension| extension == "json" || extension == "hcl");
        // A dangling link stays in the list, to be reported.
        if is_config && (file.is_file() || !file.exists()) {
            files.push(file);
        }
        if files.len() > FILES_MAX {
            return Err(Cause::Invalid(format!("has more than {FILES_MAX} files")));
        }
    }
    files.sort();
    Ok(files)
}

fn read_text(file: &Path, room: usize) -> Result<String, Cause> {
    let text = seawall_input::read_to_string(file)?;
    if text.len() > room {
        return Err(Cause::Invalid(format!("the files may total at most {BYTES_MAX} bytes")));
    }
    Ok(text)
}

fn parse(file: &Path, text: &str) -> Result<Object, Cause> {
    if text.trim().is_empty() {
        Ok(Object::new())
    } else if file.extension().is_some_and(|extension| extension == "json") {
        Ok(serde_json::from_str(text)?)
    } else {
        Ok(hcl::parse(text)?)
    }
}

impl Contents {
    fn add(&mut self, file: &Path, text: &str) -> Result<(), Cause> {
        let mut document = parse(file, text)?;
        // The body of `/v1/agent/service/register`.
        if get(&document, "name").is_some() {
            return self.add_service(file, document);
        }

        for (number, body) in (1..).zip(take_blocks(&mut document, &["services", "service"])?) {
            let label = label("service", number, &body);
            self.add_service(file, body).map_err(|cause| Cause::Invalid(format!("{label}: {cause}")))?;
        }
        for (number, body) in (1..).zip(take_blocks(&mut document, &["check", "checks"])?) {
            let label = label("check", number, &body);
            self.add_check(file, body).map_err(|cause| Cause::Invalid(format!("{label}: {cause}")))?;
        }

        for warning in self.settings.add("", document)? {
            self.warn(file, &warning);
        }
        Ok(())
    }

    fn warn(&mut self, file: &Path, message: &str) {
        self.warnings.push(format!("{}: {message}", file.display()));
    }
}

fn label(kind: &str, number: usize, body: &Object) -> String {
    match get(body, "name").and_then(Value::as_str) {
        Some(name) => format!("{kind} {name:?}"),
        None => format!("{kind} {number}"),
    }
}

/// As in the API, case and underscores make no difference.
fn is_named(key: &str, name: &str) -> bool {
    key.replace('_', "").eq_ignore_ascii_case(&name.replace('_', ""))
}

/// Templates write these for a key that is not set.
fn is_unset(value: &Value) -> bool {
    value.is_null() || value == "" || value.as_array().is_some_and(Vec::is_empty)
}

fn get<'a>(object: &'a Object, name: &str) -> Option<&'a Value> {
    object.iter().find(|(key, value)| is_named(key, name) && !is_unset(value)).map(|(_, value)| value)
}

fn take(object: &mut Object, name: &str) -> Option<Value> {
    let value = get(object, name).cloned();
    object.retain(|key, _| !is_named(key, name));
    value
}

fn take_blocks(object: &mut Object, names: &[&str]) -> Result<Vec<Object>, Cause> {
    let mut all = Vec::new();
    for name in names {
        for (key, value) in object.iter_mut().filter(|(key, value)| is_named(key, name) && !is_unset(value)) {
            all.extend(blocks(key, value.take())?);
        }
        object.retain(|key, _| !is_named(key, name));
    }
    Ok(all)
}

/// One block or a list of them.
fn blocks(key: &str, value: Value) -> Result<Vec<Object>, Cause> {
    let list = if value.is_array() { value } else { Value::Array(vec![value]) };
    typed(key, "a block or a list of blocks", list)
}

/// The error leaves out the value, which may be a secret.
fn typed<T: serde::de::DeserializeOwned>(key: &str, expected: &str, value: Value) -> Result<T, Cause> {
    serde_json::from_value(value).map_err(|_| Cause::Invalid(format!("`{key}` must be {expected}")))
}

fn token(key: &str, value: Value) -> Result<String, Cause> {
    let secret: String = typed(key, "a string", value)?;
    if !secret.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(Cause::Invalid(format!("`{key}` must be ASCII without spaces")));
    }
    Ok(secret)
}
