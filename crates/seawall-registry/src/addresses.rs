//! Finds the node or service that has an IP address, for reverse DNS.
//!
//! Most registries never get such a query, so the index is built by the first one and only then kept up to date.

use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::machine::{Effects, Machine, Topic};
use crate::state::State;

/// What an address belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Owner {
    Node(String),
    Service(String),
}

/// A service's id, or `None` for the node itself, and the node's name. Nodes sort first.
type Holder = Arc<(Option<String>, String)>;

/// Lock order: this, then the machine.
#[derive(Default)]
pub(crate) struct Addresses(Mutex<Option<Index>>);

#[derive(Default)]
struct Index {
    by_address: BTreeSet<(IpAddr, Holder)>,
    by_holder: HashMap<Holder, IpAddr>,
}

impl Addresses {
    pub(crate) fn owner(&self, state: &State, address: IpAddr) -> Option<Owner> {
        let mut index = self.0.lock();
        let machine = state.machine();
        let index = index.get_or_insert_with(|| Index::new(&machine));
        let holders = index.by_address.range((address, Holder::default())..);
        holders.take_while(|(other, _)| *other == address).find_map(|(_, holder)| match &**holder {
            (None, node) => Some(Owner::Node(node.clone())),
            (Some(id), node) => Some(Owner::Service(machine.service(node, id)?.name.clone())),
        })
    }

    pub(crate) fn record(&self, state: &State, effects: &Effects) {
        let mut index = self.0.lock();
        index.take_if(|_| effects.restored);
        let Some(index) = index.as_mut() else { return };
        let machine = state.machine();
        for topic in effects.changed.iter().filter(|_| effects.changed.contains(&Topic::Nodes)) {
            if let Topic::Node(node) = topic {
                index.update(&machine, node, None);
            }
        }
        for (node, id) in &effects.services {
            index.update(&machine, node, Some(id));
        }
    }
}

impl Index {
    fn new(machine: &Machine) -> Index {
        let mut index = Index::default();
        for node in machine.nodes() {
            index.update(machine, &node.name, None);
            for service in machine.services_on(&node.name) {
                index.update(machine, &node.name, Some(&service.id));
            }
        }
        index
    }

    fn update(&mut self, machine: &Machine, node: &str, service_id: Option<&str>) {
        let address = match service_id {
            None => machine.node(node).map(|node| &node.address),
            Some(id) => machine.service(node, id).map(|service| &service.address),
        };
        let holder = Arc::new((service_id.map(str::to_owned), node.to_owned()));
        if let Some(old) = self.by_holder.remove(&holder) {
            self.by_address.remove(&(old, holder.clone()));
        }
        if let Some(address) = address.and_then(|address| address.parse().ok()) {
            self.by_address.insert((address, holder.clone()));
            self.by_holder.insert(holder, address);
        }
    }
}
