//! Infers the faults of an incident from what its nodes have heard.
//!
//! Members send heartbeats on all links, so each silence has a cause. The causes are tried in this
//! order: a node froze, restarted, left or died; else the link was cut. Times are milliseconds.

use std::collections::{BTreeMap, BTreeSet};

use ordu_core::{
    ClaimKey, Config, Event, Incarnation, Input, MemberStatus, MemberView, Node, NodeId, Output,
    Scope, ViewChange,
};

use crate::base::host::Host;
use crate::page::script::cut;
use crate::plan::{Action, ClientRequest, Step};

/// The end of a span that lasts beyond the dumps.
const NEVER: u64 = u64::MAX;
/// The time before the first step.
const LEAD_MS: u64 = 1_000;

#[derive(Clone, Copy)]
struct Span {
    begin: u64,
    end: u64,
}

impl Span {
    fn overlap(self, other: Self) -> Option<Self> {
        let (begin, end) = (self.begin.max(other.begin), self.end.min(other.end));
        (begin <= end).then_some(Self { begin, end })
    }

    fn contains(self, time: u64) -> bool {
        (self.begin..=self.end).contains(&time)
    }

    fn length(self) -> u64 {
        self.end - self.begin
    }
}

/// What one dump shows of faults.
pub(super) struct Evidence {
    pub(super) node: NodeId,
    pub(super) start: u64,
    pub(super) end: u64,
    pub(super) timeout: u64,
    /// The supervisor of the first child that ran twice.
    pub(super) conflict: Option<Scope>,
    /// The longest silence that is not a fault.
    patience: u64,
    /// When the node handled no input at all.
    stalls: Vec<Span>,
    peers: BTreeMap<NodeId, Acquaintance>,
}

/// What a dump shows of another member.
#[derive(Default)]
struct Acquaintance {
    incarnation: Option<Incarnation>,
    /// The time of the last direct message.
    heard: Option<u64>,
    /// The time of the last direct message before the last session closed.
    heard_before_close: Option<u64>,
    silences: Vec<Span>,
    /// From the last message of an incarnation to the news of the next one.
    restarts: Vec<Span>,
    /// When the member was declared down.
    downs: Vec<u64>,
    /// When the member began to leave.
    leaves: Vec<u64>,
}

impl Evidence {
    /// Returns the evidence before the first input, which `node` handles at the time `start`.
    pub(super) fn new(config: &Config, node: &Node, start: u64) -> Self {
        let millis = |time: std::time::Duration| u64::from(time.as_millis() as u32);
        let timeout = millis(config.failure_timeout);
        let mut evidence = Self {
            node: config.id.clone(),
            start,
            end: start,
            timeout,
            conflict: None,
            patience: timeout.min(3 * millis(config.heartbeat_interval)),
            stalls: Vec::new(),
            peers: BTreeMap::new(),
        };
        for (id, view) in node.members().filter(|(id, _)| **id != config.id) {
            let peer = evidence.peer(id);
            (peer.incarnation, peer.heard) = (Some(view.incarnation), Some(start));
        }
        evidence
    }

    pub(super) fn record(&mut self, time: u64, input: &Input, outputs: &[Output]) {
        let patience = self.patience;
        if patience < time - self.end && !self.peers.is_empty() {
            self.stalls.push(Span { begin: self.end, end: time });
        }
        self.end = time;
        if let Input::Message { from, .. } = input {
            let peer = self.peer(from);
            if let Some(begin) = peer.heard.replace(time).filter(|last| patience < time - last) {
                peer.silences.push(Span { begin, end: time });
            }
        } else if let Input::Disconnected { peer } = input {
            let peer = self.peer(peer);
            peer.heard_before_close = peer.heard;
        }
        for output in outputs {
            if let Output::View(ViewChange::Member { view: Some(view), .. }) = output {
                self.record_member(time, view);
            } else if let Output::Event(Event::MemberDown { member_id, .. }) = output {
                self.peer(member_id.node()).downs.push(time);
            } else if let Output::Event(Event::Conflict(conflict)) = output
                && let ClaimKey::Child(supervisor, _) = conflict.claim_key
            {
                self.conflict.get_or_insert(supervisor);
            }
        }
    }

