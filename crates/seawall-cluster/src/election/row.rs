//! The lease row, and the messages that processes exchange through it.

use seawall_net::host::Fault;
use seawall_policy::Wall;

use crate::lease::Row;

/// Starts the id of a holder that uses [read leases](super::read_lease).
const READ_LEASE_PREFIX: &str = "r-";

/// The state of a leader's offer to hand over. It is the last word of the row's address, because in a partition the
/// store may be all that the processes share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Offer {
    None,
    /// Written by a holder that cannot do its work.
    Open,
    /// Written by a standby that can. The holder still decides.
    Accepted,
}

impl Offer {
    fn suffix(self) -> &'static str {
        match self {
            Offer::None => "",
            Offer::Open => " offered",
            Offer::Accepted => " accepted",
        }
    }
}

/// The contents of a lease row.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Lease {
    /// Identifies the holding process; different for every start. After an `@` it names the network namespace.
    pub holder: String,
    /// The holder's HTTP address, and after a space each further address that standbys need.
    pub address: String,
    /// The secret that other processes present to the holder. Empty if the system's table has none.
    pub key: String,
    /// The last renewal, by the holder's clock. Other processes time on their own clocks how long it stays unchanged.
    pub renewed_at: Wall,
}

impl Lease {
    /// A lease for this process, with a random holder id and no key. The process must have bound `address`.
    ///
    /// # Errors
    /// The operating system provides no random bytes.
    pub fn new(address: String) -> Result<Lease, Fault> {
        let namespace = network_namespace().map(|id| format!("@{id}")).unwrap_or_default();
        let holder = format!("{}{namespace}", seawall_net::random::hex_id()?);
        Ok(Lease { holder, address, ..Lease::default() })
    }

    /// Whether the holder of `other` has exited, because this one has bound its port. The address alone does not
    /// prove that: every machine has a 127.0.0.1.
    pub(super) fn replaces(&self, other: &Lease) -> bool {
        let [ours, theirs] = [self, other].map(|lease| lease.holder.split_once('@').map(|(_, id)| id));
        self.addresses() == other.addresses() && ours.is_some() && ours == theirs
    }

    pub(super) fn offer(&self) -> Offer {
        let is_stated = |offer: &Offer| self.address.ends_with(offer.suffix());
        [Offer::Open, Offer::Accepted].into_iter().find(is_stated).unwrap_or(Offer::None)
    }

    pub(super) fn set_offer(&mut self, offer: Offer) {
        self.address = format!("{}{}", self.addresses(), offer.suffix());
    }

    /// [`Lease::address`] without an offer.
    pub(super) fn addresses(&self) -> &str {
        self.address.strip_suffix(self.offer().suffix()).unwrap_or(&self.address)
    }

    pub(super) fn announce_read_leases(&mut self) {
        self.holder.insert_str(0, READ_LEASE_PREFIX);
    }

    pub(super) fn uses_read_leases(&self) -> bool {
        self.holder.starts_with(READ_LEASE_PREFIX)
    }

    pub(super) fn row(&self) -> Row<'_> {
        Row { holder: &self.holder, address: &self.address, renewed_at: self.renewed_at }
    }
}

/// Identifies this network namespace among those of all machines and boots.
fn network_namespace() -> Option<String> {
    let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    let namespace = std::fs::read_link("/proc/self/ns/net").ok()?;
    Some(format!("{}/{}", boot.trim(), namespace.display()))
}
