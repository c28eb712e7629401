//! A plan as a short text: its cluster and its timed steps.
//!
//! The text `7.3.12.eventual.9000_1500.cut.n1.n2` stands for seed 7, 3 nodes and 12 children at
//! 9,000 ms, with one step at 1,500 ms. It needs no escapes in a URL.

use ordu_console::model::{ApiError, ErrorCode, File};
use ordu_core::placement::Cordon;
use ordu_core::quorum::Quorum;
use ordu_core::{Mode, Restart};

use crate::base::host::{Host, N1};
use crate::base::network::topology::Topology;
use crate::page::stage::invalid;
use crate::plan::{Action, ChildAdmin, ClientRequest, Fault, Leases, Plan, Step};

/// Voters grant no leases in their first seconds.
const FIRST_START_MS: u64 = 6_000;
const START_GAP_MS: u64 = 2;
const NODES_MAX: u16 = 9;
const CHILDREN_MAX: u16 = 1_000;
pub(super) const STEPS_MAX: usize = 1_000;
/// The maximum length of a run, which limits the cost of a seek.
pub(super) const TIME_MAX_MS: u64 = 30 * 60_000;

const MODES: [(&str, Mode); 3] = [
    ("eventual", Mode::Eventual),
    ("minority", Mode::Stopping(Quorum::Uniform)),
    ("exclusive", Mode::Exclusive),
];

/// All that determines a run.
#[derive(Clone)]
pub(super) struct PlayScript {
    seed: u64,
    nodes: u16,
    children: u16,
    mode: Mode,
    /// The steps in order, each with its text. Their time begins when all children have started.
    steps: Vec<(String, Step)>,
}

impl PlayScript {
    pub(super) fn new(seed: u64, nodes: u16, children: u16, mode: &str) -> Result<Self, ApiError> {
        if !(1..=NODES_MAX).contains(&nodes) {
            return Err(invalid(format!("the number of nodes must be 1 to {NODES_MAX}")));
        }
        if CHILDREN_MAX < children {
            return Err(invalid(format!("the number of children must be at most {CHILDREN_MAX}")));
        }
        let Some(&(_, mode)) = MODES.iter().find(|(name, _)| *name == mode) else {
            return Err(invalid("the mode must be eventual, minority or exclusive"));
        };
        Ok(Self { seed, nodes, children, mode, steps: Vec::new() })
    }

    /// Returns the script in `text`, and the time that it shows.
    pub(super) fn parse(text: &str) -> Result<(Self, u64), ApiError> {
        let mut parts = text.split('_').map(|part| part.split('.').collect::<Vec<_>>());
        let malformed = || invalid("the script does not begin with SEED.NODES.CHILDREN.MODE.TIME");
        let [seed, nodes, children, mode, now] = parts.next().unwrap_or_default()[..] else {
            return Err(malformed());
        };
        let (Ok(seed), Ok(nodes), Ok(children), Ok(now @ ..=TIME_MAX_MS)) =
            (seed.parse(), nodes.parse(), children.parse(), now.parse())
        else {
            return Err(malformed());
        };
        let mut script = Self::new(seed, nodes, children, mode)?;
        for (number, words) in (1..).zip(parts) {
            if STEPS_MAX < number {
                return Err(invalid(format!("the script has more than {STEPS_MAX} steps")));
            }
            let wrong = || invalid(format!("step {number} of the script is invalid"));
            script.steps.push((words.join("."), script.parse_step(&words).ok_or_else(wrong)?));
        }
        Ok((script, now))
    }

    fn parse_step(&self, words: &[&str]) -> Option<Step> {
        let [time, verb, first, rest @ ..] = words else { return None };
        let at_ms = time.parse().ok().filter(|time| (self.end()..=TIME_MAX_MS).contains(time))?;
        let host = self.host(first).ok()?;
        let node = |word| self.host(word).ok();
        let other = |word| node(word).filter(|other| *other != host);
        let child = |word: &str| word.parse().ok().filter(|of| *of < u32::from(self.children));
        let ask = |client_request| Action::ClientRequest { host, client_request };
        let cordon = |word, cordon| Some(ask(ClientRequest::Cordon { node: node(word)?, cordon }));
        let admin = |request| ask(ClientRequest::ChildAdmin(request));
        let action = match (*verb, rest) {
            ("cut", [to]) => Action::Fault(cut(host, other(to)?, false)),
            ("cut-one-way", [to]) => Action::Fault(cut(host, other(to)?, true)),
            ("heal", [to]) => Action::Fault(Fault::Heal(host, other(to)?)),
            ("kill", []) => Action::Fault(Fault::Kill(host)),
            ("boot", []) => Action::Fault(Fault::Boot(host)),
            ("freeze", []) => Action::Fault(Fault::Pause(host)),
            ("resume", []) => Action::Fault(Fault::Thaw(host)),
            ("restart", [number]) => admin(ChildAdmin::Restart { child: child(number)? }),
            ("release", [number]) => admin(ChildAdmin::Release { child: child(number)? }),
            ("drain", [node]) => cordon(node, Some(Cordon::Drained))?,
            ("cordon", [node]) => cordon(node, Some(Cordon::Closed))?,
            ("uncordon", [node]) => cordon(node, None)?,
            ("pause-moves", []) => ask(ClientRequest::PauseMoves { is_paused: true }),
            ("resume-moves", []) => ask(ClientRequest::PauseMoves { is_paused: false }),
            _ => return None,
        };
        Some(Step { at_ms, action })
    }

