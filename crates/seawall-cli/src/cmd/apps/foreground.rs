//! What `seawall run` shows: the application's output, and its URL once it serves.

use std::convert::Infallible;
use std::io::{self, IsTerminal};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use seawall_balancer::api::Backends;
use seawall_balancer::config::{DEFAULT_LISTENER, ListenerProtocol};
use seawall_net::clock::SystemClock;
use seawall_net::host::Endpoint;
use seawall_operator::scaling::{AppStatus, START_TIMEOUT};
use seawall_policy::Clock;
use tokio::time::sleep;

use super::{POLL_INTERVAL, TIMEOUT, in_progress, path_of};
use crate::cmd::http::{ApiClient, HttpClient, Server, bearer};
use crate::cmd::logs::Tail;
use crate::cmd::terminal::{escape, print_line};
use crate::config::Config;
use crate::exit::Failure;

/// A program that ignores `PORT` looks like a slow one until `start_timeout`.
const HINT_AFTER: Duration = Duration::from_secs(10);
/// Added to `start_timeout`, for the registry's election and the operator's lease.
const START_MARGIN: Duration = Duration::from_secs(60);
/// Of each instance.
const FAILED_STARTS_MAX: u32 = 2;

pub(crate) struct Foreground {
    pub(crate) name: String,
    pub(crate) config: Arc<Config>,
    pub(crate) data: PathBuf,
    /// Those of this process.
    pub(crate) endpoints: Vec<Endpoint>,
    pub(crate) token: Option<String>,
}

impl Foreground {
    /// Returns only if the application does not start, or standard output fails.
    pub(crate) async fn follow(self) -> Failure {
        tokio::select! {
            Err(failure) = self.try_follow() => failure,
            () = terminal_closed() => Failure::Failed("the terminal was closed".into()),
        }
    }

    async fn try_follow(&self) -> Result<Infallible, Failure> {
        let operator = self.client("console")?;
        let mut output = Tail::new(operator.clone(), &self.name);

        let status = self.wait_until_serving(&operator, &mut output).await?;
        let name = &self.name;
        let state = if status.worker { "running".to_owned() } else { format!("up at {}", self.url()?) };
        print_line(&format!(
            "{name} is {state}\n  console  {}\n  data     {}\n`seawall deploy {name}` rolls out a change. Ctrl-C stops it.",
            operator.server.url("/"),
            self.data.display(),
        ))?;

        loop {
            sleep(POLL_INTERVAL).await;
            output.print_new().await?;
        }
    }

    async fn wait_until_serving(
        &self,
        operator: &ApiClient,
        output: &mut Tail,
    ) -> Result<AppStatus, Failure> {
        let name = &self.name;
        let balancer = self.client("admin")?;
        let start_timeout = self.config.operator.scaling.group[name].start_timeout.unwrap_or(START_TIMEOUT);
        let clock = SystemClock::new();
        let started_at = clock.now();
        let mut is_hinted = false;

        loop {
            let status = match operator.get::<AppStatus>(&path_of(name)).await {
                Ok(status) => status,
                Err(failure) => AppStatus { error: failure.to_string(), ..AppStatus::default() },
            };
            // After the status, so that the last lines of an instance that has exited are shown.
            output.print_new().await?;
            if status.healthy > 0 && (status.worker || self.is_routed(&balancer).await) {
                return Ok(status);
            }

            let waited = clock.now().since(started_at);
            if has_failed(&status, waited, start_timeout) {
                // The output is on the terminal, and no operator will be left to ask for it.
                let error = status.error.replace(&format!("; see `seawall logs {name}`"), "");
                let cause = if error.is_empty() { "no instance serves" } else { error.as_str() };
                return Err(Failure::Failed(format!("{name} did not start: {}", escape(cause))));
            }

            let address = status.instances.iter().find_map(|instance| instance.address);
            if let Some(address) = address.filter(|_| waited > HINT_AFTER && !is_hinted) {
                is_hinted = true;
                eprintln!(
                    "waiting for {name} to pass its check at {address}; it must listen on the port in PORT or {{port}}"
                );
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// A balancer that cannot be read counts as routing, since the token may lack its scope.
    async fn is_routed(&self, balancer: &ApiClient) -> bool {
        let Ok(Backends { pools }) = balancer.get::<Backends>("/backends").await else { return true };
        pools
            .iter()
            .filter(|pool| pool.name == self.name)
            .flat_map(|pool| &pool.backends)
            .any(|backend| backend.eligible)
    }

    fn address(&self, what: &str) -> Result<SocketAddr, Failure> {
        let found = self.endpoints.iter().find(|endpoint| endpoint.what == what);
        found
            .map(|endpoint| endpoint.addr)
            .ok_or_else(|| Failure::Internal(format!("there is no {what} endpoint")))
    }

    fn client(&self, what: &str) -> Result<ApiClient, Failure> {
        let server = Server::configured(&self.config, self.address(what)?, None)?;
        let token = self.token.as_deref().map(|token| bearer(token, "discovery.token_file")).transpose()?;
        Ok(ApiClient::new(HttpClient::on_current_runtime(TIMEOUT), server, token, false))
    }

    fn url(&self) -> Result<String, Failure> {
        // With `balancer.listen = ""` there is no default listener.
        let what = ["traffic", "https"].into_iter().find(|what| self.address(what).is_ok()).unwrap_or("http");
        let mut address = self.address(what)?;
        if address.ip() == Ipv4Addr::UNSPECIFIED {
            address.set_ip(Ipv4Addr::LOCALHOST.into());
        }

        let mut listeners = self.config.balancer.listener.iter();
        let is_https =
            listeners.any(|own| own.name == DEFAULT_LISTENER && own.protocol == ListenerProtocol::Https);
        let scheme = if is_https || what == "https" { "https" } else { "http" };
        Ok(match self.config.app[&self.name].host.first().map(String::as_str) {
            None | Some("*") => format!("{scheme}://{address}/"),
            Some(host) => format!("{scheme}://{address}/ for the host {host}"),
        })
    }
}

/// SIGHUP does not tell, because it also requests a reload.
async fn terminal_closed() {
    if !io::stdout().is_terminal() {
        std::future::pending::<()>().await;
    }
    while io::stdout().is_terminal() {
        sleep(POLL_INTERVAL).await;
    }
}

/// One failed start does not decide: instances may race for a migration, or wait for an application that they call.
fn has_failed(status: &AppStatus, waited: Duration, start_timeout: Duration) -> bool {
    // The operator limits its time, and its release may be the one that works.
    if in_progress(status).is_some() {
        return false;
    }

    let failures_allowed =
        if waited > start_timeout { 0 } else { FAILED_STARTS_MAX.saturating_mul(status.desired) };
    (status.healthy == 0 && status.failed_starts > failures_allowed) || waited > start_timeout + START_MARGIN
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn start_has_failed_after_two_retries_or_the_timeout() {
        for (failed_starts, seconds, expected) in
            [(6, 5, false), (7, 5, true), (0, 61, false), (1, 61, true), (0, 121, true)]
        {
            let status = AppStatus { failed_starts, desired: 3, ..AppStatus::default() };
            let found = has_failed(&status, Duration::from_secs(seconds), Duration::from_secs(60));
            assert_eq!(found, expected, "{failed_starts} in {seconds} s");
        }
    }
}
