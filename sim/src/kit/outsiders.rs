//! The machines outside the cluster: servers, users and load balancers.

use std::collections::BTreeMap;
use std::fmt;
use std::net::Ipv4Addr;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::{AbortHandle, abortable};
use ordu_core::internal::Random;

use crate::base::locks::locked;
use crate::kit::client::SharedValues;
use crate::kit::code::ClientCode;
use crate::kit::fake::{Fake, Service};
use crate::kit::history::traffic::UserRecord;
use crate::kit::witness::Witness;
use crate::shell::sockets::routes::Role;
use crate::shell::system::System;
use crate::shell::tokio_bridge::TokioBridge;

/// The address of the script. The other machines outside the cluster follow it.
const FIRST_IP: Ipv4Addr = Ipv4Addr::new(10, 1, 0, 1);
/// The range of the time before each session of a user.
const PAUSE_MS: (u64, u64) = (100, 1_000);

type Code = ClientCode<Outsider>;

/// A machine outside the cluster, as a [server](crate::Simulation::server) or a
/// [user](crate::Simulation::users) sees it. No fault stops it.
pub struct Outsider {
    name: String,
    seed: u64,
    random: Mutex<Random>,
    values: SharedValues,
}

/// The machines that a program has outside the cluster, with their names.
#[derive(Clone, Default)]
pub(super) struct Outsiders(Vec<(String, Part)>);

#[derive(Clone)]
pub(super) enum Part {
    Server(Code),
    /// Has the number that all users of its code share.
    User(usize, Code),
    Balancer,
}

/// The seed of a session, by the name of its user.
pub(super) type SessionSeeds = BTreeMap<String, u64>;

/// The sessions of all users of a run.
#[derive(Default)]
pub(super) struct Sessions {
    /// The latest session of each user.
    latest: Mutex<BTreeMap<String, AbortHandle>>,
    /// The sessions that have not returned.
    unfinished: Mutex<SessionSeeds>,
    have_ended: AtomicBool,
}

impl Outsider {
    /// Returns the host name of the machine. Users are named `u1`, `u2` and so on.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns a string that is unique to this session of a user.
    pub fn id(&self) -> String {
        format!("{:x}", self.seed)
    }

    /// Returns a random number below `limit`, which follows from the seed.
    ///
    /// # Panics
    ///
    /// Panics if `limit` is 0.
    pub fn below(&self, limit: u64) -> u64 {
        assert!(0 < limit, "`Outsider::below` needs a limit greater than 0");
        locked(&self.random).below(limit)
    }

    /// Returns a handle to the fake service `T`. A mock keeps its state there, and changes it with
    /// [`Fake::apply`].
    pub fn fake<T: Service>(&self) -> Fake<T> {
        Fake::new(self.values.get(), self.values.get())
    }

    /// Returns the value that [`Testbed::shared`](crate::Testbed::shared) describes.
    pub fn shared<T: Default + Send + Sync + 'static>(&self) -> Arc<T> {
        self.values.get()
    }

    fn new(name: &str, seed: u64, values: &SharedValues) -> Self {
        let random = Mutex::new(Random::new(seed));
        Self { name: name.to_owned(), seed, random, values: values.clone() }
    }
}

impl fmt::Debug for Outsider {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Outsider").field("name", &self.name).finish_non_exhaustive()
    }
}

impl Outsiders {
    #[track_caller]
    pub(super) fn add(&mut self, name: &str, part: Part) {
        let is_valid = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
        assert!(
            name.contains(|c: char| c.is_ascii_alphabetic()) && name.chars().all(is_valid),
            "{name:?} is no host name; give it without a scheme or a port, as in \"payments.test\""
        );
        let name = name.trim_end_matches('.').to_ascii_lowercase();
        let is_node = name.strip_prefix('n').is_some_and(|rest| rest.parse::<u16>().is_ok());
        let is_taken = is_node || name == "localhost" || self.0.iter().any(|(it, _)| *it == name);
        assert!(!is_taken, "another machine of the simulation has the name {name:?}");
        self.0.push((name, part));
    }

    pub(super) fn servers(&self) -> impl Iterator<Item = &str> {
        self.0.iter().filter(|(_, part)| matches!(part, Part::Server(_))).map(|(name, _)| &**name)
    }

    pub(super) fn users(&self) -> impl Iterator<Item = &str> {
        self.0.iter().filter(|(_, part)| matches!(part, Part::User(..))).map(|(name, _)| &**name)
    }