    /// Adds the step in `text` at `time`, and returns its action.
    pub(super) fn push(&mut self, time: u64, text: &str) -> Result<Action, ApiError> {
        let text = format!("{time}.{text}");
        let step = self.parse_step(&Vec::from_iter(text.split('.')));
        let step = step.ok_or_else(|| invalid(format!("the step {text:?} is invalid")))?;
        self.steps.push((text, step.clone()));
        Ok(step.action)
    }

    pub(super) fn truncate(&mut self, time: u64) {
        self.steps.retain(|(_, step)| step.at_ms <= time);
    }

    pub(super) fn steps(&self) -> impl Iterator<Item = &Step> {
        self.steps.iter().map(|(_, step)| step)
    }

    pub(super) fn seed(&self) -> u64 {
        self.seed
    }

    pub(super) fn children(&self) -> u16 {
        self.children
    }

    /// Returns the plan of the script up to the time `end`.
    pub(super) fn plan(&self, end: u64) -> Plan {
        let steps = self.steps().filter(|step| step.at_ms <= end).cloned();
        plan(Plan::new(self.seed, self.nodes), self.mode, self.children, steps, end)
    }

    /// Returns the text of this script, which shows the time `now`.
    pub(super) fn text(&self, now: u64) -> String {
        let Self { seed, nodes, children, .. } = self;
        let mode = MODES.iter().find(|(_, mode)| *mode == self.mode).map_or("", |(name, _)| name);
        let steps: String = self.steps.iter().map(|(text, _)| format!("_{text}")).collect();
        format!("{seed}.{nodes}.{children}.{mode}.{now}{steps}")
    }

    /// Returns the time of the last step.
    pub(super) fn end(&self) -> u64 {
        self.steps().last().map_or(0, |step| step.at_ms)
    }

    pub(super) fn hosts(&self) -> impl Iterator<Item = Host> + use<> {
        (1..=self.nodes).map(Host::new)
    }

    /// Returns the machine with the name `node`.
    pub(super) fn host(&self, node: &str) -> Result<Host, ApiError> {
        self.hosts().find(|host| host.to_string() == node).ok_or_else(|| {
            let text = format!("unknown node {node:?}; the nodes are n1 to n{}", self.nodes);
            ApiError::new(ErrorCode::NotFound, text)
        })
    }
}

pub(super) fn cut(a: Host, b: Host, is_one_way: bool) -> Fault {
    Fault::Cut(match is_one_way {
        true => Topology::OneWay { from: vec![a], to: vec![b] },
        false => Topology::BrokenLink { a, b },
    })
}

pub(super) fn child_name(number: u32) -> String {
    format!("child/{number}")
}

/// Returns the time of a plan at which so many children have started, and the script begins.
pub(super) fn lead_ms(children: u16) -> u64 {
    FIRST_START_MS + u64::from(children) * START_GAP_MS + 1_000
}

/// Completes `plan` by the starts of counters in `mode`, and then by `steps` until `end`.
pub(super) fn plan(
    mut plan: Plan,
    mode: Mode,
    children: u16,
    steps: impl IntoIterator<Item = Step>,
    end: u64,
) -> Plan {
    let (lead_ms, tuning) = (lead_ms(children), &mut plan.setup.tuning);
    tuning.moves = Some((64, 10_000));
    let voters = plan.setup.hosts.min(5);
    tuning.leases = mode.is_exclusive().then_some(Leases { voters, ..Leases::usual() });
    tuning.quorum = if let Mode::Stopping(quorum) = mode { Some(quorum) } else { None };
    for child in 0..children.into() {
        let name = child_name(child);
        let start = ClientRequest::start(child, "counter", Restart::Permanent, Some(&name));
        let at_ms = FIRST_START_MS + u64::from(child) * START_GAP_MS;
        plan.steps.push(Step::request(at_ms, N1, start));
    }
    plan.steps.extend(steps.into_iter().map(|step| Step { at_ms: lead_ms + step.at_ms, ..step }));
    Plan { ends_ms: lead_ms + end, ..plan }
}

/// Returns `plan` as a file that `ordu-sim replay` runs.
pub(super) fn file(name: &str, plan: &Plan) -> File {
    let content = serde_json::to_string_pretty(plan).expect("a plan can be serialized");
    File { name: format!("{name}.json"), content: content + "\n" }
}
