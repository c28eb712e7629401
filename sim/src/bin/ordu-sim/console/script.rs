//! The description of a simulated run: its cluster and its timed steps.
//!
//! The text `7.3.12.eventual.9000_1500.cut.n1.n2` stands for seed 7, 3 nodes and 12 children at
//! 9,000 ms, with one step at 1,500 ms. It needs no escapes in a URL.

use std::fmt;

use ordu_console::model::{ApiError, ErrorCode};
use ordu_core::{Mode, Quorum};
use ordu_sim::Host;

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
    pub(super) seed: u64,
    pub(super) nodes: u16,
    pub(super) children: u16,
    pub(super) mode: Mode,
    /// The steps in order, each with the milliseconds since all children have started.
    pub(super) steps: Vec<(u64, Deed)>,
}

/// A fault, a repair or a request. A request goes to its first machine.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Deed {
    Cut(Host, Host),
    CutOneWay(Host, Host),
    Heal(Host, Host),
    Kill(Host),
    Freeze(Host),
    Resume(Host),
    RestartNode(Host),
    /// Only the test of an incident has this step, so the text of a script cannot contain it.
    Leave(Host),
    Restart(Host, u16),
    Release(Host, u16),
    Drain(Host, Host),
    Cordon(Host, Host),
    Uncordon(Host, Host),
    PauseMoves(Host),
    ResumeMoves(Host),
}

pub(super) fn invalid(text: impl ToString) -> ApiError {
    ApiError::new(ErrorCode::BadRequest, text)
}

impl PlayScript {
    /// Returns a script without steps.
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
            let step = script.parse_step(&words);
            let wrong = || invalid(format!("step {number} of the script is invalid"));
            script.steps.push(step.ok_or_else(wrong)?);
        }
        Ok((script, now))
    }

    fn parse_step(&self, words: &[&str]) -> Option<(u64, Deed)> {
        let [time, verb, first, rest @ ..] = words else { return None };
        let time = time.parse().ok().filter(|time| (self.end()..=TIME_MAX_MS).contains(time))?;
        let host = self.host(first).ok()?;
        let other = |word| self.host(word).ok();
        let child = |word: &str| word.parse().ok().filter(|number| *number < self.children);
        let deed = match (*verb, rest) {
            ("cut", [to]) => Deed::Cut(host, other(to)?),
            ("cut-one-way", [to]) => Deed::CutOneWay(host, other(to)?),
            ("heal", [to]) => Deed::Heal(host, other(to)?),
            ("kill", []) => Deed::Kill(host),
            ("freeze", []) => Deed::Freeze(host),
            ("resume", []) => Deed::Resume(host),
            ("restart-node", []) => Deed::RestartNode(host),
            ("restart", [number]) => Deed::Restart(host, child(number)?),
            ("release", [number]) => Deed::Release(host, child(number)?),
            ("drain", [node]) => Deed::Drain(host, other(node)?),
            ("cordon", [node]) => Deed::Cordon(host, other(node)?),
            ("uncordon", [node]) => Deed::Uncordon(host, other(node)?),
            ("pause-moves", []) => Deed::PauseMoves(host),
            ("resume-moves", []) => Deed::ResumeMoves(host),
            _ => return None,
        };
        Some((time, deed))
    }

    /// Returns the text of this script, which shows the time `now`.
    pub(super) fn text(&self, now: u64) -> String {
        let Self { seed, nodes, children, .. } = self;
        let mode = MODES.iter().find(|(_, mode)| *mode == self.mode).map_or("", |(name, _)| name);
        let steps: String = self.steps.iter().map(|(at, deed)| format!("_{at}.{deed}")).collect();
        format!("{seed}.{nodes}.{children}.{mode}.{now}{steps}")
    }

    /// Returns the time of the last step.
    pub(super) fn end(&self) -> u64 {
        self.steps.last().map_or(0, |(time, _)| *time)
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

    /// Returns the number of machines that grant leases, if the mode needs voters.
    pub(super) fn voters(&self) -> u16 {
        self.nodes.min(5)
    }
}

impl Deed {
    /// Returns the step in words.
    pub(super) fn describe(self) -> String {
        match self {
            Self::Cut(a, b) => format!("cut the link between {a} and {b}"),
            Self::CutOneWay(from, to) => format!("cut the link from {from} to {to}"),
            Self::Heal(a, b) => format!("healed the link between {a} and {b}"),
            Self::Kill(host) => format!("killed {host}"),
            Self::Freeze(host) => format!("froze {host}"),
            Self::Resume(host) => format!("resumed {host}"),
            Self::RestartNode(host) => format!("restarted {host}"),
            Self::Leave(host) => format!("asked {host} to leave"),
            Self::Restart(host, child) => format!("asked {host} to restart child/{child}"),
            Self::Release(host, child) => format!("asked {host} to release child/{child}"),
            Self::Drain(host, node) => format!("asked {host} to drain {node}"),
            Self::Cordon(host, node) => format!("asked {host} to cordon {node}"),
            Self::Uncordon(host, node) => format!("asked {host} to remove the cordon of {node}"),
            Self::PauseMoves(host) => format!("asked {host} to pause moves"),
            Self::ResumeMoves(host) => format!("asked {host} to resume moves"),
        }
    }
}

