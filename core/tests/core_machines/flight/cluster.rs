//! Nodes with flight recorders, and a scenario with children, names and conflicts.

use ordu_core::internal::hosts::{Host, Tap};
use ordu_core::internal::message::Message;
use ordu_core::internal::network::Network;
use ordu_core::{NodeId, ProcessId, Reply};

use super::*;

/// The node that is cut off when the network is split.
const ISOLATED: usize = 2;

pub(crate) type Cluster = Network<Host<Recording>>;

pub(crate) struct Recording {
    recorder: Recorder,
    /// The inputs of the node, each with its time and the outputs that it caused.
    pub(crate) steps: Vec<(Time, Input, Vec<Output>)>,
    /// Whether the states that losers send to winners are dropped.
    drops_loser_states: bool,
}

impl Tap for Recording {
    fn handle(&mut self, node: &mut Node, now: Time, input: Input, outputs: &mut Vec<Output>) {
        for input in [input, Input::Flush] {
            self.recorder.record(now, &input, node);
            let new = step(node, now, &input);
            outputs.extend(new.iter().cloned());
            self.steps.push((now, input, new));
        }
        outputs.retain(|output| {
            let Output::Send { envelope, .. } = output else { return true };
            !(self.drops_loser_states && matches!(envelope.message, Message::LoserState(_)))
        });
    }
}

pub(crate) fn config(node: &str) -> Config {
    let mut config = Config::new(NodeId::new(node).unwrap(), Address::new(node).unwrap());
    config.kinds = vec!["cart".into()];
    config
}

pub(crate) fn dump_of(host: &Host<Recording>) -> Dump {
    host.tap.recorder.dump(DumpReason::Demand, Some(&host.node)).unwrap()
}

fn start(cluster: &mut Cluster, node: usize, called: &str) -> ProcessId {
    let name = Name::new(called).ok();
    let spec = ChildSpec { name, ..ChildSpec::new("cart", "arguments of a child") };
    let reply = cluster.request(node, Command::Start { scope: scope(), spec });
    let Reply::Start(Ok(child)) = reply else { panic!("{called}: {reply:?}") };
    child.process
}

/// Splits the network, so that both sides run all children. Each side also starts one `called`.
fn split(cluster: &mut Cluster, called: &str) {
    cluster.unplug(ISOLATED);
    cluster.isolate(ISOLATED);
    cluster.run_for(10 * SECOND);
    start(cluster, 0, called);
    start(cluster, ISOLATED, called);
    cluster.heal();
}

/// Returns three nodes after a scenario with children, names, and a network split that healed.
pub(crate) fn scenario(max_bytes: usize, payloads: Payloads) -> Cluster {
    scenario_with_rule(&Rule::oldest(), RecorderSettings { max_bytes, payloads })
}

pub(crate) fn scenario_with_rule(rule: &Rule, settings: RecorderSettings) -> Cluster {
    let mut cluster = Network::new(0);
    cluster.delay = [Duration::from_millis(1); 2];
    for (number, mut config) in ["a", "b", "c"].map(config).into_iter().enumerate() {
        config.rule = rule.clone();
        config.seeds = vec![Address::new("a").unwrap()];
        let recorder = Recorder::new(config.clone(), number as u64, Time::ZERO, settings);
        let tap = Recording { recorder, steps: Vec::new(), drops_loser_states: false };
        cluster.boot(number, config, tap);
    }
    cluster.run_for(5 * SECOND);
    for number in 0..10 {
        let process = start(&mut cluster, 0, &format!("cart/{number}"));
        let name = Name::new(format!("alias/{number}")).unwrap();
        let value = "value beside a name".into();
        let replicas = Replicas::All;
        let register = Command::Register { scope: scope(), name, process, value, replicas };
        assert!(matches!(cluster.request(1, register), Reply::Write(Ok(_))));
    }
    split(&mut cluster, "both");
    cluster.run_for(240 * SECOND);
    assert_eq!(cluster.request(0, Command::Converged), Reply::Converged(Ok(())));
    cluster
}

/// Creates a name conflict, and drops the state that the loser sends to the winner. Returns the
/// node of the loser, which keeps the state.
pub(crate) fn create_unmerged_loser(cluster: &mut Cluster) -> usize {
    split(cluster, "both again");
    (0..3).for_each(|number| cluster[number].tap.drops_loser_states = true);
    cluster.run_for(10 * SECOND);
    (0..3).find(|number| contains(&wire::encode(&cluster[*number].node), SECRET)).unwrap()
}
