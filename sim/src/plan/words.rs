//! Human-readable descriptions of the steps of a plan.

use std::fmt;

use crate::base::network::topology::Topology;
use crate::plan::{Action, ClientRequest, Fault, ServiceCondition, StoreCondition};

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (host, request) = match self {
            Self::ClientRequest { host, client_request } => (host, client_request),
            Self::Fault(fault) => return fault.fmt(f),
        };
        match request {
            ClientRequest::Client { client, .. } => write!(f, "{host} runs client {client}"),
            ClientRequest::Leave => write!(f, "{host} leaves"),
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Kill(host) => write!(f, "{host} is killed"),
            Self::CrashSilently(host) => write!(f, "{host} loses its power"),
            Self::Boot(host) => write!(f, "{host} starts"),
            Self::Restart(host) => write!(f, "{host} is killed, and starts again"),
            Self::Pause(host) => write!(f, "{host} freezes"),
            Self::Thaw(host) => write!(f, "{host} resumes"),
            Self::Cut(shape) => write!(f, "a cut begins: {shape}"),
            Self::Disconnect(shape) => write!(f, "a cut begins, and ends its sessions: {shape}"),
            Self::Restore(shape) => write!(f, "a cut ends: {shape}"),
            Self::Heal(a, b) => write!(f, "the link between {a} and {b} heals"),
            Self::SetNetwork(of) => {
                let delay = of.delay + of.jitter;
                let loss = of.loss_per_mille;
                write!(f, "all links take up to {delay:?}, and lose {loss} of 1,000 frames")
            }
            Self::ResetNetwork => f.write_str("all links have their first quality again"),
            Self::BulkLag(a, b, 0) => write!(f, "messages from {a} to {b} no longer lag"),
            Self::BulkLag(a, b, ms) => {
                write!(f, "messages from {a} to {b} lag {ms} ms behind heartbeats")
            }
            Self::BreakSession(a, b) => write!(f, "the session of {a} and {b} breaks"),
            Self::WallOffset(host, ms) => write!(f, "the wall clock of {host} is off by {ms:+} ms"),
            Self::Store(host, condition) => {
                let whom = host.map_or("all nodes".to_owned(), String::from);
                match condition {
                    StoreCondition::Fine => write!(f, "the store works for {whom}"),
                    StoreCondition::Down => write!(f, "the store is down for {whom}"),
                    StoreCondition::Slow(ms) => write!(f, "the store takes {ms} ms for {whom}"),
                    StoreCondition::Mute => write!(f, "the store's answers to {whom} are lost"),
                    StoreCondition::ReadOnly => write!(f, "the store is read-only for {whom}"),
                    StoreCondition::Flaky(percent) => {
                        write!(f, "{percent} % of store operations fail or stall for {whom}")
                    }
                }
            }
            Self::EraseDisk(host) => write!(f, "{host} gets an empty disk"),
            Self::Services(condition) => match condition {
                ServiceCondition::Fine => f.write_str("outside services work"),
                ServiceCondition::Down => f.write_str("outside services are down"),
                ServiceCondition::Slow(ms) => write!(f, "outside services lag by up to {ms} ms"),
                ServiceCondition::Mute => f.write_str("the answers of outside services are lost"),
                ServiceCondition::Flaky => f.write_str("outside services fail or stall at random"),
            },
            Self::CutOutside(host, name) => write!(f, "{host} is cut off from {name}"),
            Self::HealOutside(host, name) => write!(f, "{host} reaches {name} again"),
            Self::Deploy(host, release) => write!(f, "{host} leaves, and starts release {release}"),
        }
    }
}

impl fmt::Display for Topology {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Split { left, right } => write!(f, "between {left:?} and {right:?}"),
            Self::BrokenLink { a, b } => write!(f, "between {a} and {b}"),
            Self::OneWay { from, to } => write!(f, "from {from:?} to {to:?}"),
            Self::Isolated => f.write_str("each machine is alone"),
            Self::Bridge { bridge } => write!(f, "only {bridge} reaches both halves"),
            Self::Star { centre } => write!(f, "each machine reaches only {centre}"),
            Self::Ring => f.write_str("the machines form a ring"),
            Self::Line => f.write_str("the machines form a line"),
            Self::MajoritiesRing => f.write_str("each machine hears another majority"),
        }
    }
}
