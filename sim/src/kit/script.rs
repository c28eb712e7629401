//! The cluster as a script controls it.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fmt;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use ordu::{Event, Node};
use ordu_core::Time;
use ordu_core::internal::Random;

use crate::base::host::Host;
use crate::base::network::topology::Topology;
use crate::base::panics;
use crate::base::verdict::{Class, Violation};
use crate::kit::code::ClientCode;
use crate::kit::fake::{self, Fake, Service};
use crate::kit::history::History;
use crate::kit::moment::Moment;
use crate::kit::outage::Sort;
use crate::kit::outsiders::Outsiders;
use crate::kit::stage::{CHECK_INTERVAL, PATIENCE, Stage};
use crate::plan::interpreter::{Interpreter, Status, Tier as _};
use crate::plan::references::retain_hosts_of;
use crate::plan::{Fault, Plan};
use crate::shell::{BareCluster, Medium};

pub(super) const SCRIPT_LABEL: &str = "script()";

/// The running cluster, as the [script](crate::Simulation::script) of a simulation controls it.
///
/// A method that takes a machine accepts a `&Node` or a [`Host`]. A fault that cannot happen, such
/// as the kill of a dead machine, does nothing. Clones control the same cluster.
///
/// The script itself runs on no machine of the cluster, so no fault stops it. A call that it makes
/// through a node runs on that node: it waits while the node is frozen, and fails if the node dies.
#[derive(Clone)]
pub struct Cluster {
    stage: Stage,
    interpreter: Rc<RefCell<Interpreter>>,
    random: Rc<RefCell<Random>>,
}

/// Runs a script to its end.
pub(super) async fn run(
    code: &ClientCode<Cluster>,
    mut stage: Stage,
    plan: &Plan,
) -> Result<(), Violation> {
    let witness = stage.fixtures.witness.clone();
    let tokio = Outsiders::start_script(stage.program.tokio_tick);
    let interpreter = Interpreter::begin(plan.setup.hosts, plan.setup.network.clone(), &mut stage);
    let cluster = Cluster {
        stage,
        interpreter: Rc::new(RefCell::new(interpreter)),
        random: Rc::new(RefCell::new(Random::new(plan.seed))),
    };
    let mut script = pin!(tokio.wrap(code(cluster.clone())));
    let caught = poll_fn(|context| match panics::catch(|| script.as_mut().poll(context)) {
        Ok(poll) => poll.map_err(|error| (Class::Safety, format!("it returns an error: {error}"))),
        Err(panic) => Poll::Ready(Err((Class::Panic, panic))),
    });
    let (_, result) = witness.follow(caught).await;
    result.map_err(|(class, reason)| {
        // The line of a wait in this file would tell a user nothing.
        let reason = reason.split(concat!(" (", file!())).next().unwrap_or_default();
        let reason = format!("{reason}{}", witness.read(faults_in_force));
        Violation::new(class, SCRIPT_LABEL, reason, witness.now())
    })?;
    // The repair knows only the lags of the plan.
    cluster.interpreter.borrow_mut().end_bulk_lags(&mut cluster.stage.clone());
    Ok(())
}

/// Returns a line with the faults that have not ended, or nothing if there are none.
fn faults_in_force(history: &History) -> String {
    let open = history.outages.iter().filter(|outage| outage.to.is_none());
    let faults = Vec::from_iter(open.map(|outage| match (outage.host, outage.sort) {
        (Some(host), Sort::CutOff | Sort::Frozen | Sort::Down) => {
            format!("{host} is {}", outage.label)
        }
        (_, _) => outage.label.clone(),
    }));
    if faults.is_empty() {
        String::new()
    } else {
        format!("\nAt that time, {}.", faults.join("; "))
    }
}

/// Nodes and machines.
impl Cluster {
    /// Returns the current node of each machine, as in `let [a, b, c] = cluster.nodes()`.
    ///
    /// # Panics
    ///
    /// Panics unless the simulation has `N` machines, and like [`node`](Self::node).
    #[track_caller]
    pub fn nodes<const N: usize>(&self) -> [Node; N] {
        let hosts = self.hosts();
        assert!(hosts.len() == N, "the simulation has {} machines, not {N}", hosts.len());
        std::array::from_fn(|index| self.node(hosts[index]))
    }

    /// Returns the node that runs on `host`, or that has run there last.
    ///
    /// # Panics
    ///
    /// Panics if the simulation has no such machine, or if the machine is still booting.
    #[track_caller]
    pub fn node(&self, host: Host) -> Node {
        let node = self.stage.cluster().started(self.known(host));
        node.unwrap_or_else(|| panic!("{host} is booting; use `wait_converged` first"))
    }

