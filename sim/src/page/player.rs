//! Plays back an incident, and answers the console's requests.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use ordu_console::Source;
use ordu_console::convert::{self, ScopeNames};
use ordu_console::model::{
    ApiError, ChildDetail, Control, ErrorCode, NameQuery, Names, Outcome, Plan, Snapshot,
};
use ordu_core::{ChildId, Node, NodeId};
use tokio::sync::{Mutex, Notify};
use tokio::time::MissedTickBehavior;

use crate::page::incident::Incident;

/// The real time between playback ticks. Playback slows down if a tick takes longer than this.
const TICK_MS: u32 = 100;
/// The range of speeds. It limits the work of one tick.
const SPEED_MIN: f64 = 0.01;
const SPEED_MAX: f64 = 100.0;
const STEP_BACK_MS: u64 = 1_000;
const CONTROLS: [&str; 5] = ["seek", "step_back", "speed", "pause", "observe"];

pub(super) struct Player {
    incident: Incident,
    scopes: ScopeNames,
    speed: f64,
    is_paused: bool,
    signals: Arc<Signals>,
}

/// Player state that can be read without taking the player's lock.
#[derive(Default)]
struct Signals {
    version: AtomicU64,
    /// Notified by each control request, because playback may have to resume.
    controlled: Notify,
}

impl Player {
    /// Returns a paused player.
    pub(super) fn new(incident: Incident, scopes: ScopeNames) -> Self {
        Self { incident, scopes, speed: 1.0, is_paused: true, signals: Arc::default() }
    }

    /// Advances playback by one tick. Returns whether it is still playing.
    fn tick(&mut self) -> bool {
        if !self.is_paused {
            let time = self.incident.now() + (self.speed * f64::from(TICK_MS)).round() as u64;
            // This also pauses if the replay panics.
            self.is_paused = true;
            self.is_paused = self.incident.go_to(time).is_err() || self.incident.now() < time;
        }
        !self.is_paused
    }

    fn machine(&self) -> Result<&Node, ApiError> {
        self.incident.machine().ok_or_else(|| ApiError::new(ErrorCode::Unavailable, "no node runs"))
    }

    fn snapshot(&self) -> Snapshot {
        let read = |machine| convert::snapshot(machine, &self.scopes);
        let mut snapshot = self.incident.machine().map(read).unwrap_or_default();
        snapshot.time_ms = self.incident.now();
        snapshot.can = CONTROLS.map(String::from).into();
        if let Some(timeline) = self.incident.timeline() {
            snapshot.events = timeline.events();
        }
        let controls = snapshot.controls.get_or_insert_default();
        (controls.start_ms, controls.end_ms) = self.incident.range();
        controls.speed = self.speed;
        controls.paused = self.is_paused;
        self.incident.complete(&mut snapshot);
        snapshot
    }

    fn child(&self, child: ChildId) -> Result<ChildDetail, ApiError> {
        let mut detail = convert::child(self.machine()?, &self.scopes, child)?;
        if let Some(timeline) = self.incident.timeline() {
            detail.history = timeline.history(child);
        }
        detail.state_note = Some("only a live node can inspect a process".to_owned());
        Ok(detail)
    }

    fn control(&mut self, control: Control) -> Result<Outcome, ApiError> {
        self.signals.version.fetch_add(1, Ordering::Relaxed);
        self.signals.controlled.notify_one();
        let (start, end) = self.incident.range();
        let invalid = |text: String| Err(ApiError::new(ErrorCode::BadRequest, text));
        match control {
            Control::Seek { time_ms } if (start..=end).contains(&time_ms) => {
                self.incident.go_to(time_ms)?;
            }
            Control::Seek { .. } => return invalid(format!("the time must be {start} to {end}")),
            Control::StepBack {} => {
                self.is_paused = true;
                self.incident.go_to(self.incident.now().saturating_sub(STEP_BACK_MS).max(start))?;
            }
            Control::Speed { speed } if (SPEED_MIN..=SPEED_MAX).contains(&speed) => {
                self.speed = speed;
            }
            Control::Speed { .. } => {
                return invalid(format!("the speed must be {SPEED_MIN} to {SPEED_MAX}"));
            }
            Control::Pause { paused } => self.is_paused = paused,
            Control::Observe { node } => self.incident.observe(&node)?,
        }
        Ok(Outcome::new(self.incident.position()))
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

    /// Drives playback. No timer runs while the player is paused.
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
            let supervisor = supervisor.as_deref();
            let without = without.as_ref();
            convert::plan(player.machine()?, &player.scopes, supervisor, without)
        })
        .await
    }

    async fn control(&self, control: Control) -> Result<Outcome, ApiError> {
        self.ask(move |player| player.control(control)).await
    }
}
