//! Replaces the CA and every certificate. The old CA's key is not needed.

use std::time::Duration;

use rcgen::ExtendedKeyUsagePurpose::ClientAuth;
use seawall_deploy::authority::{Authority, CA_CERTIFICATE, CA_KEY, Root};
use seawall_deploy::{directory, host};
use serde::{Deserialize, Serialize};

use super::layout::{self, Layout};
use super::state::{Pair, Phase};
use super::step::{Request, Step};
use super::{Change, Steps, database};
use crate::cmd::cluster::renew;
use crate::exit::Failure;

/// The new CA with its key, from which the user can sign agents' certificates during the pause.
const NEXT_CA: &str = "ca-next.key";
const CERTIFICATE_END: &str = "-----END CERTIFICATE-----";

#[derive(Serialize, Deserialize)]
pub(super) struct CaChange {
    certificates: Pair<String>,
    new_key: String,
    lifetime: Duration,
    /// A client's certificate and key from each CA, for the checks.
    clients: Pair<String>,
}

impl CaChange {
    pub(super) fn plan(layout: &Layout, lifetime: Duration) -> Result<CaChange, Failure> {
        let bundle = directory::read(&layout.dir.join(CA_CERTIFICATE))?;
        let old = bundle.split_inclusive(CERTIFICATE_END).next().unwrap_or_default().trim().to_owned();
        for role in layout.all() {
            if old.is_empty() || !role.read(CA_CERTIFICATE)?.contains(&old) {
                let problem = format!("it lacks the first certificate of the cluster's {CA_CERTIFICATE}");
                return Err(Failure::cannot_read(&role.dir.join(CA_CERTIFICATE), problem));
            }
        }

        let root = Root::generate()?;
        let names = vec!["rotation.invalid".to_owned()];
        let client = Authority::new(&root, lifetime)?.issue("Seawall rotation", names, &[ClientAuth])?;
        Ok(CaChange {
            certificates: Pair { old, new: root.certificate.trim().to_owned() },
            new_key: root.key,
            lifetime,
            clients: Pair { old: layout.hosts[0].read(host::NODE_CERTIFICATE)?, new: client },
        })
    }

    /// The issuing CA is first, as [`Authority::open`] expects. Those that the user has appended stay.
    fn bundle(&self, current: &str, phase: Phase) -> String {
        let others = current.replace(&self.certificates.old, "").replace(&self.certificates.new, "");
        let own = self.certificates.valid(phase).into_iter().map(String::as_str);
        let parts: Vec<&str> = own.chain([others.trim()]).filter(|part| !part.is_empty()).collect();
        parts.join("\n") + "\n"
    }
}

impl Change for CaChange {
    fn write(&self, layout: &Layout, phase: Phase) -> Result<(), Failure> {
        for dir in layout.all().map(|role| &role.dir).chain([&layout.dir]) {
            let bundle = self.bundle(&directory::read(&dir.join(CA_CERTIFICATE))?, phase);
            layout::replace(dir, CA_CERTIFICATE, &bundle)?;
        }

        let next = layout.dir.join(NEXT_CA);
        match phase {
            Phase::Accept => {
                layout::replace(&layout.dir, NEXT_CA, &format!("{}\n{}", self.certificates.new, self.new_key))
            }
            Phase::Use => {
                layout::replace(&layout.dir, CA_KEY, &self.new_key)?;
                renew::issue(&layout.dir, &[], &Authority::open(&layout.dir, self.lifetime)?)
            }
            Phase::Drop if next.exists() => {
                std::fs::remove_file(&next).map_err(|error| Failure::cannot_write(&next, error))
            }
            Phase::Drop => Ok(()),
        }
    }

    fn checks(&self, layout: &Layout, phase: Phase, steps: &mut Steps) -> Result<(), Failure> {
        // Trusting only this CA shows which certificate a server has loaded.
        let ca = self.certificates.valid(phase)[0];
        for role in layout.registries() {
            let request = Request::new(role.registry_address()?, ca, "GET /-/healthy");
            for (client, accepted) in self.clients.to_try(phase) {
                let request = Request { identity: Some(client.clone()), ..request.clone() };
                steps.on(&role.host).push(Step::Certificate { request, accepted });
            }
        }

        for server in layout.servers()? {
            let request = Request::new(server.api_address()?, ca, "GET /liveness");
            let checks = [Step::Certificate { request, accepted: true }, database::any_login(&server, ca)?];
            steps.on(&server.role.host).extend(checks);
        }
        Ok(())
    }
}
