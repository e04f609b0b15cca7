//! `seawall deploy` and `seawall rollback`. The operator does the work, so interrupting them changes nothing.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use http::{Method, StatusCode};
use seawall_net::clock::SystemClock;
use seawall_operator::scaling::{AppStatus, Deploy, DeployKind, DeployState};
use seawall_policy::Clock;
use tokio::time::sleep;

use super::{OperatorArgs, POLL_INTERVAL, in_progress, path_of, refuse_workload};
use crate::cmd::backoff::RetryBackoff;
use crate::cmd::http::{ApiClient, decode, response_error};
use crate::cmd::logs;
use crate::cmd::terminal::{escape, print_line};
use crate::exit::{Failure, TARGET_MISSED};

/// How long the operator may be away: enough for a restart of its host.
const OUTAGE_MAX: Duration = Duration::from_secs(180);
/// An operator reads the application's record every second, so it then knows of a deploy that has begun.
const START_PAUSE: Duration = Duration::from_secs(2);
/// How long a deploy waits for the changes before it.
const TURN_WAIT_MAX: Duration = Duration::from_secs(30 * 60);
/// Enough for a stack trace and the message above it.
const LOG_LINES: usize = 40;

#[derive(Args)]
pub(crate) struct DeployArgs {
    /// The application, as `seawall apps` lists it
    name: String,
    #[command(flatten)]
    operator: OperatorArgs,
}

/// `kind` is a deploy or a rollback.
pub(crate) fn run(args: &DeployArgs, kind: DeployKind) -> Result<ExitCode, Failure> {
    if args.operator.source.set.iter().any(|setting| setting.starts_with("app.")) {
        return Err(Failure::Usage(
            "--set does not reach the hosts; change the application in their configuration file".into(),
        ));
    }
    let kubectl = if kind == DeployKind::Rollback {
        "rollout undo WORKLOAD"
    } else {
        "set image WORKLOAD CONTAINER=IMAGE"
    };
    refuse_workload(&args.operator.server, &args.operator.source, &args.name, kubectl)?;
    if kind == DeployKind::Deploy && args.operator.server.addr.is_none() {
        // The operator would reject the file too.
        args.operator.source.load()?;
    }

    args.operator.with_client(async |client| {
        let request = Request { client, name: &args.name, kind };
        let started = if kind == DeployKind::Rollback {
            request.start_rollback().await?
        } else {
            request.start_deploy().await?
        };
        let finished = request.follow(started).await?;
        request.report(&finished).await
    })
}

struct Request<'a> {
    client: ApiClient,
    name: &'a str,
    kind: DeployKind,
}

