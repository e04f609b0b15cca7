//! Everything that the console changes. The form's CSRF token has been checked.

use std::collections::BTreeMap;

use askama::Template;
use axum::response::Response;
use bytes::Bytes;
use futures_util::future::join_all;
use http::{Method, StatusCode};
use seawall_net::access::Level;
use seawall_net::degradation;
use seawall_net::page::Form;
use seawall_net::problem::Problem;
use serde_json::{Value, json};

use super::page::Page;
use super::view::{self, Tone};
use crate::collect::Instance;
use crate::{drills, peers};

/// The fields that any action has, which a confirmation repeats.
const FIELDS: [&str; 7] = ["address", "system", "instance", "shard", "level", "id", "name"];

#[derive(Template)]
#[template(path = "confirm.html")]
struct Confirmation<'a> {
    page: &'a Page,
    form: &'a Form,
    question: &'a str,
    effect: &'a str,
    verb: &'a str,
    back: &'a str,
}

#[derive(Template)]
#[template(path = "outcome.html")]
struct PartialFailure<'a> {
    what: &'a str,
    results: &'a BTreeMap<&'a str, Result<(), String>>,
    failed: usize,
    back: &'a str,
}

struct Action<'a> {
    page: &'a Page,
    form: &'a Form,
}

pub(super) async fn run(page: &Page, path: &str, form: Form) -> Result<Response, Problem> {
    page.require("operator", Level::Admin)?;
    let action = Action { page, form: &form };
    match path {
        "/balancers/drain" => action.drain(true).await,
        "/balancers/restore" => action.drain(false).await,
        "/systems/pin" => action.pin(Some(action.number("level")?.ok_or_else(|| missing("level"))?)).await,
        "/systems/unpin" => action.pin(None).await,
        "/scaling/approve" => action.decide(true).await,
        "/scaling/reject" => action.decide(false).await,
        "/resilience/drill" => action.drill(),
        _ => Err(Problem::not_found("there is no such action")),
    }
}

