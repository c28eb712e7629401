//! Lets the time of a stage pass, and answers the requests of the console.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use ordu_console::Source;
use ordu_console::convert::{self, ScopeNames};
use ordu_console::model::{
    Action, ApiError, ChildDetail, Control, ErrorCode, NameQuery, Names, Outcome, Plan, Snapshot,
};
use ordu_core::{ChildId, Node, NodeId};
use tokio::sync::{Mutex, Notify, oneshot};
use tokio::time::MissedTickBehavior;

use crate::console::stage::Stage;

/// The real time between two advances. A machine that needs longer plays more slowly.
const TICK_MS: u32 = 100;
/// The range of speeds. It limits the work of one tick.
const SPEED_MIN: f64 = 0.01;
const SPEED_MAX: f64 = 100.0;
const STEP_BACK_MS: u64 = 1_000;
/// The controls that all stages support.
const CONTROLS: [&str; 6] = ["seek", "step_back", "speed", "pause", "observe", "save_test"];

/// A stage and the speed of its time.
pub(super) struct Player {
    stage: Box<dyn Stage>,
    scopes: ScopeNames,
    speed: f64,
    is_paused: bool,
}

impl Player {
    pub(super) fn new(stage: Box<dyn Stage>, scopes: ScopeNames, is_paused: bool) -> Self {
        Self { stage, scopes, speed: 1.0, is_paused }
    }

    /// Lets the time of one tick pass. Returns whether time continues.
    fn tick(&mut self) -> bool {
        if !self.is_paused {
            let time = self.stage.now() + (self.speed * f64::from(TICK_MS)).round() as u64;
            // This also pauses if the stage panics.
            self.is_paused = true;
            self.is_paused = self.stage.go_to(time).is_err() || self.stage.now() < time;
        }
        !self.is_paused
    }

    fn machine(&self) -> Result<&Node, ApiError> {
        self.stage.machine().ok_or_else(|| ApiError::new(ErrorCode::Unavailable, "no node runs"))
    }

    fn snapshot(&self) -> Snapshot {
        let read = |machine| convert::snapshot(machine, &self.scopes);
        let mut snapshot = self.stage.machine().map(read).unwrap_or_default();
        snapshot.time_ms = self.stage.now();
        snapshot.can = CONTROLS.map(String::from).into();
        self.stage.with_timeline(&mut |timeline| snapshot.events = timeline.events());
        let controls = snapshot.controls.get_or_insert_default();
        (controls.start_ms, controls.end_ms) = self.stage.range();
        (controls.speed, controls.paused) = (self.speed, self.is_paused);
        self.stage.complete(&mut snapshot);
        snapshot
    }

    fn child(&self, child: ChildId) -> Result<ChildDetail, ApiError> {
        let mut detail = convert::child(self.machine()?, &self.scopes, child)?;
        self.stage.with_timeline(&mut |timeline| detail.history = timeline.history(child));
        detail.state_note = Some("only a live node can inspect a process".to_owned());
        Ok(detail)
    }

    fn control(&mut self, control: Control) -> Result<Outcome, ApiError> {
        let (start, end) = self.stage.range();
        let invalid = |text: String| Err(ApiError::new(ErrorCode::BadRequest, text));
        match control {
            Control::Seek { time_ms } if (start..=end).contains(&time_ms) => {
                self.stage.go_to(time_ms)?;
            }
            Control::Seek { .. } => return invalid(format!("the time must be {start} to {end}")),
            Control::StepBack => {
                self.is_paused = true;
                self.stage.go_to(self.stage.now().saturating_sub(STEP_BACK_MS).max(start))?;
            }
            Control::Speed { speed } if (SPEED_MIN..=SPEED_MAX).contains(&speed) => {
                self.speed = speed;
            }
            Control::Speed { .. } => {
                return invalid(format!("the speed must be {SPEED_MIN} to {SPEED_MAX}"));
            }
            Control::Pause { paused } => self.is_paused = paused,
            Control::Observe { node } => self.stage.observe(&node)?,
            Control::SaveTest => {
                let file = self.stage.test()?;
                let mut outcome = Outcome::new(format!("created the test {}", file.name));
                outcome.file = Some(file);
                return Ok(outcome);
            }
            Control::Load { .. } => {
                self.stage.control(control)?;
                self.is_paused = true;
            }
            Control::Cut { .. }
            | Control::Heal { .. }
            | Control::Kill { .. }
            | Control::Freeze { .. }
            | Control::Resume { .. }
            | Control::RestartNode { .. } => return self.stage.control(control).map(Outcome::new),
        }
        Ok(Outcome::new(self.stage.position()))
    }
}

