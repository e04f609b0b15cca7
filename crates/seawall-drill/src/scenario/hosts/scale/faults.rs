//! The ways in which an app host fails, and comes back.

use seawall_rig::hosts::Host;

use super::site::{NAMES, Site};
use crate::scenario::DrillError;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Fault {
    PowerLoss,
    Kill,
    /// It wakes up after its successors have taken over.
    Freeze,
    CutOff,
    CutFromDatabase,
    CutFromPeers,
}

impl Fault {
    pub(super) const ALL: [Fault; 6] = [
        Fault::PowerLoss,
        Fault::Freeze,
        Fault::CutOff,
        Fault::Kill,
        Fault::CutFromDatabase,
        Fault::CutFromPeers,
    ];

    /// The fault and the victim of round `number`. In 18 rounds each of three hosts meets each fault.
    pub(super) fn of_round(number: usize) -> (Fault, usize) {
        (Fault::ALL[number % Fault::ALL.len()], (number + number / Fault::ALL.len()) % 3)
    }

    /// The clients' host can still reach a victim that is cut off.
    pub(super) fn inject(self, site: &mut Site<'_>, app: usize) -> Result<(), DrillError> {
        let victim = site.app(app);
        let peers: Vec<&Host> =
            site.running().into_iter().filter(|n| *n != app).map(|n| site.app(n)).collect();
        let cut_from = |others: &[&Host]| site.network.partition(&[victim], others);
        let (result, description) = match self {
            Fault::PowerLoss => (victim.power_off(), "loses power"),
            Fault::Kill => (victim.kill(), "gets SIGKILL"),
            Fault::Freeze => (victim.pause(), "gets SIGSTOP"),
            Fault::CutOff => (cut_from(&[&peers[..], &[site.db(), site.edge()]].concat()), "is cut off"),
            Fault::CutFromDatabase => (cut_from(&[site.db()]), "is cut off from PostgreSQL only"),
            Fault::CutFromPeers => (cut_from(&peers), "is cut off from its peers only"),
        };
        site.note(format!("{} {description}", NAMES[app]));
        Ok(result?)
    }

    /// Ends the fault and waits until the victim serves its share again.
    pub(super) async fn heal(self, site: &mut Site<'_>, app: usize) -> Result<(), DrillError> {
        let victim = site.app(app);
        if self == Fault::PowerLoss {
            victim.power_on()?;
        }
        match self {
            Fault::PowerLoss | Fault::Kill => {
                // Nothing that it wrote locally may be needed.
                drop(std::fs::remove_dir_all(victim.dir().join("data")));
                site.start(app)?;
            }
            Fault::Freeze => victim.resume()?,
            Fault::CutOff | Fault::CutFromDatabase | Fault::CutFromPeers => site.network.heal()?,
        }
        site.settle().await.map(drop)
    }
}