impl Action<'_> {
    async fn drain(&self, drained: bool) -> Result<Response, Problem> {
        self.page.require("balancer", Level::Write)?;
        let (address, back) =
            (self.form.filled("address").ok_or_else(|| missing("address"))?, "/console/balancers");
        let effect = "No balancer sends it new requests, in any pool, until you restore it. Requests in flight \
                      finish. If it is a pool's last backend, that pool's requests fail.";
        if drained && !self.is_confirmed() {
            return Ok(self.confirm(&format!("Drain {address}?"), effect, "Drain", back));
        }
        let balancers: Vec<_> = self.page.cluster.instances_of("balancer").collect();
        let body = |_: &Instance| vec![json!({"address": address, "drained": drained})];
        let what = format!("{} {address}", if drained { "Drain" } else { "Restore" });
        self.send(&what, &balancers, (Method::POST, "/backends/drain"), &body, back).await
    }

    async fn pin(&self, level: Option<u32>) -> Result<Response, Problem> {
        let (system, address, shard) =
            (self.form.text("system"), self.form.filled("instance"), self.number("shard")?);
        self.page.require(system, Level::Admin)?;
        let is_chosen = |instance: &&Instance| address.is_none_or(|address| instance.address == address);
        let instances: Vec<_> = self.page.cluster.instances_of(system).filter(is_chosen).collect();
        let back = format!("/console/systems/{}", view::encoded(system));
        let subject = shard.map_or_else(|| system.to_owned(), |shard| format!("shard {shard} of {system}"));
        let what = level
            .map_or_else(|| format!("Unpin {subject}"), |level| format!("Pin {subject} at level {level}"));
        if level.is_some() && !self.is_confirmed() {
            let effect = format!(
                "On {}, this level then applies to real users whatever the load, until you unpin it or the process restarts.",
                address.unwrap_or("every instance"),
            );
            return Ok(self.confirm(&format!("{what}?"), &effect, "Pin", &back));
        }
        let bodies =
            |instance: &Instance| match instance.degradation.as_ref().map(|report| report.shards.len()) {
                Some(shards @ 1..) if shard.is_none() => {
                    (0..shards).map(|shard| json!({"level": level, "shard": shard})).collect()
                }
                _ => vec![json!({"level": level, "shard": shard})],
            };
        self.send(&what, &instances, (Method::PUT, degradation::PATH), &bodies, &back).await
    }

    async fn decide(&self, is_approved: bool) -> Result<Response, Problem> {
        let (scaling, id, back) = (&self.page.console.scaling, self.form.text("id"), "/console/scaling");
        if is_approved && !self.is_confirmed() {
            let approval = scaling.approvals().await?.into_iter().find(|approval| approval.id == id);
            let approval = approval.ok_or_else(|| Problem::not_found("there is no such proposal"))?;
            let effect = format!("The operator then runs this on the live cluster: {}", approval.action);
            return Ok(self.confirm("Approve this action?", &effect, "Approve", back));
        }
        Ok(match is_approved {
            true => self.done(&format!("Approved: {}", scaling.approve(id).await?.action), back),
            false => self.done(&format!("Rejected: {}", scaling.reject(id).await?.action), back),
        })
    }

    fn drill(&self) -> Result<Response, Problem> {
        let ((name, fault), back) = (drills::find(self.form.text("name"))?, "/console/resilience");
        if !self.is_confirmed() {
            let effect = format!(
                "{fault} The drill starts its own processes and does not touch this cluster, but it shares this \
                 host's CPU and disk while it runs."
            );
            return Ok(self.confirm(&format!("Start the drill {name}?"), &effect, "Start", back));
        }
        let hold = self.page.console.context.lifecycle.hold_reload("a drill");
        self.page.console.drills.start(name, self.page.user_name(), hold)?;
        Ok(self.done(&format!("Started the drill {name}."), back))
    }

    /// Sends each instance its `bodies`, and reports those that failed.
    async fn send(
        &self,
        what: &str,
        instances: &[&Instance],
        (method, path): (Method, &str),
        bodies: &(dyn Fn(&Instance) -> Vec<Value> + Sync),
        back: &str,
    ) -> Result<Response, Problem> {
        if instances.is_empty() {
            return Err(Problem::not_found("there is no such instance"));
        }
        let (peers, method) = (&self.page.console.context.peers, &method);
        let mut calls = Vec::new();
        for instance in instances {
            calls.push(async move {
                for body in bodies(instance) {
                    peers::success(
                        peers.call(instance, method.clone(), path, Bytes::from(body.to_string())).await?,
                    )?;
                }
                Ok::<(), String>(())
            });
        }
        let addresses = instances.iter().map(|instance| instance.address.as_str());
        let results: BTreeMap<_, _> = addresses.zip(join_all(calls).await).collect();
        let failed = results.values().filter(|result| result.is_err()).count();
        if failed == 0 {
            let place = if let [only] = instances {
                only.address.clone()
            } else {
                view::count(results.len(), "instance")
            };
            let caveat = self
                .page
                .cluster
                .error
                .as_ref()
                .map_or("", |_| " The registry cannot be read, so there may be others.");
            return Ok(self.done(&format!("{what}: done on {place}.{caveat}"), back));
        }
        tracing::warn!(
            user = self.page.user_name(),
            action = what,
            ?results,
            "console action failed on some instances"
        );
        Ok(self.page.render(
            StatusCode::BAD_GATEWAY,
            what,
            &PartialFailure { what, results: &results, failed, back },
        ))
    }

    fn number(&self, field: &str) -> Result<Option<u32>, Problem> {
        let number = self.form.filled(field).map(str::parse).transpose();
        number.map_err(|_| Problem::bad_request(format!("the {field} is not a number")))
    }

    fn is_confirmed(&self) -> bool {
        self.form.text("confirmed") == "yes"
    }

    fn confirm(&self, question: &str, effect: &str, verb: &str, back: &str) -> Response {
        let Action { page, form } = *self;
        page.render(StatusCode::OK, question, &Confirmation { page, form, question, effect, verb, back })
    }

    fn done(&self, message: &str, back: &str) -> Response {
        tracing::info!(user = self.page.user_name(), action = message, "console action");
        self.page.session.redirect_with(back, message)
    }
}

fn missing(field: &str) -> Problem {
    Problem::bad_request(format!("the form has no {field}"))
}