    /// Returns all machines, including those that are down.
    pub fn hosts(&self) -> Vec<Host> {
        self.stage.cluster().hosts()
    }

    /// Returns the machines with a running node, including frozen ones.
    pub fn up(&self) -> Vec<Host> {
        self.stage.cluster().up()
    }

    /// Returns the transport that this run uses.
    pub fn medium(&self) -> Medium {
        self.stage.program.medium
    }

    #[track_caller]
    fn known(&self, machine: impl Into<Host>) -> Host {
        let host = machine.into();
        assert!(self.hosts().contains(&host), "the simulation has no machine {host}");
        host
    }

    /// Changes the machines in a way that no [`Fault`] describes.
    #[doc(hidden)]
    pub fn change<T>(&self, change: impl FnOnce(&mut BareCluster) -> T) -> T {
        self.stage.change_cluster(change)
    }
}

/// Faults. Each of these methods panics for a machine that the simulation does not have.
impl Cluster {
    /// Cuts all links between the machines of `one` side and those of the `other`, until
    /// [`heal`](Self::heal). The nodes notice this after their failure timeout.
    #[track_caller]
    pub fn partition<M: Copy + Into<Host>>(&self, one: &[M], other: &[M]) {
        let hosts = |side: &[M]| side.iter().map(|machine| (*machine).into()).collect();
        self.inject(Fault::Cut(Topology::Split { left: hosts(one), right: hosts(other) }));
    }

    /// Cuts the link between `machine` and the [server](crate::Simulation::server) or the
    /// [user](crate::Simulation::users) `name`, until [`heal`](Self::heal). Their connections hang.
    ///
    /// Also panics if the simulation has no such server or user.
    #[track_caller]
    pub fn cut(&self, machine: impl Into<Host>, name: &str) {
        let outsiders = &self.stage.program.outsiders;
        let found =
            outsiders.servers().chain(outsiders.users()).find(|it| it.eq_ignore_ascii_case(name));
        let Some(name) = found else { panic!("the simulation has no server or user {name:?}") };
        self.inject(Fault::CutOutside(machine.into(), name.to_owned()));
    }

    /// Cuts the link between `machine` and the fake `T`, until [`heal`](Self::heal). Its requests
    /// hang, and go on after the heal.
    #[track_caller]
    pub fn cut_fake<T: Service>(&self, machine: impl Into<Host>) {
        self.inject(Fault::CutOutside(machine.into(), fake::name_of::<T>()));
    }

    /// Ends all partitions, and all other faults of the network. The nodes need a few seconds to
    /// find each other again, for which [`wait_converged`](Self::wait_converged) waits.
    pub fn heal(&self) {
        self.interpreter.borrow_mut().end_bulk_lags(&mut self.stage.clone());
        self.inject(Fault::ResetNetwork);
        self.note("the network heals");
        self.change(BareCluster::heal);
        self.stage.change_outside_cuts(BTreeSet::clear);
    }

    /// Kills the node of `machine`, and everything else that runs there.
    #[track_caller]
    pub fn kill(&self, machine: impl Into<Host>) {
        self.inject(Fault::Kill(machine.into()));
    }

    /// Kills the node of `machine` if it runs, and starts a new one with empty memory. Returns the
    /// new node, which has yet to join the cluster.
    pub async fn restart(&self, machine: impl Into<Host>) -> Node {
        let host = machine.into();
        self.kill(host);
        self.inject(Fault::Boot(host));
        self.booted(host).await
    }

    /// Lets the node of `machine` leave gracefully, and then starts one with the given
    /// [release](crate::Simulation::next_release). Releases count from 1. Returns the new node once
    /// it is ready.
    ///
    /// # Panics
    ///
    /// Panics if there is no such release, or if the node is not ready within two minutes.
    pub async fn deploy(&self, machine: impl Into<Host>, release: usize) -> Node {
        let host = machine.into();
        let boots = self.stage.boots(host);
        self.inject(Fault::Deploy(host, release));
        let is_replaced = async || {
            let node = self.stage.cluster().started(host);
            boots < self.stage.boots(host) && node.is_some_and(|node| node.is_ready())
        };
        self.until(&format!("the new node of {host} to be ready"), is_replaced).await;
        self.node(host)
    }

    /// Freezes `machine`, as a long pause of its virtual machine would. Its connections stay open
    /// and silent.
    #[track_caller]
    pub fn freeze(&self, machine: impl Into<Host>) {
        self.inject(Fault::Pause(machine.into()));
    }

    /// Lets a frozen machine continue.
    #[track_caller]
    pub fn thaw(&self, machine: impl Into<Host>) {
        self.inject(Fault::Thaw(machine.into()));
    }

