//! Entities that list unique tokens, and callers that record what they observe.
//!
//! An entity has its list three times: in its plain state, in a log and in a map. Each read takes
//! one of these, and followers report the log.

use std::collections::BTreeMap;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::time::Duration;

use ordu::{EntityError, Later, Log, Map, Node, NodeBuilder, SubscribeError, Turn};
use serde::{Deserialize, Serialize};

use super::history::{Action, BEATS, Event, KEYS, Outcome, Request, Token};
use super::{RECOVERY, Workload};

type Load = super::Load<Event>;

/// Calls within one such period share their id, on all nodes.
const ID_PERIOD: Duration = Duration::from_millis(700);

#[derive(Default, Deserialize, Serialize)]
struct List {
    tokens: Vec<Token>,
    log: Log<Token>,
    /// The first tokens by their index. Only some turns bring it up to date.
    map: Map<usize, Token>,
    sleeps: u32,
    /// How many periods each periodic timer has counted.
    periods: BTreeMap<u64, u64>,
}

#[ordu::entity(kind = "list", env = Arc<Load>)]
impl List {
    /// Some sleeps write, and so race with the next wake.
    #[ordu(stop)]
    fn sleep(&mut self) {
        self.sleeps += u32::from(self.tokens.len() % 3 == 1);
    }

    fn read(&self) -> Outcome {
        Outcome::List(self.tokens.clone())
    }

    fn read_later(&self) -> Later<Outcome> {
        Later::new(std::future::ready(self.read()))
    }

    async fn read_log(&self) -> Outcome {
        let entries = self.log.latest(usize::MAX).await;
        Outcome::List(entries.into_iter().map(|(_, token)| token).collect())
    }

    async fn read_map(&self) -> Outcome {
        let entries = self.map.iter().rev().take(usize::MAX).await;
        let first = entries.into_iter().rev().map(|(_, token)| token);
        Outcome::List(first.chain(self.tokens[self.map.len() as usize..].iter().copied()).collect())
    }

    fn log(&self) -> &Log<Token> {
        &self.log
    }

    async fn show(&self, key: u64, cx: &Turn<Self>) -> Outcome {
        let call = list(cx.node(), KEYS).see(key, self.tokens.clone());
        drop(call.timeout(Duration::from_millis(100)).await);
        self.read()
    }

    fn see(&self, key: u64, tokens: Vec<Token>, cx: &Turn<Self>) {
        cx.env().record(Event::Output(key, tokens));
    }

    async fn append(&mut self, request: Request, cx: &mut Turn<Self>) -> Outcome {
        let Request { key, number, action } = request;
        self.push(request.token());
        if number.is_multiple_of(23) {
            self.map.clear();
        } else if number.is_multiple_of(3) {
            let missing = self.tokens.iter().copied().enumerate().skip(self.map.len() as usize);
            self.map.extend(missing).await;
        }
        if matches!(action, Action::Arm | Action::Panic) && number % 2 == 1 {
            let period_ms = 100 + number % 700;
            let beat = cx.handle().beat(number, cx.wall_time().as_millis(), period_ms);
            cx.set_periodic_timer(&number.to_string(), Duration::from_millis(period_ms), beat);
        } else if matches!(action, Action::Arm | Action::Panic) {
            let ring = cx.handle().ring(number, cx.wall_time().as_millis() + 300);
            cx.set_timer(&number.to_string(), Duration::from_millis(number % 1_500), ring);
        }
        if matches!(action, Action::Tell | Action::Panic) {
            let message = list(cx.node(), request.receiver()).receive(request, self.tokens.clone());
            cx.send(message);
            let groups = cx.node().groups();
            drop(groups.publish_at_most_once("lists", &(key, &self.tokens)).await);
        }
        if action == Action::Panic {
            // This panic prints nothing.
            resume_unwind(Box::new("on demand"));
        }
        if number.is_multiple_of(5) {
            cx.go_to_sleep();
        }
        if number.is_multiple_of(7) { self.read_log().await } else { self.read() }
    }

