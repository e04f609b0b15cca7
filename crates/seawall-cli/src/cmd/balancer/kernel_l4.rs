//! `seawall balancer kernel-l4`.

use seawall_balancer::kernel_l4::api::{Service, Status};

use super::table;
use crate::cmd::http::ApiClient;
use crate::cmd::terminal::escape;
use crate::exit::Failure;

pub(super) async fn list(admin: &ApiClient) -> Result<(), Failure> {
    let status: Status = admin.get("/kernel-l4").await?;
    let (mut rows, mut notes) = (Vec::new(), String::new());
    for Service { name, fingerprint, backends, error, .. } in &status.services {
        let total: usize = backends.iter().map(|backend| backend.entries).sum();
        let mut row = |backend: &str, share: &str| {
            rows.push([name, fingerprint.as_deref().unwrap_or("-"), backend, share].map(str::to_owned));
        };
        for backend in backends {
            row(
                &backend.address.to_string(),
                &format!("{:.1} %", 100.0 * backend.entries as f64 / total as f64),
            );
        }
        if backends.is_empty() {
            row("-", "-");
        }
        let waiting = fingerprint.is_none().then_some("waiting for the pool's backends and their health");
        notes
            .extend(error.as_deref().or(waiting).map(|note| format!("\n{}: {}", escape(name), escape(note))));
    }
    admin.print(&status, || match rows.is_empty() {
        true => "the configuration has no [[balancer.kernel_l4]] section".to_owned(),
        false => table(["service", "fingerprint", "backend", "share"], rows) + &notes,
    })
}
