//! Lets the time of a stage pass, and answers the requests of the console.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use ordu_console::Source;
use ordu_console::convert::{self, ScopeNames};
use ordu_console::model::{
    Action, ApiError, ChildDetail, Control, ErrorCode, NameQuery, Names, Outcome, Plan, Severity,
    Snapshot,
};
use ordu_core::{ChildId, Node, NodeId};
use tokio::sync::{Mutex, Notify};
use tokio::time::MissedTickBehavior;

use crate::page::stage::{Stage, add_problem, invalid, refused, seconds};

/// The real time between two advances. A machine that needs longer plays more slowly.
const TICK_MS: u32 = 100;
/// The range of speeds. It limits the work of one tick.
const SPEED_MIN: f64 = 0.01;
const SPEED_MAX: f64 = 100.0;
const STEP_BACK_MS: u64 = 1_000;
/// The controls that all stages support.
const CONTROLS: [&str; 6] = ["seek", "step_back", "speed", "pause", "observe", "save_test"];

pub(super) struct Player {
    stage: Box<dyn Stage>,
    scopes: ScopeNames,
    speed: f64,
    is_paused: bool,
    /// The time to which a seek is on its way.
    target: Option<u64>,
    /// The number of controls and actions so far.
    requests: u64,
    signals: Arc<Signals>,
}

/// What others can learn of a player without waiting for its lock.
#[derive(Default)]
struct Signals {
    version: AtomicU64,
    /// Signals that time may have to continue.
    controlled: Notify,
}

impl Player {
    pub(super) fn new(stage: Box<dyn Stage>, scopes: ScopeNames, is_paused: bool) -> Self {
        let signals = Arc::default();
        Self { stage, scopes, speed: 1.0, is_paused, target: None, requests: 0, signals }
    }

    /// Continues a seek, or lets the time of one tick pass. Returns whether time continues.
    fn tick(&mut self) -> bool {
        if let Some(time) = self.target {
            self.is_paused |= self.seek(time).is_err();
        } else if !self.is_paused {
            let time = self.stage.now() + (self.speed * f64::from(TICK_MS)).round() as u64;
            // This also pauses if the stage panics.
            self.is_paused = true;
            let is_done = self.stage.go_to(time);
            self.is_paused = is_done.map_or(true, |is_done| is_done && self.stage.now() < time);
        }
        self.target.is_some() || !self.is_paused
    }

    /// Does one slice of a seek. An error or a panic ends the seek.
    fn seek(&mut self, time: u64) -> Result<(), ApiError> {
        self.target = None;
        self.target = (!self.stage.go_to(time)?).then_some(time);
        Ok(())
    }

    /// Cancels a seek, and returns the number of the new request. A simulation still starts its
    /// children, because its time begins after that.
    fn begin_request(&mut self) -> u64 {
        self.signals.version.fetch_add(1, Ordering::Relaxed);
        self.signals.controlled.notify_one();
        self.target = self.target.map(|_| self.stage.now());
        self.requests += 1;
        self.requests
    }

    /// Continues the seek of `request`. Returns the outcome once the seek has ended.
    fn follow(&mut self, request: u64) -> Result<Option<Outcome>, ApiError> {
        if request != self.requests {
            return Err(refused("a later request has cancelled the seek"));
        }
        if let Some(time) = self.target {
            self.seek(time)?;
        }
        Ok(self.target.is_none().then(|| Outcome::new(self.stage.position())))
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
        if let Some(time) = self.target {
            let text = format!("the run is on its way to {}; any control stops it", seconds(time));
            add_problem(&mut snapshot, Severity::Info, "seeking", text);
        }
        snapshot
    }

    fn child(&self, child: ChildId) -> Result<ChildDetail, ApiError> {
        let mut detail = convert::child(self.machine()?, &self.scopes, child)?;
        self.stage.with_timeline(&mut |timeline| detail.history = timeline.history(child));
        detail.state_note = Some("only a live node can inspect a process".to_owned());
        Ok(detail)
    }