    fn receive(&mut self, cause: Request, tokens: Vec<Token>, cx: &Turn<Self>) {
        self.see(cause.key, tokens, cx);
        self.push(Token::Sent(cause.number));
    }

    fn ring(&mut self, number: u64, fails_until_ms: u64, cx: &Turn<Self>) {
        self.push(Token::Fired(number));
        if cx.wall_time().as_millis() < fails_until_ms {
            cx.fail("on demand");
        }
    }

    fn beat(&mut self, number: u64, set_ms: u64, period_ms: u64, cx: &mut Turn<Self>) {
        let periods = self.periods.entry(number).or_default();
        *periods += 1 + cx.missed_periods();
        let due = set_ms + *periods * period_ms;
        let now = cx.wall_time().as_millis();
        // On a real machine, any time can pass between the firing and this line.
        if now < due || cx.env().runtime.is_simulated() && due + period_ms + 1 < now {
            self.push(Token::Miscounted(number));
        }
        let is_new = |token: &Token| !self.tokens.contains(token);
        let beat = (0..BEATS).map(|index| Token::Beat(number, index)).find(is_new);
        self.push(beat.unwrap_or(Token::Fired(number)));
        if beat.is_none() {
            cx.cancel_timer(&number.to_string());
        }
        if now < set_ms + 300 {
            cx.fail("on demand");
        }
    }

    fn clear(&mut self, cx: &mut Turn<Self>) -> bool {
        cx.delete();
        !self.tokens.is_empty()
    }
}

impl List {
    fn push(&mut self, token: Token) {
        self.tokens.push(token);
        self.log.append(token);
    }
}

fn list(node: &Node, key: u64) -> ListHandle {
    node.entity::<List>(key.to_string())
}

impl Workload for Load {
    fn add_entities(self: &Arc<Self>, builder: NodeBuilder) -> NodeBuilder {
        builder.entity_with::<List>(Arc::clone(self), self.draw_config())
    }

    async fn run(&self, node: &Node, pause: Duration) {
        let listen = async {
            let subscribe = node.groups().subscribe("lists").timeout(RECOVERY);
            let mut lists = subscribe.await.ok()?;
            loop {
                if let Ok((key, tokens)) = lists.next().await? {
                    self.record(Event::Output(key, tokens));
                }
            }
        };
        let caller = async || {
            while !self.is_stopped() {
                if self.below(2) == 0 {
                    self.sleep(pause * self.below(1_000) as u32 / 1_000).await;
                }
                let request = self.draw();
                let call = || self.call(node, request, Duration::from_secs(5));
                if call().await.is_err() && request.action == Action::AppendWithId {
                    drop(call().await);
                }
            }
        };
        tokio::select! {
            biased;
            Some(()) = listen => (),
            Some(()) = self.follow(node, self.host as u64 % KEYS) => (),
            _ = async { tokio::join!(caller(), caller(), caller()) } => (),
        }
    }

    /// Checks that each entity fires its timers, accepts a write, and gets its messages. No call
    /// may fail.
    async fn check_recovery(&self, node: &Node) -> Result<(), String> {
        let deadline = self.runtime.now() + RECOVERY;
        for key in 0..KEYS {
            let call = |action| {
                self.call_after_faults(node, Request { key, number: self.below(1 << 48), action })
            };
            while let Outcome::List(tokens) = call(Action::Read).await?
                && let Some(timer) = tokens.iter().find(|token| token.is_pending_in(&tokens))
            {
                if deadline < self.runtime.now() {
                    return Err(format!("the timer of {timer:?} in entity {key} never fires"));
                }
                self.sleep(Duration::from_millis(500)).await;
            }
            call(Action::Append).await?;
        }
        // The history then shows an earlier message that is lost. Entity 0 has deletions.
        for receiver in 1..KEYS {
            let mut awaited = Vec::new();
            for key in 0..KEYS {
                let number = KEYS * self.below(1 << 40) + receiver;
                self.call_after_faults(node, Request { key, number, action: Action::Tell }).await?;
                awaited.push(Token::Sent(number));
            }
            let deadline = self.runtime.now() + RECOVERY;
            let read = Request { key: receiver, number: 7, action: Action::Read };
            while let Outcome::List(tokens) = self.call_after_faults(node, read).await?
                && let Some(missing) = awaited.iter().find(|token| !tokens.contains(token))
            {
                if deadline < self.runtime.now() {
                    return Err(format!("{missing:?} never reaches entity {receiver}"));
                }
                self.sleep(Duration::from_millis(100)).await;
            }
        }
        Ok(())
    }
}