impl Request<'_> {
    /// Never adopts another deploy, because that may have read the files before the caller changed them.
    async fn start_deploy(&self) -> Result<Deploy, Failure> {
        // Fails at once if the address or the name is wrong.
        self.client.get::<AppStatus>(&path_of(self.name)).await?;

        let path = format!("{}/deploy", path_of(self.name));
        let clock = SystemClock::new();
        let started_at = clock.now();
        let mut backoff = RetryBackoff::new(0);
        let mut is_wait_reported = false;
        loop {
            let may_wait = clock.now().since(started_at) < TURN_WAIT_MAX;
            let failure = match self.client.send(Method::POST, &path, None, None).await {
                Ok(response) if response.status() == StatusCode::CONFLICT && may_wait => {
                    if !std::mem::replace(&mut is_wait_reported, true) {
                        self.progress("waiting for the change that is in progress")?;
                    }
                    sleep(START_PAUSE).await;
                    continue;
                }
                Ok(response) if is_transient(response.status()) => response_error(&response),
                Ok(response) => return decode(&response),
                Err(failure) => failure,
            };
            sleep(backoff.next_delay().ok_or(failure)?).await;
        }
    }

    async fn start_rollback(&self) -> Result<Deploy, Failure> {
        let before: AppStatus = self.client.get(&path_of(self.name)).await?;
        if let Some(running) = in_progress(&before).filter(|running| running.kind == DeployKind::Rollback) {
            self.progress("following the rollback that is in progress")?;
            return Ok(running.clone());
        }

        let last_id = before.deploys.first().map(|deploy| deploy.id);
        let path = format!("{}/rollback", path_of(self.name));
        let mut backoff = RetryBackoff::new(0);
        loop {
            let failure = match self.client.send(Method::POST, &path, None, None).await {
                Ok(response) if is_transient(response.status()) => response_error(&response),
                Ok(response) => return decode(&response),
                Err(failure) => failure,
            };

            // The request may have taken effect, and a second rollback would undo the first.
            let delay = backoff.next_delay();
            sleep(delay.unwrap_or_default().max(START_PAUSE)).await;
            let status = self.status_with(last_id).await?;
            let added = status.deploys.into_iter().next().filter(|newest| Some(newest.id) > last_id);
            if let Some(deploy) = added.filter(|deploy| deploy.kind == DeployKind::Rollback) {
                return Ok(deploy);
            }

            // Likewise, a repeated cancellation could roll back one release further.
            if delay.is_none() || in_progress(&before).is_some() {
                return Err(failure);
            }
        }
    }

    /// Reads a status that has the deploy `id`, if given. Waits for an operator that is restarting.
    async fn status_with(&self, id: Option<u32>) -> Result<AppStatus, Failure> {
        let clock = SystemClock::new();
        let started_at = clock.now();
        let mut is_outage_reported = false;
        loop {
            let failure = match self.client.send(Method::GET, &path_of(self.name), None, None).await {
                Ok(response) if is_transient(response.status()) => response_error(&response),
                Ok(response) => {
                    let status: AppStatus = decode(&response)?;
                    if id.is_none() || status.deploys.iter().any(|deploy| Some(deploy.id) == id) {
                        return Ok(status);
                    }
                    Failure::Failed("the operator does not list the deploy".into())
                }
                Err(failure) => failure,
            };

            let waited = clock.now().since(started_at);
            if waited > OUTAGE_MAX {
                return Err(Failure::Failed(format!(
                    "the outcome is unknown, see `seawall apps {}`: {failure}",
                    self.name
                )));
            }
            if waited > START_PAUSE && !is_outage_reported {
                is_outage_reported = true;
                self.progress(&format!("waiting for the operator ({failure})"))?;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Prints each step until the deploy has finished. The operator limits the time of each.
    async fn follow(&self, mut deploy: Deploy) -> Result<Deploy, Failure> {
        self.progress(&format!("{}: release {} -> {}", self.name, deploy.from, deploy.to))?;
        let id = deploy.id;
        let mut shown_step = String::new();
        let mut shown_error = String::new();
        while !deploy.state.is_finished() {
            let step = format!("  {:<9}  {}", deploy.state.name(), deploy.progress);
            if step != shown_step {
                self.progress(step.trim_end())?;
                shown_step = step;
            }

            sleep(POLL_INTERVAL).await;
            let status = self.status_with(Some(id)).await?;
            if !status.error.is_empty() && status.error != shown_error {
                self.progress(&format!("  warning    {}", status.error))?;
                shown_error = status.error;
            }
            deploy = status.deploys.into_iter().find(|listed| listed.id == id).unwrap_or(deploy);
        }
        Ok(deploy)
    }

    async fn report(&self, deploy: &Deploy) -> Result<ExitCode, Failure> {
        if deploy.kind == DeployKind::Rollback || deploy.state == DeployState::Reverted {
            self.progress("  note       your files and links are unchanged, and the next deploy uses them")?;
        }

        let summary = if deploy.state == DeployState::Done {
            format!("{} runs release {}: {}", self.name, deploy.to, deploy.progress)
        } else {
            format!("{} stays on release {}", self.name, deploy.from)
        };
        self.client.print(deploy, || escape(&summary))?;
        if has_succeeded(self.kind, deploy) {
            return Ok(ExitCode::SUCCESS);
        }
        if deploy.state == DeployState::Done {
            return Err(Failure::Failed(
                "the deploy finished before it could be cancelled; roll back again".into(),
            ));
        }

        eprintln!("seawall: release {} was reverted: {}", deploy.to, escape(&deploy.error));
        if !deploy.instance.is_empty() {
            match logs::last_lines(&self.client, self.name, &deploy.instance, LOG_LINES).await {
                Ok(lines) if lines.is_empty() => eprintln!("It wrote no output."),
                Ok(lines) => eprintln!("Its last output:\n  {}", lines.join("\n  ")),
                Err(failure) => eprintln!("Its output cannot be read: {failure}"),
            }
        }
        Ok(ExitCode::from(TARGET_MISSED))
    }

    /// With `--json`, standard output has only the result.
    fn progress(&self, line: &str) -> Result<(), Failure> {
        if self.client.json {
            eprintln!("{}", escape(line));
            return Ok(());
        }
        print_line(&escape(line)).map(drop)
    }
}

fn is_transient(status: StatusCode) -> bool {
    matches!(status.as_u16(), 429 | 502..=504)
}

/// A rollback during a deploy cancels that deploy.
fn has_succeeded(requested: DeployKind, finished: &Deploy) -> bool {
    let wanted = if requested == finished.kind { DeployState::Done } else { DeployState::Reverted };
    finished.state == wanted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reverted_deploy_is_a_success_only_for_the_rollback_that_cancelled_it() {
        for (requested, kind, wanted) in [
            (DeployKind::Deploy, DeployKind::Deploy, DeployState::Done),
            (DeployKind::Rollback, DeployKind::Reload, DeployState::Reverted),
            (DeployKind::Rollback, DeployKind::Rollback, DeployState::Done),
            (DeployKind::Rollback, DeployKind::Deploy, DeployState::Reverted),
        ] {
            for state in [DeployState::Done, DeployState::Reverted] {
                let finished = Deploy { kind, state, ..Deploy::default() };
                assert_eq!(
                    has_succeeded(requested, &finished),
                    state == wanted,
                    "{requested:?} {finished:?}"
                );
            }
        }
    }
}