    fn record_member(&mut self, time: u64, view: &MemberView) {
        if view.node == self.node {
            return;
        }
        let peer = self.peer(&view.node);
        if peer.incarnation.replace(view.incarnation).is_some_and(|old| old != view.incarnation) {
            let begin = peer.heard_before_close.take().or(peer.heard).unwrap_or(time);
            peer.restarts.push(Span { begin, end: time });
        }
        if view.status == MemberStatus::Leaving {
            peer.leaves.push(time);
        }
    }

    /// Records the silences that last until the end of the dump.
    pub(super) fn finish(&mut self) {
        for peer in self.peers.values_mut() {
            if let Some(begin) = peer.heard.filter(|last| self.patience < self.end - last) {
                peer.silences.push(Span { begin, end: NEVER });
            }
        }
    }

    fn peer(&mut self, node: &NodeId) -> &mut Acquaintance {
        self.peers.entry(node.clone()).or_default()
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Disruption {
    Freeze(Host),
    Kill(Host),
    Leave(Host),
    Cut(Host, Host),
    CutOneWay(Host, Host),
}

struct Outage {
    cause: Disruption,
    span: Span,
}

/// The dumps, and the faults that are inferred so far.
struct Inquiry<'a> {
    dumps: &'a [&'a Evidence],
    nodes: &'a [NodeId],
    outages: Vec<Outage>,
}

/// Returns all members in the order of their machines, and the steps that repeat the faults.
pub(super) fn infer(dumps: &[&Evidence]) -> (Vec<NodeId>, Vec<Step>) {
    let peers = dumps.iter().flat_map(|dump| dump.peers.keys());
    let nodes = BTreeSet::from_iter(peers.chain(dumps.iter().map(|dump| &dump.node)));
    let nodes = Vec::from_iter(nodes.into_iter().cloned());
    let mut inquiry = Inquiry { dumps, nodes: &nodes, outages: Vec::new() };
    for dump in dumps {
        inquiry.find_outages_of_nodes(dump);
    }
    for dump in dumps {
        inquiry.find_cuts(dump);
    }
    let steps = inquiry.steps();
    (nodes, steps)
}