impl Load {
    /// Reports the list after each entry of its log. A skipped or repeated entry shows as a fork.
    async fn follow(&self, node: &Node, key: u64) -> Option<()> {
        loop {
            let mut subscriber = list(node, key).log();
            let mut tokens = Vec::new();
            loop {
                match subscriber.next().await? {
                    Ok((_, token)) => tokens.push(token),
                    Err(SubscribeError::Call(_)) => continue,
                    Err(SubscribeError::Position(_) | SubscribeError::Deleted) if key == 0 => break,
                    Err(_) => tokens.push(Token::Miscounted(key)),
                }
                self.record(Event::Output(key, tokens.clone()));
            }
        }
    }

    async fn call_after_faults(&self, node: &Node, request: Request) -> Result<Outcome, String> {
        let result = self.call(node, request, RECOVERY).await;
        result.map_err(|error| format!("{request:?} fails after the faults: {error}"))
    }

    fn draw(&self) -> Request {
        let key = self.below(KEYS);
        let number = self.below(1 << 48);
        // A write tells an old owner that it is fenced, so the hosts take turns in only reading.
        let only_reads = (self.clock)().as_secs() / 5 % 3 == self.host as u64;
        let action = match self.below(16) {
            _ if only_reads => Action::Read,
            0..2 => {
                let number = ((self.clock)().as_millis() / ID_PERIOD.as_millis()) as u64;
                return Request { key: number % KEYS, number, action: Action::AppendWithId };
            }
            // A delete can hide a loss, so only one entity has them.
            2..5 if key == 0 => Action::Delete,
            2..7 => Action::Append,
            7..9 => Action::Tell,
            9 => Action::Arm,
            10 => Action::Panic,
            _ => Action::Read,
        };
        Request { key, number, action }
    }

    async fn call(
        &self,
        node: &Node,
        request: Request,
        timeout: Duration,
    ) -> Result<Outcome, EntityError> {
        let list = list(node, request.key);
        let call = self.below(u64::MAX);
        self.record(Event::Begin(call, request));
        let result = match (request.action, request.number % 8) {
            (Action::Read, 0) => list.show(request.key).timeout(timeout).await,
            (Action::Read, 1) => list.read_later().timeout(timeout).await,
            (Action::Read, 2..4) => list.read_log().timeout(timeout).await,
            (Action::Read, 4..6) => list.read_map().timeout(timeout).await,
            (Action::Read, _) => list.read().timeout(timeout).await,
            (Action::Delete, 0..4) => list.clear().timeout(timeout).await.map(Outcome::Deleted),
            (Action::Delete, _) => {
                list.as_handle().delete().timeout(timeout).await.map(Outcome::Deleted)
            }
            (Action::AppendWithId, _) => {
                list.append(request)
                    .idempotency_key(request.number.to_string())
                    .timeout(timeout)
                    .await
            }
            _ => list.append(request).timeout(timeout).await,
        };
        let outcome = result.clone().unwrap_or_else(|error| match error.is_safe_to_retry() {
            true => Outcome::Refused(error.to_string()),
            false => Outcome::Unknown(error.to_string()),
        });
        self.record(Event::End(call, outcome));
        result
    }
}