/// A player as a source of the console. Its work runs on a thread that may block.
pub(super) struct Playback {
    player: Arc<Mutex<Player>>,
    version: Arc<AtomicU64>,
    /// Signals that time may have to continue.
    controlled: Arc<Notify>,
}

type Job = Box<dyn FnOnce(&mut Player) + Send>;

impl Playback {
    pub(super) fn new(player: Player) -> Self {
        let player = Arc::new(Mutex::new(player));
        Self { player, version: Arc::default(), controlled: Arc::default() }
    }

    /// Lets time pass. While time stands still, no timer runs.
    pub(super) async fn run(&self) -> Infallible {
        let mut ticks = tokio::time::interval(Duration::from_millis(TICK_MS.into()));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let continues = self.ask(|player| Ok(player.tick())).await;
            self.version.fetch_add(1, Ordering::Relaxed);
            if continues != Ok(true) {
                self.controlled.notified().await;
            }
        }
    }

    /// Starts `job` after all earlier ones.
    async fn start(&self, job: Job) {
        let mut player = Arc::clone(&self.player).lock_owned().await;
        tokio::task::spawn_blocking(move || job(&mut player));
    }

    async fn ask<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Player) -> Result<T, ApiError> + Send + 'static,
    ) -> Result<T, ApiError> {
        let (sender, answer) = oneshot::channel();
        self.start(Box::new(move |player| drop(sender.send(work(player))))).await;
        let panicked = "the simulator panicked; its output has the details";
        answer.await.unwrap_or_else(|_| Err(ApiError::new(ErrorCode::Unavailable, panicked)))
    }

    /// Returns a function that announces a change. A job calls it, because a job outlives a
    /// request that its client has dropped.
    fn announcer(&self) -> impl FnOnce() + use<> {
        let (version, controlled) = (Arc::clone(&self.version), Arc::clone(&self.controlled));
        move || {
            version.fetch_add(1, Ordering::Relaxed);
            controlled.notify_one();
        }
    }
}

#[async_trait]
impl Source for Playback {
    fn version(&self) -> u64 {
        self.version.load(Ordering::Relaxed)
    }

    async fn snapshot(&self) -> Result<Snapshot, ApiError> {
        self.ask(|player| Ok(player.snapshot())).await
    }

    async fn child(&self, child: ChildId) -> Result<ChildDetail, ApiError> {
        self.ask(move |player| player.child(child)).await
    }

    async fn names(&self, query: NameQuery) -> Result<Names, ApiError> {
        self.ask(move |player| convert::names(player.machine()?, &player.scopes, &query)).await
    }

    async fn plan(&self, supervisor: String, without: Option<NodeId>) -> Result<Plan, ApiError> {
        self.ask(move |player| {
            convert::plan(player.machine()?, &player.scopes, &supervisor, without.as_ref())
        })
        .await
    }

    async fn act(&self, action: Action) -> Result<Outcome, ApiError> {
        let announce = self.announcer();
        self.ask(move |player| {
            announce();
            player.stage.act(action).map(Outcome::new)
        })
        .await
    }

    async fn control(&self, control: Control) -> Result<Outcome, ApiError> {
        let announce = self.announcer();
        self.ask(move |player| {
            announce();
            player.control(control)
        })
        .await
    }
}
