//! A simulated cluster that follows a script, to which a user adds steps.
//!
//! A world cannot be copied. To go back, the game runs the script again from its seed.

use std::time::{Duration, Instant};

use ordu_console::Timeline;
use ordu_console::convert::{check_action, child_id};
use ordu_console::model::{
    Action, ApiError, Control, ErrorCode, File, Severity, Snapshot, SourceKind,
};
use ordu_core::placement::{Cordon, Rebalance};
use ordu_core::{ChildId, Command, Config, Node, Time, VoterStore, Voters};
use ordu_sim::{Host, N1, World, hex, named, scope};

use crate::console::script::{Damage, Deed, PlayScript, STEPS_MAX, TIME_MAX_MS, invalid};
use crate::console::stage::{Stage, add_problem, caught, seconds};
use crate::console::tap::Taps;
use crate::console::test_file;

/// The actions and controls that only a simulation supports.
const ABILITIES: &str = "restart release drain cordon uncordon pause_moves resume_moves \
                         cut heal kill freeze resume restart_node load";

/// The real time after which a call of `go_to` returns, and the simulated time between two looks at
/// the clock. Neither affects the run.
const SLICE: Duration = Duration::from_millis(100);
const STRIDE_MS: u64 = 10;

/// A script, and its run up to some time.
pub(super) struct Game {
    script: PlayScript,
    take: Take,
    /// The latest time that the script has reached.
    end: u64,
    /// The observer while its node runs.
    chosen: Host,
}

/// One run of a script. [`test_file`] writes the same calls of the world as text.
struct Take {
    world: World,
    taps: Taps,
    children: Vec<ChildId>,
    /// The true time at which the script begins; `None` while the children start.
    zero: Option<Time>,
    /// The number of steps that have happened.
    done: usize,
    damage: Damage,
    /// The message of the panic that has ended the run.
    broken: Option<String>,
}

fn refused(text: impl ToString) -> ApiError {
    ApiError::new(ErrorCode::Refused, text)
}

impl Take {
    fn new(script: &PlayScript) -> Result<Self, ApiError> {
        let mut take = None;
        let started = caught(&mut || take = Some(Self::start(script)));
        started.map_err(|panic| refused(format!("the cluster does not start: {panic}")))?;
        Ok(take.expect("the start has not panicked"))
    }

    fn start(script: &PlayScript) -> Self {
        let (taps, mode, voters) = (Taps::default(), script.mode, script.voters());
        let configure = move |_, config: &mut Config| {
            config.rebalance = Rebalance::ACTIVE;
            config.modes.insert(scope(), mode);
            if mode.is_exclusive() {
                config.voters = Some(Voters::new((1..=voters).map(|n| Host::new(n).id())));
                config.voter_store = VoterStore::Empty;
            }
        };
        let builder = World::builder(script.seed, script.nodes).configure(configure);
        let mut world = builder.machines(taps.maker()).joined();
        world.run_for(Duration::from_secs(6));
        let (children, damage) = (Vec::new(), Damage::default());
        Self { world, taps, children, zero: None, done: 0, damage, broken: None }
    }

    /// Starts the next child. After the last one, lets the script begin.
    fn prepare(&mut self, script: &PlayScript) {
        let number = self.children.len();
        if number < script.children.into() {
            let started = self.world.start_child(N1, named("counter", &format!("child/{number}")));
            self.children.push(started.expect("the name is free").child);
        } else {
            self.world.run_for(Duration::from_secs(1));
            self.zero = Some(self.world.now());
            self.taps.set_zero(self.world.now());
        }
    }

    /// Returns the time of the script. Only a panic ends a run between two milliseconds.
    fn now(&self) -> u64 {
        self.zero
            .map_or(0, |zero| (self.world.now().since(zero).as_micros() as u64).div_ceil(1_000))
    }

    /// Does a small part of the work up to `time`, which includes the steps at that time. Returns
    /// whether no work remains.
    fn advance(&mut self, script: &PlayScript, time: u64) -> bool {
        if self.broken.is_some() {
            return true;
        }
        let (zero, stop) = (self.zero, time.min(self.now() + STRIDE_MS));
        let result = caught(&mut || {
            let Some(zero) = zero else { return self.prepare(script) };
            while let Some(&(at, deed)) = script.steps.get(self.done).filter(|(at, _)| *at <= stop)
            {
                self.run_to(zero + Duration::from_millis(at));
                self.done += 1;
                self.perform(deed);
            }
            self.run_to(zero + Duration::from_millis(stop));
        });
        if let Err(panic) = result {
            self.taps.note(self.now(), Severity::Error, "broken_promise", &panic);
            self.broken = Some(panic);
        }
        self.broken.is_some() || (zero.is_some() && stop == time)
    }