impl Inquiry<'_> {
    fn host(&self, node: &NodeId) -> Host {
        let number = self.nodes.partition_point(|other| other <= node);
        Host::new(u16::try_from(number).unwrap_or(u16::MAX))
    }

    /// Returns whether a dump of `node` contains all of `span`.
    fn is_recorded(&self, node: &NodeId, span: Span) -> bool {
        let covers = |dump: &&Evidence| dump.start <= span.begin && span.end <= dump.end;
        self.dumps.iter().any(|dump| dump.node == *node && covers(dump))
    }

    /// Returns the time of the last sign of life of `node`.
    fn last_seen(&self, node: &NodeId) -> u64 {
        let own = self.dumps.iter().filter(|dump| dump.node == *node).map(|dump| dump.end);
        let heard = self.dumps.iter().filter_map(|dump| dump.peers.get(node)?.heard);
        own.chain(heard).max().unwrap_or(0)
    }

    /// Adds a fault. Overlapping reports of one fault leave the time that they have in common.
    fn add(&mut self, cause: Disruption, span: Span) {
        for known in &mut self.outages {
            let Some(common) = known.span.overlap(span) else { continue };
            let merged = match (known.cause, cause) {
                (known, new) if known == new => known,
                (Disruption::CutOneWay(a, b), Disruption::CutOneWay(c, d)) if (a, b) == (d, c) => {
                    Disruption::Cut(a, b)
                }
                (Disruption::Cut(a, b), Disruption::CutOneWay(c, d) | Disruption::Cut(c, d))
                | (Disruption::CutOneWay(a, b), Disruption::Cut(c, d))
                    if (a, b) == (c, d) || (a, b) == (d, c) =>
                {
                    Disruption::Cut(a, b)
                }
                _ => continue,
            };
            *known = Outage { cause: merged, span: common };
            return;
        }
        self.outages.push(Outage { cause, span });
    }

    fn find_outages_of_nodes(&mut self, dump: &Evidence) {
        for &span in &dump.stalls {
            self.add(Disruption::Freeze(self.host(&dump.node)), span);
        }
        for (node, peer) in &dump.peers {
            let (host, last) = (self.host(node), self.last_seen(node));
            let is_final = |span: &&Span| span.end == NEVER && last < span.begin + dump.patience;
            let has_left = |span: &Span| {
                let is_near = |at: &&u64| at.abs_diff(span.begin) < 10 * dump.timeout;
                peer.leaves.iter().rfind(|at| **at <= span.end && is_near(at)).copied()
            };
            for span in peer.restarts.iter().chain(peer.silences.iter().filter(is_final)) {
                match has_left(span) {
                    // A node can begin a new incarnation without a restart.
                    _ if self.is_recorded(node, *span) => {}
                    Some(begin) => self.add(Disruption::Leave(host), Span { begin, end: span.end }),
                    None => self.add(Disruption::Kill(host), *span),
                }
            }
            // A node that has just left is not silent yet.
            if let Some(&begin) = peer.leaves.last().filter(|at| last < **at + dump.patience) {
                self.add(Disruption::Leave(host), Span { begin, end: NEVER });
            }
        }
    }

    fn find_cuts(&mut self, dump: &Evidence) {
        let to = self.host(&dump.node);
        for (node, peer) in &dump.peers {
            let from = self.host(node);
            for &span in &peer.silences {
                let seen = Span { begin: span.begin, end: span.end.min(dump.end) };
                // Nodes need some time to connect again.
                let explained = self.time_out_of_service([from, to], seen);
                if 0 < explained && seen.length() <= explained + 2 * dump.patience {
                    continue;
                }
                // The way back counts as cut, unless a dump of its receiver can show that.
                let middle = seen.begin + seen.length() / 2;
                let is_recorded =
                    |node| self.is_recorded(node, Span { begin: middle, end: middle });
                if is_recorded(node) {
                    self.add(Disruption::CutOneWay(from, to), span);
                    continue;
                }
                // Members pass on heartbeats. So a member that was down reached none of those
                // that this node still heard.
                let was_down = peer.downs.iter().any(|at| span.contains(*at));
                let is_heard = |other: &Acquaintance| {
                    other.heard.is_some() && !other.silences.iter().any(|it| it.contains(middle))
                };
                let relays = dump.peers.iter().filter_map(|(id, of)| is_heard(of).then_some(id));
                let relays = relays.filter(|node| was_down && !is_recorded(node));
                let others: Vec<Host> = relays.map(|node| self.host(node)).chain([to]).collect();
                for other in others {
                    self.add(Disruption::Cut(from, other), span);
                }
            }
        }
    }

    /// Returns for how much of `span` one of `hosts` was frozen or gone.
    fn time_out_of_service(&self, hosts: [Host; 2], span: Span) -> u64 {
        let concerns = |outage: &&Outage| {
            use Disruption::{Freeze, Kill, Leave};
            matches!(outage.cause, Freeze(host) | Kill(host) | Leave(host) if hosts.contains(&host))
        };
        let outages = self.outages.iter().filter(concerns);
        outages.filter_map(|outage| outage.span.overlap(span)).map(Span::length).sum()
    }

    fn steps(&self) -> Vec<Step> {
        use crate::plan::Action::Fault;
        use crate::plan::Fault::{Boot, Heal, Kill, Pause, Thaw};

        let first = self.outages.iter().map(|outage| outage.span.begin).min().unwrap_or(0);
        let mut steps = Vec::new();
        for &Outage { cause, span } in &self.outages {
            let (begin, ends) = match cause {
                Disruption::Freeze(host) => (Fault(Pause(host)), vec![Thaw(host)]),
                Disruption::Kill(host) => (Fault(Kill(host)), vec![Boot(host)]),
                Disruption::Leave(host) => {
                    let client_request = ClientRequest::Leave;
                    (Action::ClientRequest { host, client_request }, vec![Kill(host), Boot(host)])
                }
                Disruption::Cut(a, b) => (Fault(cut(a, b, false)), vec![Heal(a, b)]),
                Disruption::CutOneWay(a, b) => (Fault(cut(a, b, true)), vec![Heal(a, b)]),
            };
            let step = |time: u64, action| Step { at_ms: time - first + LEAD_MS, action };
            steps.push(step(span.begin, begin));
            let ends = ends.into_iter().filter(|_| span.end != NEVER);
            steps.extend(ends.map(|end| step(span.end, Fault(end))));
        }
        steps.sort_by_key(|step| step.at_ms);
        steps
    }
}
