//! Fake external services, reached over an unreliable connection.

use std::any::type_name;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use madsim::time::sleep;
use ordu_core::internal::Random;

use crate::base::host::Host;
use crate::base::locks::locked;
use crate::base::panics;
use crate::kit::history::Change;
use crate::kit::history::traffic::MockEffect;
use crate::kit::witness::Witness;
use crate::plan::ServiceCondition;
use crate::plan::dice::log_uniform;
use crate::shell::spawn;
use crate::shell::system::System;

/// The range of one-way latencies to and from a healthy service.
const WAY_MS: (u64, u64) = (2, 250);
/// The time that a stalled request takes to arrive.
const STALL_MS: (u64, u64) = (1_000, 30_000);

/// How long a request hangs before it fails. That exceeds the default timeout of a turn.
const HANG: Duration = Duration::from_secs(65);
/// A child has no such timeout, so its request hangs for as long as Linux retransmits to a dead
/// peer.
const HANG_OF_CHILD: Duration = Duration::from_secs(15 * 60);

/// How often a request looks whether its link has healed.
const CUT_INTERVAL: Duration = Duration::from_millis(200);

/// A service remembers the effects of this many descriptions, with two full copies of its state for
/// each. Half of them are the earliest ones, because a child repeats its setup in each process.
const EFFECTS_MAX: usize = 256;

/// The state of an external service, such as a payment provider's ledger.
///
/// Implemented for every type that has the supertraits. A request has an **effect** if it changes
/// the state.
pub trait Service: Clone + Default + PartialEq + Send + 'static {}

impl<T: Clone + Default + PartialEq + Send + 'static> Service for T {}

/// A handle to a run's fake service `T`, returned by [`Testbed::fake`](crate::Testbed::fake).
///
/// A request and its answer each take up to 250 ms. Under
/// [faults](crate::RandomFault::ServiceFaults), requests also take much longer, overtake each
/// other, and fail before or after their effect. Some hang before they fail, as on a dead
/// connection: for a minute, or for 15 if a child makes them. So give each request a timeout, as
/// you would in the real client. The service survives all faults.
#[derive(Clone)]
pub struct Fake<T> {
    state: Arc<ServiceState<T>>,
    gateway: Arc<Gateway>,
}

/// A request to a [`Fake`] has failed. It may have had its effect, or have it later.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("the request to {service} has failed")]
pub struct FakeError {
    service: String,
}

#[derive(Default)]
pub(super) struct ServiceState<T> {
    value: Mutex<T>,
    /// The last effect with each description, in the order of their first ones.
    effects: Mutex<Vec<Effect<T>>>,
}

struct Effect<T> {
    what: String,
    before: T,
    after: T,
}

/// What all fakes of a run share.
#[derive(Default)]
pub(super) struct Gateway {
    /// Unset during the oracle's replays, because requests cannot be replayed.
    witness: OnceLock<Witness>,
    condition: Mutex<ServiceCondition>,
    /// The machines that are cut off from a fake, with its name.
    cuts: Mutex<BTreeSet<(Host, String)>>,
    /// The names of the fakes to which some code has a handle.
    fakes: Mutex<BTreeSet<String>>,
    travelling: AtomicUsize,
}

/// What becomes of one request. The times count from its start.
struct Journey {
    /// `None` if the request is lost.
    arrival: Option<Duration>,
    end: Duration,
    is_answered: bool,
}

impl<T: Service> Fake<T> {
    pub(super) fn new(state: Arc<ServiceState<T>>, gateway: Arc<Gateway>) -> Self {
        Self { state, gateway }
    }

    /// Sends a request, which runs `handle` when it arrives. The request stays in flight even if
    /// the caller is cancelled or crashes.
    ///
    /// `what` names the effect, such as `charge 900 cents for order 7`. Reports show it, and
    /// [`effects_once`](crate::effects_once) compares it. Leave idempotency keys out of it, so
    /// that the check sees a retry with a wrong key. That check also runs clones of `handle` on
    /// earlier states, so `handle` must change nothing but its argument.
    ///
    /// # Errors
    ///
    /// Fails if a fault hits the request or its answer.
    ///
    /// # Panics
    ///
    /// Panics outside a simulation. A panic of `handle` fails the simulation.
    pub async fn call<R: fmt::Debug + Send + 'static>(
        &self,
        what: impl Into<String>,
        handle: impl FnOnce(&mut T) -> R + Clone + Send + 'static,
    ) -> Result<R, FakeError> {
        let Some(witness) = self.gateway.witness.get() else { return std::future::pending().await };
        let service = name_of::<T>();
        let what = what.into();
        let request = witness.begin_request(service.clone(), what.clone());
        let hang = if request.is_of_child() { HANG_OF_CHILD } else { HANG };
        let link = witness.host().map(|host| (host, service.clone()));
        self.gateway.wait_for(link.as_ref()).await;
        let journey = Journey::draw(*locked(&self.gateway.condition), hang);
        let reply = journey.arrival.map(|delay| {
            let Self { state, gateway } = self.clone();
            let witness = witness.clone();
            let number = request.number();
            gateway.travelling.fetch_add(1, Relaxed);
            spawn(async move {
                sleep(delay).await;
                let (reply, change) = state.handle(what, handle);
                witness.note_arrival(number, change);
                gateway.travelling.fetch_sub(1, Relaxed);
                reply
            })
        });
        sleep(journey.end).await;
        self.gateway.wait_for(link.as_ref()).await;
        if let Some(reply) = reply.filter(|_| journey.is_answered)
            && let Ok(reply) = reply.await
        {
            request.answer(format!("{reply:?}"));
            return Ok(reply);
        }
        Err(FakeError { service })
    }

    /// Runs `handle` at once. A mock [server](crate::Simulation::server) calls this for a request
    /// that has reached it over the network.
    ///
    /// `what` names the effect, as for [`call`](Self::call), and `handle` has the same rules.
    /// [`effects_once`](crate::effects_once) fails if an effect with that name adds to the state
    /// twice, whoever has sent the requests.
    ///
    /// # Panics
    ///
    /// Panics outside a simulation.
    pub fn apply<R>(&self, what: impl Into<String>, handle: impl FnOnce(&mut T) -> R + Clone) -> R {
        let what = what.into();
        let requester = System::current().requester();
        let (reply, change) = self.state.handle(what.clone(), handle);
        if let Some(witness) = self.gateway.witness.get().filter(|_| change != Change::None) {
            let service = name_of::<T>();
            witness.write(|history, at| {
                let effect = MockEffect { at, requester, service, what, change };
                history.traffic.mock_effects.push(effect);
            });
        }
        reply
    }

    /// Returns a copy of the state, at once and without faults.
    pub fn state(&self) -> T {
        if let Some(witness) = self.gateway.witness.get() {
            witness.note_peek();
        }
        locked(&self.state.value).clone()
    }
}

