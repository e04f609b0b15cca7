//! Turns the `service` and `check` blocks of a file into bodies for the agent API, whose parser validates them.

use std::path::{Path, PathBuf};

use serde_json::Value;

use super::{Cause, Contents, Object, get, is_unset, take, take_blocks, token, typed};
use crate::api::bodies::{check_register, service_register};
use crate::checks::script::{self, Script};
use crate::machine::model::{OWN_CHECK, OWN_SERVICE};
use crate::machine::{CheckSpec, ServiceSpec};

pub struct Service {
    pub spec: ServiceSpec,
    /// For `/v1/agent/service/register`, without the checks.
    pub body: Value,
    pub token: Option<String>,
}

pub struct Check {
    pub spec: CheckSpec,
    /// For `/v1/agent/check/register`, which refuses that of a script.
    pub body: Value,
    pub token: Option<String>,
    pub file: PathBuf,
    pub(crate) script: Option<Script>,
}

impl Check {
    #[must_use]
    pub fn is_script(&self) -> bool {
        self.script.is_some()
    }
}

impl Contents {
    pub(super) fn add_service(&mut self, file: &Path, mut body: Object) -> Result<(), Cause> {
        let token = take_token(&mut body)?;
        // Consul numbers them in this order.
        let mut checks = take_blocks(&mut body, &["checks", "check"])?;
        checks.retain(|check| !check.values().all(is_unset));

        let is_mesh = take(&mut body, "kind").is_some_and(|kind| kind != "typical");
        let mut unsupported = vec!["connect", "proxy", "locality"];
        unsupported.retain(|key| take(&mut body, key).is_some());

        for key in ["meta", "tagged_addresses", "weights"] {
            merge_blocks(&mut body, key)?;
        }
        if let Some(Value::Object(weights)) = body.get_mut("weights") {
            default_to(weights, "warning", 1.into());
        }

        let body = Value::Object(body);
        let (spec, _) = service_register(body.to_string().as_bytes())?;
        let id = &spec.id;
        if is_mesh || id == OWN_SERVICE {
            let reason = if is_mesh { "its `kind` needs a service mesh" } else { "the servers have this id" };
            self.warn(file, &format!("service {id:?} is left out: {reason}"));
            return Ok(());
        }
        for key in unsupported {
            self.warn(file, &format!("`{key}` is not supported; service {id:?} is registered without it"));
        }
        if let Some(earlier) = self.services.iter().position(|service| service.spec.id == *id) {
            self.services.remove(earlier);
            self.warn(file, &format!("service {id:?} replaces an earlier one with this id"));
        }

        self.add_checks_of(file, &spec, checks)?;
        self.services.push(Service { spec, body, token });
        Ok(())
    }

    fn add_checks_of(
        &mut self,
        file: &Path,
        service: &ServiceSpec,
        checks: Vec<Object>,
    ) -> Result<(), Cause> {
        let has_several = checks.len() > 1;
        for (number, mut body) in (1..).zip(checks) {
            let suffix = if has_several { format!(":{number}") } else { String::new() };
            default_to(&mut body, "id", format!("service:{}{suffix}", service.id).into());
            default_to(&mut body, "name", format!("Service '{}' check", service.name).into());
            set(&mut body, "service_id", service.id.as_str().into());
            self.add_check(file, body).map_err(|cause| Cause::Invalid(format!("check {number}: {cause}")))?;
        }
        Ok(())
    }

    pub(super) fn add_check(&mut self, file: &Path, mut body: Object) -> Result<(), Cause> {
        for (key, example) in [
            ("script", r#"["sh", "-c", "COMMAND"]"#),
            ("docker_container_id", r#"["docker", "exec", "CONTAINER", "COMMAND"]"#),
        ] {
            if get(&body, key).is_some() {
                return Err(Cause::Invalid(format!("`{key}` is not supported; use args = {example}")));
            }
        }
        // Consul uses it only with Docker.
        take(&mut body, "shell");
        merge_blocks(&mut body, "header")?;

        let token = take_token(&mut body)?;
        let (spec, script) = parse_check(body.clone())?;
        if spec.id == OWN_CHECK {
            return Err(Cause::Invalid(format!("the id {OWN_CHECK} is reserved")));
        }
        if let Some(earlier) = self.checks.iter().position(|check| check.spec.id == spec.id) {
            self.checks.remove(earlier);
            self.warn(file, &format!("check {:?} replaces an earlier one with this id", spec.id));
        }

        self.checks.push(Check { spec, body: body.into(), token, file: file.to_owned(), script });
        Ok(())
    }

    /// A service and its checks are sent together, so they need one token.
    pub(super) fn inherit_tokens(&mut self) {
        let fallback = &self.settings.tokens.registration;
        for service in self.services.iter_mut().filter(|service| service.token.is_none()) {
            let mut own = self.checks.iter().filter(|check| check.spec.service_id == service.spec.id);
            service.token = own.find_map(|check| check.token.clone()).or(fallback.clone());
        }
        for check in self.checks.iter_mut().filter(|check| check.token.is_none()) {
            check.token.clone_from(fallback);
        }
    }
}

fn parse_check(mut body: Object) -> Result<(CheckSpec, Option<Script>), Cause> {
    let parse = |body: Object| check_register(Value::Object(body).to_string().as_bytes());
    let Some(args) = take(&mut body, "args").or(take(&mut body, "script_args")) else {
        return Ok((parse(body)?, None));
    };

    let args: Vec<String> = typed("args", "a list of strings", args)?;
    if let Some(key) = ["http", "tcp", "grpc", "ttl"].into_iter().find(|key| get(&body, key).is_some()) {
        return Err(Cause::Invalid(format!("`args` and `{key}` cannot both be set")));
    }
    let output_max = take(&mut body, "output_max_size");
    let output_max = output_max.map(|max| typed("output_max_size", "a number", max)).transpose()?;

    // The API's parser must never accept a script. The other keys are those of a TCP check, whose probe is taken out again.
    set(&mut body, "tcp", "script.invalid:1".into());
    let mut spec = parse(body)?;
    let script = spec.probe.take().map(|schedule| Script::new(args, &schedule, output_max));
    script::KIND.clone_into(&mut spec.kind);
    Ok((spec, script))
}

fn take_token(body: &mut Object) -> Result<Option<String>, Cause> {
    take(body, "token").map(|value| token("token", value)).transpose()
}

/// HCL lets a map be written as several blocks.
fn merge_blocks(body: &mut Object, key: &str) -> Result<(), Cause> {
    let merged: Object = take_blocks(body, &[key])?.into_iter().flatten().collect();
    if !merged.is_empty() {
        body.insert(key.to_owned(), merged.into());
    }
    Ok(())
}

fn set(body: &mut Object, key: &str, value: Value) {
    take(body, key);
    body.insert(key.to_owned(), value);
}

fn default_to(body: &mut Object, key: &str, value: Value) {
    if get(body, key).is_none() {
        set(body, key, value);
    }
}
