//! Real nodes with altered inputs or outputs.

use std::collections::VecDeque;

use ordu_core::internal::message::Message;
use ordu_core::{Input, Output, Time, TimerKind};
use ordu_world::{Machine, MachineMaker};

use crate::*;

struct AlteredNode<F> {
    node: Node,
    outputs: VecDeque<Output>,
    edit_input: fn(&mut Input),
    /// Returns the replacements of an output.
    alter_output: F,
    /// Whether the invariants of single nodes apply.
    is_checked: bool,
}

impl<F: Fn(&Node, Output) -> Vec<Output> + Send> Machine for AlteredNode<F> {
    fn handle(&mut self, now: Time, mut input: Input) {
        (self.edit_input)(&mut input);
        self.node.handle(now, input);
        while let Some(output) = self.node.poll_output() {
            self.outputs.extend((self.alter_output)(&self.node, output));
        }
    }

    fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    fn poll_timeout(&self) -> Option<(Time, TimerKind)> {
        self.node.poll_timeout()
    }

    fn node(&self) -> Option<&Node> {
        self.is_checked.then_some(&self.node)
    }
}

fn maker(
    is_checked: bool,
    edit_input: fn(&mut Input),
    alter_output: impl Fn(&Node, Output) -> Vec<Output> + Copy + Send + 'static,
) -> MachineMaker {
    Box::new(move |config, seed, now| {
        let node = Node::new(config, seed, now);
        let outputs = VecDeque::new();
        Box::new(AlteredNode { node, outputs, edit_input, alter_output, is_checked })
    })
}

/// Makes nodes that replace each output by the result of `alter`. All invariants apply.
pub(crate) fn altered_nodes(
    alter: impl Fn(&Node, Output) -> Vec<Output> + Copy + Send + 'static,
) -> MachineMaker {
    maker(true, |_| (), alter)
}

/// Makes nodes that drop some of the messages that they should send.
pub(crate) fn dropping_nodes(drops: fn(&Message) -> bool) -> MachineMaker {
    let alter = move |_: &Node, output: Output| {
        let Output::Send { envelope, .. } = &output else { return vec![output] };
        if drops(&envelope.message) { vec![] } else { vec![output] }
    };
    maker(false, |_| (), alter)
}

/// Makes nodes with edited outputs, to which only the checks of convergence apply.
pub(crate) fn unchecked_nodes(edit: fn(&Node, &mut Output)) -> MachineMaker {
    let alter = move |node: &Node, mut output: Output| {
        edit(node, &mut output);
        vec![output]
    };
    maker(false, |_| (), alter)
}

/// Makes nodes that receive edited inputs. The invariants do not apply to them, because they
/// receive what no node has sent.
pub(crate) fn deceived_nodes(edit: fn(&mut Input)) -> MachineMaker {
    maker(false, edit, |_, output| vec![output])
}
