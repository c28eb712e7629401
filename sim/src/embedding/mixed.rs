//! Runs a shell beside ordinary nodes.

use std::sync::mpsc::{self, Receiver};
use std::sync::{Arc, Mutex};

use ordu_core::Config;
use ordu_core::driver::{Access, Input, Request, Response};
use tokio::sync::mpsc::UnboundedSender;

use crate::base::host::Host;
use crate::base::locks::locked;
use crate::embedding::machine::{Arrival, Machine, post};
use crate::embedding::machines::address;
use crate::kit::Cluster;
use crate::shell::{BareCluster, Lab};

/// Your shell as a member of the [`Cluster`] of a script.
///
/// The cluster can kill, restart, freeze and cut off its machine. It has no `ordu::Node` there, so
/// [`Cluster::up`] leaves that machine out.
pub struct EmbeddedNode {
    inbox: Arc<Mutex<Option<UnboundedSender<Arrival>>>>,
}

impl EmbeddedNode {
    /// Adds the machine `host` to `cluster`, and runs `shell` at each of its boots. The
    /// configuration has the other machines as its seeds, and the access has their secret.
    ///
    /// # Panics
    ///
    /// Panics if `host` exists, or unless the cluster uses
    /// [`Medium::Tcp`](crate::Medium::Tcp).
    pub fn boot<F: Future<Output = ()> + 'static>(
        cluster: &Cluster,
        host: Host,
        shell: impl Fn(Config, Access, Machine) -> F + Send + Sync + 'static,
    ) -> Self {
        cluster.change(|machines| Self::boot_bare(machines, host, shell))
    }

    /// Like [`boot`](Self::boot), for Ordu's own tests without a simulation.
    #[doc(hidden)]
    pub fn boot_bare<F: Future<Output = ()> + 'static>(
        cluster: &mut BareCluster,
        host: Host,
        shell: impl Fn(Config, Access, Machine) -> F + Send + Sync + 'static,
    ) -> Self {
        let mut config = Config::new(host.id(), address(host));
        config.seeds = cluster.hosts().into_iter().map(address).collect();
        let node = Self { inbox: Arc::default() };
        let inbox = Arc::clone(&node.inbox);
        let shell = Arc::new(shell);
        cluster.add_embedded(host, move || {
            let machine = Machine::new(Lab::address(host));
            *locked(&inbox) = Some(machine.inbox());
            let shell = Arc::clone(&shell);
            let config = config.clone();
            let access = Access::new(BareCluster::NAME, BareCluster::secret());
            async move { shell(config, access, machine).await }
        });
        node
    }

    /// Passes a request to the shell. The channel closes if the shell ends without a response. Poll
    /// it with `try_recv`, because `recv` would block the whole simulation.
    pub fn request(&self, request: Request) -> Receiver<Response> {
        let (tag, response) = mpsc::channel();
        if let Some(inbox) = &*locked(&self.inbox) {
            post(inbox, Input::Request { tag, request });
        }
        response
    }
}
