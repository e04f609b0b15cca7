//! Applies the configuration directory: at the start, on `consul reload` and on SIGHUP.
//!
//! One transaction changes all services and checks, so a refused directory changes nothing. A key in the private registry
//! marks each record that came from a file, so that it goes with its file even if the agent was stopped meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use http::StatusCode;
use seawall_net::exchange::InlineResponse;
use tokio::sync::{mpsc, oneshot, watch};

use super::files::{Contents, FileError};
use super::writes::TOKEN_PREFIX;
use super::{Agent, Config, register_node};
use crate::api::call::Call;
use crate::api::error::ApiError;
use crate::checks::script::Script;
use crate::machine::transaction::{Operation, Record, WriteOp};
use crate::machine::{CheckSpec, Machine, ServiceSpec};

/// Followed by an id.
const SERVICE_MARK: &str = "file/service/";
const CHECK_MARK: &str = "file/check/";
/// Requests that wait for their reload.
pub(super) const QUEUED_MAX: usize = 64;

pub(super) type Reply = oneshot::Sender<Result<(), ApiError>>;

impl From<FileError> for ApiError {
    fn from(error: FileError) -> ApiError {
        ApiError::internal(error.to_string())
    }
}

impl Agent {
    /// The reload has its own task, so a client that leaves cannot interrupt it.
    pub(super) async fn request_reload(&self) -> Result<InlineResponse, ApiError> {
        if !self.config.has_files() {
            return Err(ApiError::bad_request(
                "This agent has nothing to reload; start it with agent.config_dir",
            ));
        }

        let (reply, result) = oneshot::channel();
        let busy =
            |_| ApiError::new(StatusCode::TOO_MANY_REQUESTS, "Too many reloads are waiting; try again");
        self.reloads.try_send(reply).map_err(busy)?;

        result.await.map_err(|_| ApiError::internal("The agent is stopping"))??;
        Ok(InlineResponse::default())
    }

    /// The marks of the records that `call` takes over from the files.
    pub(super) fn marks_replaced_by(&self, call: &Call) -> Vec<String> {
        let mut marks = match call {
            Call::RegisterService { service, checks, .. } => {
                checks.iter().map(check_mark).chain([service_mark(service)]).collect()
            }
            Call::RegisterCheck(check) => vec![check_mark(check)],
            _ => Vec::new(),
        };
        marks.retain(|mark| self.local.state.machine().key(mark).is_some());
        marks
    }
}

pub(super) struct Loader {
    agent: Arc<Agent>,
    /// The files' settings when the agent started.
    initial: Config,
    /// By check id. Dropping the sender ends the script's task.
    scripts: BTreeMap<String, (Script, oneshot::Sender<()>)>,
}

impl Loader {
    pub(super) async fn start(agent: Arc<Agent>, contents: &Contents) -> Result<Loader, ApiError> {
        let mut loader = Loader { agent, initial: settings_of(contents), scripts: BTreeMap::new() };
        loader.apply(contents).await?;
        Ok(loader)
    }

    pub(super) async fn run(
        mut self,
        mut requests: mpsc::Receiver<Reply>,
        mut hangups: watch::Receiver<Arc<Config>>,
    ) {
        loop {
            let reply = tokio::select! {
                Some(reply) = requests.recv() => Some(reply),
                Ok(()) = hangups.changed() => None,
                else => return,
            };

            let result = self.reload().await;
            if let Err(error) = &result {
                tracing::error!(error = error.message, "cannot reload the configuration directory");
            }
            if let Some(reply) = reply {
                drop(reply.send(result));
            }
        }
    }

    async fn reload(&mut self) -> Result<(), ApiError> {
        let config = self.agent.config.clone();
        let read = self.agent.tasks.blocking(move || config.read_files()).await;
        let contents = read.map_err(|panic| ApiError::internal(panic.to_string()))??;
        self.agent.config.check_contents(&contents)?;
        self.agent.config.check_tls(&contents, self.agent.has_tls)?;

        self.apply(&contents).await?;
        if settings_of(&contents) != self.initial {
            tracing::warn!(
                "the configuration directory has changed settings that apply only at the next start"
            );
        }
        register_node(&self.agent.local, self.agent.config.node_meta_with(&contents)).await?;
        Ok(())
    }

    async fn apply(&mut self, contents: &Contents) -> Result<(), ApiError> {
        let agent = self.agent.clone();
        let node = &agent.node.name;
        let _writing = agent.writing.write().await;
        let machine = agent.local.state.machine().clone();
        check_owners(&machine, node, contents)?;

        let mut writes = registrations(&machine, node, contents);
        writes.extend(removals(&machine, node, contents));
        let operations = writes.into_iter().map(Operation::Write).collect();
        if let Err(failures) = agent.local.transact(operations).await? {
            let messages: Vec<_> = failures.into_iter().map(|failure| failure.message).collect();
            return Err(ApiError::internal(messages.join("; ")));
        }

        let tokens =
            contents.checks.iter().filter_map(|check| Some((check.spec.id.clone(), check.token.clone()?)));
        *agent.check_tokens.lock() = tokens.collect();
        agent.upstream.set_file_tokens(contents.settings.tokens.clone());
        self.update_scripts(contents);

        for problem in &contents.warnings {
            tracing::warn!(problem, "part of the configuration directory has no effect");
        }
        if agent.config.has_files() {
            let services = contents.services.len();
            tracing::info!(services, checks = contents.checks.len(), "configuration directory loaded");
        }
        Ok(())
    }