    fn run_to(&mut self, time: Time) {
        self.world.run_for(time.since(self.world.now()));
    }

    fn perform(&mut self, deed: Deed) {
        let text = format!("an operator {}", deed.describe());
        self.taps.note(self.now(), Severity::Info, "action", &text);
        self.damage.record(deed);
        let (world, children, scope) = (&mut self.world, &self.children, scope());
        let child = |number: u16| children[usize::from(number)];
        let cordon = |node: Host, cordon| Command::SetCordon { node: node.id(), cordon };
        let (host, command) = match deed {
            Deed::Cut(a, b) => return world.cut_link(a, b),
            Deed::CutOneWay(from, to) => return world.cut_one_way(from, to),
            Deed::Heal(a, b) => return world.heal_link(a, b),
            Deed::Kill(host) => return world.kill(host),
            Deed::Freeze(host) => return world.pause(host),
            Deed::Resume(host) => return world.thaw(host),
            Deed::RestartNode(host) => return world.restart(host),
            Deed::Leave(host) => (host, Command::Leave),
            Deed::Restart(host, number) => (host, Command::Restart { scope, child: child(number) }),
            Deed::Release(host, number) => (host, Command::Release { scope, child: child(number) }),
            Deed::Drain(host, node) => (host, cordon(node, Some(Cordon::Drained))),
            Deed::Cordon(host, node) => (host, cordon(node, Some(Cordon::Closed))),
            Deed::Uncordon(host, node) => (host, cordon(node, None)),
            Deed::PauseMoves(host) => (host, Command::PauseMoves { scope, is_paused: true }),
            Deed::ResumeMoves(host) => (host, Command::PauseMoves { scope, is_paused: false }),
        };
        world.request(host, command);
    }
}

impl Game {
    fn new(script: PlayScript) -> Result<Self, ApiError> {
        Ok(Self { take: Take::new(&script)?, end: script.end(), script, chosen: N1 })
    }

    /// Returns the game after all its children have started.
    pub(super) fn started(script: PlayScript) -> Result<Self, ApiError> {
        let mut game = Self::new(script)?;
        while !game.go_to(0)? {}
        Ok(game)
    }

    /// Adds a step at the current time, in place of all later ones.
    fn add(&mut self, deed: Deed) -> Result<String, ApiError> {
        if self.take.broken.is_some() {
            return Err(refused("a broken promise has ended the run; go back in time"));
        }
        if self.take.zero.is_none() {
            return Err(refused("the children are still starting; try again"));
        }
        if STEPS_MAX <= self.take.done {
            return Err(refused(format!("a run has at most {STEPS_MAX} steps; go back in time")));
        }
        self.take.damage.check(deed).map_err(refused)?;
        self.end = self.now();
        self.script.steps.truncate(self.take.done);
        self.script.steps.push((self.end, deed));
        self.go_to(self.end)?;
        Ok(deed.describe())
    }

    fn runs(&self, host: Host) -> bool {
        self.take.world.node(host).is_some()
    }

    fn observer(&self) -> Host {
        let mut hosts = [self.chosen].into_iter().chain(self.script.hosts());
        hosts.find(|host| self.runs(*host)).unwrap_or(self.chosen)
    }

    fn child(&self, id: &str) -> Result<u16, ApiError> {
        let id = child_id(id)?;
        let found = (0..).zip(&self.take.children).find(|(_, child)| **child == id);
        let unknown = || ApiError::new(ErrorCode::NotFound, format!("unknown child {id}"));
        found.map(|(number, _)| number).ok_or_else(unknown)
    }
}

impl Stage for Game {
    fn now(&self) -> u64 {
        self.take.now()
    }

    fn range(&self) -> (u64, u64) {
        (0, self.end)
    }

    fn go_to(&mut self, time: u64) -> Result<bool, ApiError> {
        if time < self.now() {
            self.take = Take::new(&self.script)?;
        }
        let began = Instant::now();
        loop {
            let is_done = self.take.advance(&self.script, time.min(TIME_MAX_MS));
            if is_done || SLICE <= began.elapsed() {
                self.end = self.end.max(self.now());
                return Ok(is_done);
            }
        }
    }

    fn position(&self) -> String {
        format!("at {}, trace {}", seconds(self.now()), hex(self.take.world.trace_hash()))
    }

    fn machine(&self) -> Option<&Node> {
        self.take.world.node(self.observer())
    }

    fn with_timeline(&self, read: &mut dyn FnMut(&Timeline)) {
        self.take.taps.read(self.observer(), read);
    }

