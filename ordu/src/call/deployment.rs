//! Tells whether a deploy has brought a method and its parameters to all nodes.
//!
//! Calls are not routed by their method. Otherwise the first node of a new release would attract
//! all children and shards whose new method somebody calls.
//!
//! A member lists the parameters of a method among its methods, as `withdraw(amount`. The entry
//! `withdraw(` shows that it lists them at all, which an embedded node need not do.

use ordu_core::{MemberStatus, MemberView, NodeId};

use crate::encoding::arguments::{IGNORABLE, required_names};
use crate::encoding::field_names::Names;
use crate::encoding::message::Message;
use crate::node::Node;
use crate::telemetry::observer::{Fact, Watch};

/// Returns the entries of [`Config::methods`](ordu_core::Config::methods) for one method, which
/// takes the `parameters` and ignores the `removed` arguments.
pub(crate) fn listing(method: &str, parameters: Option<Names>, removed: Names) -> Vec<String> {
    let names = parameters.into_iter().flat_map(|names| names.iter().chain(removed).chain(&[""]));
    let names = names.filter(|name| **name != IGNORABLE);
    names.map(|name| entry(method, name)).chain([method.to_owned()]).collect()
}

fn entry(method: &str, parameter: &str) -> String {
    format!("{method}({parameter}")
}

/// Returns whether a member runs children of `kind`, and all such members accept `message`.
pub(crate) fn is_deployed(node: &Node, kind: &str, message: &Message) -> bool {
    let answers = answers(node, kind, message);
    let is_deployed = !answers.is_empty() && answers.iter().all(|(_, accepts)| *accepts);
    node.observer().map_or(is_deployed, |observer| observer.read_deployment(is_deployed))
}

/// Tells a simulation if the call of `watch` could reach a member that refuses it. That reveals
/// the mistake in every run, and not only when the receiver happens to be on such a member.
pub(crate) fn check_call(node: &Node, watch: &Watch, kind: &str, message: &Message) {
    let lacking = answers(node, kind, message).into_iter().find(|(_, accepts)| !accepts);
    if let Some((member, _)) = lacking {
        watch.note(|| Fact::TooEarly(member));
    }
}

/// Leaves out the members that are down. They run nothing, and a dead one may stay listed for long.
fn answers(node: &Node, kind: &str, message: &Message) -> Vec<(NodeId, bool)> {
    let method = message.method();
    let parameters = required_entries(message);
    let any_parameter = entry(method, "");
    let answer = |member: &MemberView| {
        let lists = |entry: &String| member.has_method(kind, entry) == Some(true);
        let has_parameters = !lists(&any_parameter) || parameters.iter().all(lists);
        Some((member.node.clone(), member.has_method(kind, method)? && has_parameters))
    };
    let members = &node.view().read().members;
    members
        .values()
        .filter(|member| member.status != MemberStatus::Down)
        .filter_map(answer)
        .collect()
}

/// Returns the entries for the parameters that a receiver of `message` must have. A message that
/// cannot be encoded needs none, because the call itself reports that.
fn required_entries(message: &Message) -> Vec<String> {
    let Ok(encoded) = message.encode().map(Message::Encoded) else { return Vec::new() };
    let Some(((_, method), offset)) = encoded.header() else { return Vec::new() };
    required_names(&encoded.bytes()[offset..]).into_iter().map(|name| entry(method, name)).collect()
}