    /// An unchanged script keeps running, or frequent reloads would never let a slow one finish.
    fn update_scripts(&mut self, contents: &Contents) {
        let mut before = std::mem::take(&mut self.scripts);
        for check in &contents.checks {
            let Some(script) = &check.script else { continue };
            let id = &check.spec.id;
            let stop = match before.remove(id) {
                Some((running, stop)) if running == *script => stop,
                _ => self.spawn_script(id.clone(), script.clone()),
            };
            self.scripts.insert(id.clone(), (script.clone(), stop));
        }
    }

    fn spawn_script(&self, id: String, script: Script) -> oneshot::Sender<()> {
        let (stop, stopped) = oneshot::channel();
        let local = self.agent.local.clone();
        self.agent.tasks.critical("agent script check", async move {
            tokio::select! {
                () = script.run(&local, &id) => {}
                _ = stopped => {}
                _ = local.tasks.stopping() => {}
            }
        });
        stop
    }
}

fn settings_of(contents: &Contents) -> Config {
    let mut config = Config::default();
    contents.settings.fill(&mut config);
    config
}

fn service_mark(service: &ServiceSpec) -> String {
    format!("{SERVICE_MARK}{}", service.id)
}

fn check_mark(check: &CheckSpec) -> String {
    format!("{CHECK_MARK}{}", check.id)
}

/// A check's service must be in the files, or have been registered through the API.
fn check_owners(machine: &Machine, node: &str, contents: &Contents) -> Result<(), FileError> {
    let defined: BTreeSet<_> = contents.services.iter().map(|service| &service.spec.id).collect();
    for check in &contents.checks {
        let id = &check.spec.service_id;
        let is_registered =
            machine.service(node, id).is_some() && machine.key(&format!("{SERVICE_MARK}{id}")).is_none();
        if !(id.is_empty() || is_registered || defined.contains(id)) {
            let message = format!("check {:?}: no service has the id {id:?}", check.spec.id);
            return Err(FileError::invalid(&check.file, message));
        }
    }
    Ok(())
}

fn registrations(machine: &Machine, node: &str, contents: &Contents) -> Vec<WriteOp> {
    let put = |key: String, value: &str| WriteOp::Put { key, value: value.into(), flags: 0, cas: None };
    let set = |record: Record| WriteOp::Set { record: Box::new(record), cas: None };

    let mut writes = Vec::new();
    for service in &contents.services {
        let mut spec = service.spec.clone();
        if let Some(old) =
            machine.service(node, &spec.id).filter(|old| old.enable_tag_override && spec.enable_tag_override)
        {
            spec.tags.clone_from(&old.tags);
        }

        let key = format!("{TOKEN_PREFIX}{}", spec.id);
        writes.push(match &service.token {
            Some(token) => put(key, token),
            None => WriteOp::Delete { key, cas: None },
        });
        writes.push(put(service_mark(&spec), ""));
        writes.push(set(Record::Service { node: node.to_owned(), spec }));
    }

    for check in &contents.checks {
        writes.push(put(check_mark(&check.spec), ""));
        writes.push(set(Record::Check { node: node.to_owned(), spec: check.spec.clone() }));
    }
    writes
}

fn removals(machine: &Machine, node: &str, contents: &Contents) -> Vec<WriteOp> {
    let services = contents.services.iter().map(|service| service_mark(&service.spec));
    let kept: BTreeSet<_> =
        services.chain(contents.checks.iter().map(|check| check_mark(&check.spec))).collect();
    let marks = machine.keys(CHECK_MARK).chain(machine.keys(SERVICE_MARK)).map(|(key, _)| key.to_string());

    let mut writes = Vec::new();
    for key in marks.filter(|key| !kept.contains(key)) {
        let service = key.strip_prefix(SERVICE_MARK).and_then(|id| machine.service(node, id));
        let service =
            service.map(|old| Record::Service { node: node.to_owned(), spec: ServiceSpec::from(&**old) });
        let check = key.strip_prefix(CHECK_MARK).and_then(|id| machine.check(node, id));
        let check = check.map(|old| Record::Check { node: node.to_owned(), spec: CheckSpec::from(&**old) });

        writes
            .extend(service.or(check).map(|record| WriteOp::Remove { record: Box::new(record), cas: None }));
        writes.push(WriteOp::Delete { key, cas: None });
    }
    writes
}