impl<T: Service> ServiceState<T> {
    fn handle<R>(&self, what: String, handle: impl FnOnce(&mut T) -> R + Clone) -> (R, Change) {
        let mut value = locked(&self.value);
        let before = value.clone();
        let reply = handle.clone()(&mut value);
        if *value == before {
            return (reply, Change::None);
        }
        let effect = Effect { what, before, after: value.clone() };
        let mut effects = locked(&self.effects);
        if let Some(earlier) = effects.iter_mut().find(|earlier| earlier.what == effect.what) {
            return (reply, std::mem::replace(earlier, effect).classify_repeat(handle));
        }
        if effects.len() == EFFECTS_MAX {
            effects.remove(EFFECTS_MAX / 2);
        }
        effects.push(effect);
        (reply, Change::Adds)
    }
}

impl<T: Service> Effect<T> {
    /// Returns how `request`, which has changed the service, relates to this earlier effect. It
    /// replaces the effect if it leaves nothing of it, as when both set one field to different
    /// values. Two emails remain two.
    fn classify_repeat<R>(self, request: impl FnOnce(&mut T) -> R + Clone) -> Change {
        let Self { mut before, after, .. } = self;
        let experiment = || {
            let mut both = after.clone();
            request.clone()(&mut both);
            if both == after {
                return Change::Restores;
            }
            request(&mut before);
            if both == before { Change::Replaces } else { Change::Adds }
        };
        // The request may expect something that the service did not have yet.
        panics::catch(experiment).unwrap_or(Change::Adds)
    }
}

impl<T> fmt::Debug for Fake<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Fake<{}>", name_of::<T>())
    }
}

impl Gateway {
    pub(super) fn connect(&self, witness: &Witness) {
        self.witness.get_or_init(|| witness.clone());
    }

    pub(super) fn set_condition(&self, condition: ServiceCondition) {
        *locked(&self.condition) = condition;
    }

    pub(super) fn set_cuts(&self, cuts: BTreeSet<(Host, String)>) {
        *locked(&self.cuts) = cuts;
    }

    pub(super) fn note_fake<T>(&self) {
        locked(&self.fakes).insert(name_of::<T>());
    }

    pub(super) fn fakes(&self) -> BTreeSet<String> {
        locked(&self.fakes).clone()
    }

    /// Waits while the `link` between a machine and a fake is cut, as TCP would retransmit.
    async fn wait_for(&self, link: Option<&(Host, String)>) {
        while link.is_some_and(|link| locked(&self.cuts).contains(link)) {
            sleep(CUT_INTERVAL).await;
        }
    }

    /// Returns whether a request can still have an effect.
    pub(super) fn is_busy(&self) -> bool {
        0 < self.travelling.load(Relaxed)
    }
}

impl Journey {
    fn draw(condition: ServiceCondition, hang: Duration) -> Self {
        let random = &mut Random::new(madsim::rand::random());
        let mut way = || {
            let extra_ms = if let ServiceCondition::Slow(ms) = condition { ms / 2 } else { 0 };
            Duration::from_millis(log_uniform(WAY_MS, random) + random.below(extra_ms + 1))
        };
        let there = way();
        let sound = Self { arrival: Some(there), end: there + way(), is_answered: true };
        let mute = Self { is_answered: false, ..sound };
        let lost = Self { arrival: None, ..mute };
        let stall = Duration::from_millis(log_uniform(STALL_MS, random));
        match condition {
            ServiceCondition::Fine | ServiceCondition::Slow(_) => sound,
            ServiceCondition::Down => lost,
            ServiceCondition::Mute => mute,
            ServiceCondition::Flaky => match random.below(8) {
                0 => lost,
                1 if random.below(4) == 0 => Self { end: hang, ..mute },
                1 => mute,
                2 => Self { arrival: Some(stall), ..mute },
                3 => Self { arrival: Some(stall), end: stall + sound.end, ..sound },
                _ => sound,
            },
        }
    }
}

/// Returns the name of a type without its modules.
pub(super) fn name_of<T>() -> String {
    let paths = type_name::<T>().split_inclusive(['<', '(', '[', ' ']);
    paths.filter_map(|path| path.rsplit("::").next()).collect()
}