    /// Returns no outcome if the control has begun a seek that has not ended yet.
    fn control(&mut self, control: Control) -> Result<Option<Outcome>, ApiError> {
        let seeks =
            matches!(control, Control::Seek { .. } | Control::StepBack {} | Control::Load { .. });
        let (start, end) = self.stage.range();
        let invalid = |text: String| Err(invalid(text));
        match control {
            Control::Seek { time_ms } if (start..=end).contains(&time_ms) => {
                self.seek(time_ms)?;
            }
            Control::Seek { .. } => return invalid(format!("the time must be {start} to {end}")),
            Control::StepBack {} => {
                self.is_paused = true;
                self.seek(self.stage.now().saturating_sub(STEP_BACK_MS).max(start))?;
            }
            Control::Speed { speed } if (SPEED_MIN..=SPEED_MAX).contains(&speed) => {
                self.speed = speed;
            }
            Control::Speed { .. } => {
                return invalid(format!("the speed must be {SPEED_MIN} to {SPEED_MAX}"));
            }
            Control::Pause { paused } => self.is_paused = paused,
            Control::Observe { node } => self.stage.observe(&node)?,
            Control::SaveTest {} => {
                let file = self.stage.test()?;
                let mut outcome = Outcome::new(format!("created the test {}", file.name));
                outcome.file = Some(file);
                return Ok(Some(outcome));
            }
            Control::Load { script } => {
                self.target = Some(self.stage.load(&script)?);
                self.is_paused = true;
            }
            Control::Cut { .. }
            | Control::Heal { .. }
            | Control::Kill { .. }
            | Control::Freeze { .. }
            | Control::Resume { .. }
            | Control::RestartNode { .. } => {
                return self.stage.control(control).map(Outcome::new).map(Some);
            }
        }
        Ok((!seeks || self.target.is_none()).then(|| Outcome::new(self.stage.position())))
    }
}

/// A player as a source of the console. Its work runs on a thread that may block.
pub(super) struct Playback {
    player: Arc<Mutex<Player>>,
    signals: Arc<Signals>,
}

impl Playback {
    pub(super) fn new(player: Player) -> Self {
        Self { signals: Arc::clone(&player.signals), player: Arc::new(Mutex::new(player)) }
    }

    /// Lets time pass. While time stands still, no timer runs.
    pub(super) async fn run(&self) -> Infallible {
        let mut ticks = tokio::time::interval(Duration::from_millis(TICK_MS.into()));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let continues = self.ask(|player| Ok(player.tick())).await;
            self.signals.version.fetch_add(1, Ordering::Relaxed);
            if continues != Ok(true) {
                self.signals.controlled.notified().await;
            }
        }
    }

    /// Runs `work` after all earlier work. It continues if the client drops its request.
    async fn ask<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Player) -> Result<T, ApiError> + Send + 'static,
    ) -> Result<T, ApiError> {
        let mut player = Arc::clone(&self.player).lock_owned().await;
        let answer = tokio::task::spawn_blocking(move || work(&mut player)).await;
        let panicked = "the simulator panicked; its output has the details";
        answer.unwrap_or_else(|_| Err(ApiError::new(ErrorCode::Unavailable, panicked)))
    }
}

#[async_trait]
impl Source for Playback {
    fn version(&self) -> u64 {
        self.signals.version.load(Ordering::Relaxed)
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

    async fn plan(
        &self,
        supervisor: Option<String>,
        without: Option<NodeId>,
    ) -> Result<Plan, ApiError> {
        self.ask(move |player| {
            let (supervisor, without) = (supervisor.as_deref(), without.as_ref());
            convert::plan(player.machine()?, &player.scopes, supervisor, without)
        })
        .await
    }

    async fn act(&self, action: Action) -> Result<Outcome, ApiError> {
        self.ask(move |player| {
            player.begin_request();
            player.stage.act(action).map(Outcome::new)
        })
        .await
    }

    async fn control(&self, control: Control) -> Result<Outcome, ApiError> {
        let begun = self.ask(move |player| Ok((player.begin_request(), player.control(control)?)));
        let (request, mut outcome) = begun.await?;
        // Other requests get their turn between two slices. If the client leaves, the ticks go on.
        loop {
            match outcome {
                Some(outcome) => return Ok(outcome),
                None => outcome = self.ask(move |player| player.follow(request)).await?,
            }
        }
    }
}
