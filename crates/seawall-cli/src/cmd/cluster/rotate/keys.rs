//! Replaces the Raft key of each registry cluster, and the balancers' keys for session tickets and shared certificates.

use seawall_deploy::{acme, random_hex};
use seawall_net::key_ring::{ALSO, KeyRing};
use serde::{Deserialize, Serialize};

use super::layout::{HostDir, Layout};
use super::state::{Pair, Phase};
use super::step::Step;
use super::{Change, Steps};
use crate::exit::Failure;

const RAFT_KEY: &str = "raft.key";
const TICKET_KEY: &str = "ticket.key";

#[derive(Serialize, Deserialize)]
pub(super) struct KeyChange {
    /// One for each registry cluster.
    raft: Vec<Pair<String>>,
    /// It needs no overlap: a client whose ticket is refused makes a full handshake.
    ticket: String,
    /// Nor does this: the balancers share their certificates again from their disks. `None` in an older release's plan.
    acme: Option<String>,
}

impl KeyChange {
    pub(super) fn plan(layout: &Layout) -> Result<KeyChange, Failure> {
        let mut raft: Vec<Pair<String>> = Vec::new();
        for role in layout.registries() {
            let old = role.read(RAFT_KEY)?.trim().to_owned();
            if old.lines().count() != 1 {
                return Err(Failure::cannot_read(
                    &role.dir.join(RAFT_KEY),
                    "a rotation needs a single line there",
                ));
            }
            if raft.iter().all(|pair| pair.old != old) {
                raft.push(Pair { old, new: random_hex()? });
            }
        }
        Ok(KeyChange { raft, ticket: random_hex()?, acme: Some(random_hex()?) })
    }

    fn pair_of(&self, role: &HostDir) -> Result<&Pair<String>, Failure> {
        let ring = KeyRing::parse(&role.read(RAFT_KEY)?);
        let pair = self.raft.iter().find(|pair| pair.old == ring.current() || pair.new == ring.current());
        pair.ok_or_else(|| {
            Failure::cannot_read(&role.dir.join(RAFT_KEY), "it was edited during the rotation")
        })
    }
}

/// The text of a key file or password file.
pub(super) fn ring(pair: &Pair<String>, phase: Phase) -> String {
    let lines: Vec<String> = pair.valid(phase).into_iter().map(|key| format!("{key}\n")).collect();
    lines.join(ALSO)
}

impl Change for KeyChange {
    fn write(&self, layout: &Layout, phase: Phase) -> Result<(), Failure> {
        for role in layout.registries() {
            role.write(RAFT_KEY, &ring(self.pair_of(role)?, phase))?;
        }

        for role in &layout.hosts {
            role.write(TICKET_KEY, &format!("{}\n", self.ticket))?;
            if let Some(key) = self.acme.as_ref().filter(|_| role.dir.join(acme::KEY_FILE).exists()) {
                role.write(acme::KEY_FILE, &format!("{key}\n"))?;
            }
        }
        Ok(())
    }

    fn checks(&self, layout: &Layout, phase: Phase, steps: &mut Steps) -> Result<(), Failure> {
        for role in layout.registries() {
            for (key, accepted) in self.pair_of(role)?.to_try(phase) {
                let check = Step::RaftKey { address: role.raft_address()?, key: key.clone(), accepted };
                steps.on(&role.host).push(check);
            }
        }
        Ok(())
    }
}
