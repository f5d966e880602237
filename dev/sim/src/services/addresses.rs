//! The nodes' kernels, as far as floating addresses need them. Each has one interface, `eth0`, in 10.0.0.0/16.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use gateway::AddressConnection;
use parking_lot::Mutex;
use runtime::Clock;
use types::FloatingAddress;

use crate::{Machine, Nodes, Trace, World};

const PREFIX_LENGTH: u32 = 16;
/// Linux checks lifetimes this often.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);

/// The kernels of all nodes. An address expires there even if its node is paused or killed.
pub struct Kernels(Vec<Arc<Kernel>>);

struct Kernel {
    machine: Machine,
    trace: Trace,
    /// When the lifetime of each added address ends.
    expiries: Mutex<BTreeMap<IpAddr, Duration>>,
}

impl Kernels {
    /// Lets the nodes hold floating addresses. Adds the machine `kernels`, whose process ends their lifetimes.
    pub fn install(world: &World, nodes: &Nodes) -> Self {
        let install = |index| {
            let machine = nodes.machine(index);
            let kernel = Kernel { machine: machine.clone(), trace: world.trace().clone(), expiries: Mutex::default() };
            let kernel = Arc::new(kernel);
            world.provide::<dyn address::Kernel>(Some(machine), Arc::<Kernel>::clone(&kernel));
            kernel
        };
        let kernels: Vec<_> = (0..nodes.count()).map(install).collect();
        world.spawn(&world.add_machine("kernels"), &[], expire(kernels.clone()));
        Self(kernels)
    }

    /// Returns the indexes of the nodes whose machines have an address.
    pub fn holders(&self, ip: IpAddr) -> Vec<usize> {
        self.0.iter().enumerate().filter(|(_, kernel)| kernel.has(ip)).map(|(index, _)| index).collect()
    }
}

async fn expire(kernels: Vec<Arc<Kernel>>) {
    loop {
        Clock::real().sleep(EXPIRY_INTERVAL).await;
        kernels.iter().for_each(|kernel| kernel.remove_expired());
    }
}

impl Kernel {
    fn has(&self, ip: IpAddr) -> bool {
        self.machine.addresses().contains(&ip)
    }

    fn remove_expired(&self) {
        let now = self.trace.now();
        self.expiries.lock().retain(|ip, expiry| {
            if *expiry <= now {
                self.machine.remove_address(*ip);
            }
            *expiry > now
        });
    }
}

impl address::Kernel for Kernel {
    fn list(&self) -> BTreeMap<String, Vec<(IpAddr, u32)>> {
        let addresses = self.machine.addresses().into_iter().map(|ip| (ip, PREFIX_LENGTH)).collect();
        BTreeMap::from([("eth0".to_owned(), addresses)])
    }

    fn add(&self, address: &FloatingAddress, seconds: u32) {
        self.expiries.lock().insert(address.ip, self.trace.now() + Duration::from_secs(seconds.into()));
        if !self.has(address.ip) {
            self.machine.add_address(address.ip);
        }
    }

    fn remove(&self, address: &FloatingAddress) {
        self.expiries.lock().remove(&address.ip);
        self.machine.remove_address(address.ip);
    }

    fn announce(&self, address: &FloatingAddress) {
        if self.has(address.ip) {
            self.machine.add_address(address.ip);
        }
    }

    fn reset_connections(&self, ip: IpAddr, connections: &BTreeSet<AddressConnection>) {
        for &(port, client) in connections {
            self.machine.tickle(SocketAddr::new(ip, port), client);
        }
    }
}