impl fmt::Display for Deed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cut(a, b) => write!(f, "cut.{a}.{b}"),
            Self::CutOneWay(from, to) => write!(f, "cut-one-way.{from}.{to}"),
            Self::Heal(a, b) => write!(f, "heal.{a}.{b}"),
            Self::Kill(host) => write!(f, "kill.{host}"),
            Self::Freeze(host) => write!(f, "freeze.{host}"),
            Self::Resume(host) => write!(f, "resume.{host}"),
            Self::RestartNode(host) => write!(f, "restart-node.{host}"),
            Self::Leave(host) => write!(f, "leave.{host}"),
            Self::Restart(host, child) => write!(f, "restart.{host}.{child}"),
            Self::Release(host, child) => write!(f, "release.{host}.{child}"),
            Self::Drain(host, node) => write!(f, "drain.{host}.{node}"),
            Self::Cordon(host, node) => write!(f, "cordon.{host}.{node}"),
            Self::Uncordon(host, node) => write!(f, "uncordon.{host}.{node}"),
            Self::PauseMoves(host) => write!(f, "pause-moves.{host}"),
            Self::ResumeMoves(host) => write!(f, "resume-moves.{host}"),
        }
    }
}

/// The faults that a sequence of steps leaves behind.
#[derive(Default)]
pub(super) struct Damage {
    /// The links that are cut, as sender and receiver.
    pub(super) cut: Vec<(Host, Host)>,
    pub(super) frozen: Vec<Host>,
    /// The nodes that were killed or asked to leave.
    pub(super) gone: Vec<Host>,
    pub(super) cordoned: Vec<Host>,
}

impl Damage {
    /// Returns why `deed` is impossible after the earlier steps.
    pub(super) fn check(&self, deed: Deed) -> Result<(), String> {
        let (host, must_be_frozen) = match deed {
            Deed::Cut(a, b) | Deed::CutOneWay(a, b) | Deed::Heal(a, b) if a == b => {
                return Err("a link needs two different nodes".to_owned());
            }
            Deed::Cut(..) | Deed::CutOneWay(..) | Deed::Heal(..) | Deed::RestartNode(_) => {
                return Ok(());
            }
            Deed::Kill(host) => (host, None),
            Deed::Resume(host) => (host, Some(true)),
            Deed::Freeze(host)
            | Deed::Leave(host)
            | Deed::Restart(host, _)
            | Deed::Release(host, _)
            | Deed::Drain(host, _)
            | Deed::Cordon(host, _)
            | Deed::Uncordon(host, _)
            | Deed::PauseMoves(host)
            | Deed::ResumeMoves(host) => (host, Some(false)),
        };
        match (must_be_frozen, self.frozen.contains(&host)) {
            _ if self.gone.contains(&host) => Err(format!("{host} does not run; restart it")),
            (Some(true), false) => Err(format!("{host} is not frozen")),
            (Some(false), true) => Err(format!("{host} is frozen; resume it")),
            _ => Ok(()),
        }
    }

    pub(super) fn record(&mut self, deed: Deed) {
        match deed {
            Deed::Cut(a, b) => self.cut.extend([(a, b), (b, a)]),
            Deed::CutOneWay(from, to) => self.cut.push((from, to)),
            Deed::Heal(a, b) => self.cut.retain(|link| ![(a, b), (b, a)].contains(link)),
            Deed::Freeze(host) => self.frozen.push(host),
            Deed::Kill(host) | Deed::Leave(host) => {
                self.frozen.retain(|other| *other != host);
                self.gone.push(host);
            }
            Deed::Resume(host) | Deed::RestartNode(host) => {
                self.frozen.retain(|other| *other != host);
                self.gone.retain(|other| *other != host);
            }
            Deed::Drain(_, node) | Deed::Cordon(_, node) if !self.cordoned.contains(&node) => {
                self.cordoned.push(node);
            }
            // A request can fail, so a cordon counts until the end.
            Deed::Drain(..) | Deed::Cordon(..) | Deed::Uncordon(..) => {}
            Deed::Restart(..) | Deed::Release(..) | Deed::PauseMoves(_) | Deed::ResumeMoves(_) => {}
        }
        self.cut.sort_unstable();
        self.cut.dedup();
    }
}