    pub(super) fn has_balancer(&self) -> bool {
        self.0.iter().any(|(_, part)| matches!(part, Part::Balancer))
    }

    /// Returns the runtime of the script.
    pub(super) fn start_script(tick: Duration) -> TokioBridge {
        System::current().with_sockets(|it| it.routes.add(FIRST_IP, "the script", Role::Visitor));
        TokioBridge::start_outside(FIRST_IP, tick)
    }

    /// Makes all names known, and starts the servers.
    pub(super) fn start_servers(&self, run: &OutsideRun<'_>) {
        for (ip, name, part) in self.machines() {
            let role = match part {
                Part::Server(_) => Role::Server,
                Part::User(..) => Role::Visitor,
                Part::Balancer => Role::Balancer,
            };
            System::current().with_sockets(|sockets| sockets.routes.add(ip, name, role));
            let Part::Server(code) = part.clone() else { continue };
            let machine = Outsider::new(name, run.random_of(ip).draw(), run.values);
            let name = name.to_owned();
            let witness = run.witness.clone();
            TokioBridge::start_outside(ip, run.tick).spawn_outside(async move || {
                if let Err(error) = code(machine).await {
                    let reason = format!("the server {name} returns an error: {error}");
                    witness.note_mistake("\"all servers run\"", reason);
                }
            });
        }
    }

    /// Starts the users, each of which begins one session after another.
    pub(super) fn start_users(&self, run: &OutsideRun<'_>) {
        for (ip, name, part) in self.machines() {
            let Part::User(number, code) = part.clone() else { continue };
            let (name, witness, values) =
                (name.to_owned(), run.witness.clone(), run.values.clone());
            let record = UserRecord { name: name.clone(), code: number, last_error: None };
            witness.write(|history, _| history.traffic.users.push(record));
            let mut random = run.random_of(ip);
            let sessions = values.get::<Sessions>();
            let mut repeated = run.repeated_sessions.get(&name).copied();
            TokioBridge::start_outside(ip, run.tick).spawn_outside(async move || {
                loop {
                    let pause_ms = PAUSE_MS.0 + random.below(PAUSE_MS.1 - PAUSE_MS.0);
                    madsim::time::sleep(Duration::from_millis(pause_ms)).await;
                    if sessions.have_ended.load(Relaxed) {
                        return;
                    }
                    let seed = repeated.unwrap_or_else(|| random.draw());
                    let (session, handle) = abortable(code(Outsider::new(&name, seed, &values)));
                    locked(&sessions.latest).insert(name.clone(), handle);
                    locked(&sessions.unfinished).insert(name.clone(), seed);
                    let Ok(result) = session.await else { return };
                    locked(&sessions.unfinished).remove(&name);
                    match result {
                        Ok(()) => repeated = None,
                        Err(error) => note_error(&witness, &name, &error.to_string()),
                    }
                }
            });
        }
    }

    fn machines(&self) -> impl Iterator<Item = (Ipv4Addr, &str, &Part)> {
        let ips = (FIRST_IP.to_bits() + 1..).map(Ipv4Addr::from_bits);
        ips.zip(&self.0).map(|(ip, (name, part))| (ip, &**name, part))
    }
}

impl Sessions {
    /// Returns the sessions that still run, or that [`end`](Self::end) has dropped.
    pub(super) fn unfinished(&self) -> SessionSeeds {
        locked(&self.unfinished).clone()
    }

    /// Drops each session, as if its user had closed the tab, and lets no further one begin.
    pub(super) fn end(&self) {
        self.have_ended.store(true, Relaxed);
        locked(&self.latest).values().for_each(AbortHandle::abort);
    }
}

/// What the machines outside the cluster need of a run.
pub(super) struct OutsideRun<'a> {
    pub(super) seed: u64,
    pub(super) tick: Duration,
    pub(super) witness: &'a Witness,
    pub(super) values: &'a SharedValues,
    pub(super) repeated_sessions: &'a SessionSeeds,
}

impl OutsideRun<'_> {
    fn random_of(&self, ip: Ipv4Addr) -> Random {
        Random::new(Random::new(self.seed).draw() ^ u64::from(ip.to_bits()) << 32)
    }
}

fn note_error(witness: &Witness, name: &str, error: &str) {
    let text = format!("user {name} returns an error: {error}");
    witness.write(|history, now| {
        history.client_errors.push((now, text.clone()));
        if let Some(user) = history.traffic.users.iter_mut().find(|user| user.name == name) {
            user.last_error = Some((now, text));
        }
    });
}
