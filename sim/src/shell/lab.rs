//! Simulated machines that run any code.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};

use madsim::runtime::Handle;
use madsim::task::NodeId;

use crate::base::host::Host;

const PORT: u16 = 7_000;

/// The machines of one simulation. Its methods panic outside that simulation.
#[derive(Default)]
pub struct Lab {
    machines: BTreeMap<Host, NodeId>,
}

impl Lab {
    /// Returns the listen address of the node on `host`.
    pub fn address(host: Host) -> SocketAddr {
        SocketAddr::new(ip(host).into(), PORT)
    }

    /// Boots `host`. `main_task` creates its main task at every start. The machine stops when that
    /// task ends.
    ///
    /// # Panics
    ///
    /// Panics if the machine was booted before.
    pub fn boot<F>(&mut self, host: Host, main_task: impl Fn() -> F + Send + Sync + 'static)
    where
        F: Future<Output = ()> + 'static,
    {
        let handle = Handle::current();
        let machine =
            handle.create_node().name(host.to_string()).ip(ip(host).into()).init(main_task);
        let before = self.machines.insert(host, machine.build().id());
        assert!(before.is_none(), "{host} is booted already; restart it instead");
    }

    pub(crate) fn hosts(&self) -> Vec<Host> {
        self.machines.keys().copied().collect()
    }

    /// Runs an additional `task` on `host`.
    pub fn spawn(&self, host: Host, task: impl Future<Output = ()> + Send + 'static) {
        let machine = Handle::current().get_node(self.id(host));
        drop(machine.expect("no machine is removed").spawn(task));
    }

    /// Kills everything that runs on `host`. Connections to it end at once.
    pub fn kill(&self, host: Host) {
        // Madsim would drop the paused tasks of a frozen machine first, while its other tasks still
        // wait. Destructors would then wake those, and tokio runs destructors in an order that the
        // seed does not decide. Without paused tasks, madsim wakes all tasks before it drops any.
        self.thaw(host);
        Handle::current().kill(self.id(host));
    }

    /// Kills everything that runs on `host`, and starts its main task again.
    pub fn restart(&self, host: Host) {
        // Without the kill, the sockets of the previous run would stay bound.
        self.kill(host);
        Handle::current().restart(self.id(host));
    }

    /// Freezes `host`. Its connections stay open and silent.
    pub fn pause(&self, host: Host) {
        Handle::current().pause(self.id(host));
    }

    /// Resumes a frozen machine.
    pub fn thaw(&self, host: Host) {
        Handle::current().resume(self.id(host));
    }

    pub(crate) fn id(&self, host: Host) -> NodeId {
        *self.machines.get(&host).unwrap_or_else(|| panic!("{host} is not booted"))
    }
}

pub(crate) fn ip(host: Host) -> Ipv4Addr {
    let [high, low] = host.number().to_be_bytes();
    Ipv4Addr::new(10, 0, high, low)
}