    fn complete(&self, snapshot: &mut Snapshot) {
        let names = |keep: &dyn Fn(Host) -> bool| {
            self.script.hosts().filter(|host| keep(*host)).map(String::from).collect()
        };
        let Damage { cut, frozen, .. } = &self.take.damage;
        snapshot.source = SourceKind::Simulated;
        snapshot.cluster = "simulation".to_owned();
        snapshot.observer = self.observer().into();
        snapshot.can.extend(ABILITIES.split(' ').map(String::from));
        let controls = snapshot.controls.get_or_insert_default();
        controls.seed = Some(self.script.seed.to_string());
        controls.script = Some(self.script.text(self.now()));
        controls.observers = names(&|host| self.runs(host));
        controls.killed = names(&|host| !self.runs(host));
        controls.frozen = names(&|host| frozen.contains(&host));
        controls.cut = cut.iter().map(|&(from, to)| (from.into(), to.into())).collect();
        if let Some(panic) = &self.take.broken {
            let text = format!("the run has ended with a broken promise: {panic}");
            add_problem(snapshot, Severity::Error, "broken-promise", text);
        } else if self.machine().is_none() {
            add_problem(snapshot, Severity::Error, "no-node", "no node runs".to_owned());
        } else if TIME_MAX_MS <= self.now() {
            let text = "the run has reached its maximum length; go back in time".to_owned();
            add_problem(snapshot, Severity::Info, "end-of-run", text);
        }
    }

    fn observe(&mut self, node: &str) -> Result<(), ApiError> {
        let host = self.script.host(node)?;
        if !self.runs(host) {
            return Err(refused(format!("{host} does not run; restart it")));
        }
        self.chosen = host;
        Ok(())
    }

    fn test(&self) -> Result<File, ApiError> {
        let mut script = self.script.clone();
        script.steps.truncate(self.take.done);
        Ok(test_file::of_game(&script, self.now()))
    }

    fn act(&mut self, action: Action) -> Result<String, ApiError> {
        let (host, script) = (self.observer(), &self.script);
        self.machine().map_or(Ok(()), |machine| check_action(machine, &action))?;
        let deed = match action {
            Action::Restart { child } => Deed::Restart(host, self.child(&child)?),
            Action::Release { child } => Deed::Release(host, self.child(&child)?),
            Action::Drain { node } => Deed::Drain(host, script.host(&node)?),
            Action::Cordon { node } => Deed::Cordon(host, script.host(&node)?),
            Action::Uncordon { node } => Deed::Uncordon(host, script.host(&node)?),
            Action::PauseMoves { supervisor } | Action::ResumeMoves { supervisor }
                if supervisor != "default" =>
            {
                let text = format!("unknown supervisor {supervisor:?}; known is default");
                return Err(ApiError::new(ErrorCode::NotFound, text));
            }
            Action::PauseMoves { .. } => Deed::PauseMoves(host),
            Action::ResumeMoves { .. } => Deed::ResumeMoves(host),
            Action::Dump {} => return Err(ApiError::unsupported("write a dump")),
        };
        self.add(deed)
    }

    fn load(&mut self, script: &str) -> Result<u64, ApiError> {
        let (script, now) = PlayScript::parse(script)?;
        let mut damage = Damage::default();
        for (number, &(_, deed)) in (1..).zip(&script.steps) {
            let wrong = |why| invalid(format!("step {number} of the script is invalid: {why}"));
            damage.check(deed).map_err(wrong)?;
            damage.record(deed);
        }
        *self = Self::new(script)?;
        self.end = self.end.max(now);
        Ok(now)
    }

    fn control(&mut self, control: Control) -> Result<String, ApiError> {
        let host = |node: String| self.script.host(&node);
        let deed = match control {
            Control::Cut { from, to, one_way: false } => Deed::Cut(host(from)?, host(to)?),
            Control::Cut { from, to, one_way: true } => Deed::CutOneWay(host(from)?, host(to)?),
            Control::Heal { from, to } => Deed::Heal(host(from)?, host(to)?),
            Control::Kill { node } => Deed::Kill(host(node)?),
            Control::Freeze { node } => Deed::Freeze(host(node)?),
            Control::Resume { node } => Deed::Resume(host(node)?),
            Control::RestartNode { node } => Deed::RestartNode(host(node)?),
            Control::Load { .. }
            | Control::Seek { .. }
            | Control::StepBack {}
            | Control::Speed { .. }
            | Control::Pause { .. }
            | Control::Observe { .. }
            | Control::SaveTest {} => unreachable!("the player handles this control"),
        };
        self.add(deed)
    }
}