    /// Begins or ends any other fault, such as a cut in one direction, a wrong clock, or an outage
    /// of the [fakes](Fake).
    ///
    /// # Panics
    ///
    /// Panics for the deploy of a release that does not exist.
    #[track_caller]
    pub fn inject(&self, fault: Fault) {
        retain_hosts_of(&mut fault.clone(), &mut |host| self.known(*host) == *host);
        if let Fault::Deploy(_, release) = fault {
            let count = self.stage.program.releases.len();
            let exists = (1..=count).contains(&release);
            assert!(exists, "the simulation has the releases 1 to {count}, but not {release}");
        }
        self.interpreter.borrow_mut().inject(&fault, &mut self.stage.clone());
    }

    async fn booted(&self, host: Host) -> Node {
        let has_started = async || self.stage.cluster().started(host).is_some();
        self.until(&format!("the node of {host} to start"), has_started).await;
        self.node(host)
    }
}

/// Time.
impl Cluster {
    /// Returns the time since the script has begun, as reports show it.
    pub fn now(&self) -> Time {
        self.stage.fixtures.witness.now()
    }

    /// Waits for `duration` of virtual time. `tokio::time::sleep` works too, but can be late by one
    /// [tick](crate::Simulation::tokio_tick).
    pub async fn sleep(&self, duration: Duration) {
        self.stage.sleep(duration).await;
    }

    /// Waits until `is_so` returns `true`, and asks it every 50 ms. `what` completes the sentence
    /// "waited for …".
    ///
    /// # Panics
    ///
    /// Panics if that takes more than two minutes.
    pub async fn until(&self, what: &str, mut is_so: impl AsyncFnMut() -> bool) {
        let deadline = self.now() + PATIENCE;
        while !is_so().await {
            assert!(self.now() < deadline, "waited for {what} longer than {PATIENCE:?}");
            self.sleep(CHECK_INTERVAL).await;
        }
    }

    /// Waits until the nodes that run and are not frozen see each other, and agree on all children
    /// and names. By then, each duplicate among them is resolved.
    ///
    /// # Panics
    ///
    /// Panics if that takes more than two minutes, as it does during a partition.
    pub async fn wait_converged(&self) {
        let has_converged = async || {
            let mut hosts = self.up();
            hosts.retain(|host| self.stage.status(*host) == Status::Up);
            let Some(&first) = hosts.first() else { return true };
            // A node also converges with its own side of a partition, once it has noticed that.
            let know_each_other = || self.stage.cluster().know_each_other(&hosts);
            know_each_other()
                && self.node(first).wait_converged().timeout(PATIENCE).await.is_ok()
                && know_each_other()
        };
        self.until("the cluster to converge", has_converged).await;
    }
}

/// What really happens.
impl Cluster {
    /// Returns the machine of each process that runs the child `name`, including frozen machines.
    /// No node knows this during a partition.
    pub fn running(&self, name: &str) -> Vec<Host> {
        self.inspect(|moment| moment.running(name))
    }

    /// Calls `read` with the actual state of children, entities and fakes, without making a call.
    pub fn inspect<T>(&self, read: impl FnOnce(&Moment<'_>) -> T) -> T {
        self.stage.with_moment(read)
    }

    /// Returns the events of all nodes since the last call, in order. Unlike a subscription, this
    /// includes the first events of a node that has restarted.
    pub fn take_events(&self) -> Vec<(Host, Event)> {
        self.stage.cluster().take_events()
    }

    /// Returns a handle to the fake service `T`; see [`Testbed::fake`](crate::Testbed::fake).
    pub fn fake<T: Service>(&self) -> Fake<T> {
        self.stage.fixtures.values.fake()
    }

    /// Returns the value that [`Testbed::shared`](crate::Testbed::shared) describes.
    pub fn shared<T: Default + Send + Sync + 'static>(&self) -> Arc<T> {
        self.stage.fixtures.values.get()
    }

    /// Returns a random number below `limit`, which follows from the seed.
    ///
    /// # Panics
    ///
    /// Panics if `limit` is 0.
    pub fn below(&self, limit: u64) -> u64 {
        assert!(0 < limit, "`Cluster::below` needs a limit greater than 0");
        self.random.borrow_mut().below(limit)
    }

    /// Adds a line to the report of this run.
    pub fn note(&self, what: impl fmt::Display) {
        self.stage.fixtures.witness.note(what.to_string());
    }
}

impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cluster").field("up", &self.up()).finish_non_exhaustive()
    }
}

impl From<&Node> for Host {
    /// Returns the machine of a simulated node.
    ///
    /// # Panics
    ///
    /// Panics for a node that no simulation has started.
    fn from(node: &Node) -> Self {
        Self::of(node.id()).unwrap_or_else(|| panic!("{} is no node of a simulation", node.id()))
    }
}
