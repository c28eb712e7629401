//! Nodes that break a promise on purpose. The invariant checks must detect each violation.

use ordu_core::crdt::DeltaEntry;
use ordu_core::internal::message::Message;
use ordu_core::{CausalToken, NodeId, Output, Restart, Start, ViewChange};
use ordu_world::MachineMaker;

use crate::simulator::altered::{altered_nodes, unchecked_nodes};
use crate::simulator::dropped_messages::is_later_digest;
use crate::*;

/// Makes nodes that emit the chosen outputs `times` times, which can be zero.
fn repeating(times: usize, is_chosen: fn(&Output) -> bool) -> MachineMaker {
    altered_nodes(move |_, output| vec![output.clone(); if is_chosen(&output) { times } else { 1 }])
}

/// Makes nodes that emit a second output after some of their outputs.
fn adding(follow: fn(&Output) -> Option<Output>) -> MachineMaker {
    altered_nodes(move |_, output| [output.clone()].into_iter().chain(follow(&output)).collect())
}

fn editing(edit: impl Fn(&mut Output) + Copy + Send + 'static) -> MachineMaker {
    altered_nodes(move |_, mut output| {
        edit(&mut output);
        vec![output]
    })
}

fn editing_deltas(edit: fn(&mut Vec<DeltaEntry>)) -> MachineMaker {
    editing(move |output| {
        if let Output::Send { envelope, .. } = output
            && let Message::Delta(delta) = &mut envelope.message
        {
            edit(&mut delta.entries);
        }
    })
}

fn editing_replies(edit: fn(&mut Reply)) -> MachineMaker {
    editing(move |output| {
        let Output::Reply { reply, .. } = output else { return };
        edit(reply);
    })
}

fn cluster_of(hosts: u16, nodes: MachineMaker) -> World {
    World::builder(3, hosts).machines(nodes).joined()
}

/// Runs a short scenario with children, names, a conflict after a partition, and a crash.
fn run_scenario(nodes: MachineMaker) {
    run_scenario_in(cluster_of(3, nodes));
}

fn run_scenario_in(mut world: World) {
    for number in 0..4 {
        let _ = world.start_child(N1, named("counter", &format!("cart-{number}")));
    }
    let process = world.spawn(N1);
    let _ = world.register(N1, "alias", &process);
    let _ = world.register(N2, "other-alias", &process);
    world.run_for(secs(1));
    let _ = world.count(N2, "alias", 1);
    split(&mut world, &[N1, N2], &[N3]);
    for host in [N1, N3] {
        let process = world.spawn(host);
        let _ = world.register(host, "contended", &process);
    }
    world.heal();
    world.run_for(LONG);
    let _ = world.unregister(N1, "alias", &process);
    lose(&mut world, N2);
    world.start(N2);
    settle(&mut world);
}

/// Registers a name, then leaves the cluster idle.
fn run_idle(nodes: MachineMaker) {
    let mut world = cluster_of(5, nodes);
    let process = spawn_named(&mut world, N1, "alias");
    settle(&mut world);
    assert_holder(&world, "alias", Some(&process));
    world.start_idle_check();
    world.run_for(LONG);
    world.end_idle_check();
}

/// Crashes one member without a closing message.
fn crash_member(nodes: MachineMaker) {
    let mut world = cluster_of(3, nodes);
    world.crash_machine(N3);
    world.run_for(LONG);
}

/// Sends `command` to an isolated node, with a deadline shorter than the failure timeout.
fn request_while_isolated(command: fn(ChildId) -> Command, nodes: MachineMaker) {
    let mut world = cluster_of(3, nodes);
    let child = world.start_child(N1, cart()).expect("the child starts").child;
    world.run_for(LONG);
    isolate(&mut world, N1);
    let request = world.request_within(N1, command(child), SHORT);
    let _ = world.answer(request);
}

const TERMINATE: fn(ChildId) -> Command = |child| Command::Terminate { scope: scope(), child };
const LEAVE: fn(ChildId) -> Command = |_| Command::Leave;

/// Starts a child, and checks that the cluster has converged.
fn start_cart(hosts: u16, nodes: MachineMaker) {
    let mut world = cluster_of(hosts, nodes);
    let _ = world.start_child(N1, cart());
    world.run_for(SHORT);
    world.assert_converged();
}

fn shown_down(output: &Output) -> Option<&NodeId> {
    let Output::View(ViewChange::Member { node, view: Some(view) }) = output else { return None };
    (view.status == MemberStatus::Down).then_some(node)
}

#[test]
fn unaltered_nodes_keep_every_promise() {
    let nodes = || editing(|_| ());
    run_scenario(nodes());
    run_idle(nodes());
    crash_member(nodes());
    start_cart(2, nodes());
    request_while_isolated(TERMINATE, nodes());
    request_while_isolated(LEAVE, nodes());
}

#[test]
fn missing_outputs_are_detected() {
    let check = |promise, is_chosen: fn(&Output) -> bool| {
        assert_panics(promise, || run_scenario(repeating(0, is_chosen)));
    };
    check("S8: ", |of| matches!(of, Output::View(ViewChange::Name { .. })));
    check("S8: ", |of| matches!(of, Output::View(ViewChange::Child { .. })));
    check("L10: ", |of| matches!(of, Output::Merge { .. }));
    let emptying_states = altered_nodes(|_, output| {
        let Output::Merge { number, .. } = output else { return vec![output] };
        vec![Output::Merge { number, state: Blob::default() }]
    });
    assert_panics("S36: ", || run_scenario(emptying_states));
    assert_panics("S5: ", || run_scenario(editing_deltas(|entries| drop(entries.pop()))));
    assert_panics("L13: ", || crash_member(repeating(0, |output| shown_down(output).is_some())));

    let hiding_itself = altered_nodes(|node, output| {
        let Output::View(ViewChange::Member { node: of, .. }) = &output else {
            return vec![output];
        };
        if Some(of) == node.member_id().map(|me| me.node()) { vec![] } else { vec![output] }
    });
    assert_panics("S9: ", || run_scenario(hiding_itself));
}

#[test]
fn duplicate_outputs_are_detected() {
    let check = |promise, is_chosen: fn(&Output) -> bool| {
        assert_panics(promise, || run_scenario(repeating(2, is_chosen)));
    };
    check("S3: ", |of| matches!(of, Output::Event(Event::Joined { .. })));
    check("S12: ", |of| matches!(of, Output::Stop { reason: StopReason::Conflict(_), .. }));
    check("S16: ", |of| matches!(of, Output::View(ViewChange::Name { holder: Some(_), .. })));

    let answering_twice = repeating(2, |output| matches!(output, Output::Reply { .. }));
    assert_panics("is not open, and is answered", || start_cart(1, answering_twice));
}

#[test]
fn floods_are_detected() {
    let sending = |times| repeating(times, |output| matches!(output, Output::Send { .. }));
    assert_panics("L12: ", || run_idle(sending(3)));
    assert_panics("S32: ", || run_scenario(sending(50)));
    let dialling = repeating(2_000, |output| matches!(output, Output::Dial { .. }));
    assert_panics("caused 1001 outputs", || drop(cluster_of(2, dialling)));
}

#[test]
fn false_judgements_of_members_are_detected() {
    let suspecting_live_members = adding(|output| {
        let Output::Event(Event::MemberUp { member_id }) = output else { return None };
        Some(Output::Event(Event::MemberSuspect { member_id: member_id.clone() }))
    });
    assert_panics("L13: ", || run_idle(suspecting_live_members));

    let forgetting_early = adding(|output| {
        Some(Output::View(ViewChange::Member { node: shown_down(output)?.clone(), view: None }))
    });
    assert_panics("S38: ", || crash_member(forgetting_early));
}

#[test]
fn wrong_messages_are_detected() {
    let counting_down = editing(|output| {
        let Output::Send { envelope, .. } = output else { return };
        envelope.heartbeat = 100_u64.saturating_sub(envelope.heartbeat);
    });
    assert_panics("S3: ", || run_scenario(counting_down));

    let without_last_entry = editing_deltas(|entries| drop(entries.pop()));
    assert_panics("S5: ", || run_scenario(without_last_entry));
}

#[test]
fn wrong_starts_are_detected() {
    let misplacing = editing(|output| {
        let Output::Start(start) = output else { return };
        let mut bytes = start.child.to_bytes();
        bytes.reverse();
        start.child = ChildId::from_bytes(bytes);
    });
    assert_panics("S33: ", || run_scenario(misplacing));

    let starting_twice = adding(|output| {
        let Output::Start(start) = output else { return None };
        Some(Output::Start(Start { number: start.number + 1_000, ..start.clone() }))
    });
    assert_panics("starts twice on n1, as 1 and 1001", || start_cart(1, starting_twice));
}

#[test]
fn false_replies_are_detected() {
    let always_terminated = editing_replies(|reply| {
        let Reply::Terminate(result @ Err(_)) = reply else { return };
        *result = Ok(CausalToken::default());
    });
    assert_panics("S34: ", || request_while_isolated(TERMINATE, always_terminated));

    let always_left = editing_replies(|reply| {
        let Reply::Leave(result) = reply else { return };
        *result = Ok(());
    });
    assert_panics("S37: ", || request_while_isolated(LEAVE, always_left));

    let of_wrong_type = editing_replies(|reply| *reply = Reply::Converged(Ok(())));
    assert_panics("is answered Converged", || start_cart(1, of_wrong_type));
}

#[test]
fn false_convergence_is_detected() {
    let showing_other_process = unchecked_nodes(|_, output| {
        let Output::View(ViewChange::Child { view: Some(view), .. }) = output else { return };
        view.process.iter_mut().for_each(|process| process.number += 1);
    });
    assert_panics("does not run", || start_cart(1, showing_other_process));

    let forgetting_child = unchecked_nodes(|_, output| {
        let Output::Reply { reply: Reply::Start(Ok(started)), .. } = output else { return };
        started.child = ChildId::of_name(&name("forgotten"));
    });
    assert_panics("accepted child", || start_cart(1, forgetting_child));

    let disagreeing = unchecked_nodes(|node, output| {
        let Output::View(ViewChange::Child { view, .. }) = output else { return };
        view.take_if(|_| node.member_id().is_some_and(|me| *me.node() == N2.id()));
    });
    assert_panics("L5: on n1 and n2, the child", || start_cart(2, disagreeing));
}

#[test]
#[should_panic(expected = "S34: ")]
fn false_replication_report_is_detected() {
    let nodes = editing_replies(|reply| {
        let Reply::Start(Ok(started)) = reply else { return };
        started.replicated = true;
    });
    let mut world = cluster_of(2, nodes);
    world.crash_machine(N2);
    world.run_for(LONG);
    let _ = world.start_child(N1, cart());
}

#[test]
#[should_panic(expected = "S35: ")]
fn restarted_temporary_child_is_detected() {
    let nodes = editing(|output| {
        let Output::Start(start) = output else { return };
        start.reason = StartReason::FailedOver;
    });
    let mut world = cluster_of(2, nodes);
    let temporary = ChildSpec { restart: Restart::Temporary, ..cart() };
    let _ = world.start_child(N1, temporary);
    let _ = world.leave(world.running_name("cart")[0]);
    world.run_for(LONG);
}

#[test]
#[should_panic(expected = "L16: ")]
fn unacknowledged_leave_is_detected() {
    let nodes = altered_nodes(|_, mut output| {
        let Output::Send { envelope, .. } = &mut output else { return vec![output] };
        if let Message::Heartbeat(heartbeat) = &mut envelope.message {
            heartbeat.rows.iter_mut().for_each(|row| row.head = 0);
        }
        let message = &envelope.message;
        let is_dropped = matches!(message, Message::Ack(_)) || is_later_digest(message);
        if is_dropped { vec![] } else { vec![output] }
    });
    let mut world = cluster_of(3, nodes);
    world.run_for(LONG);
    let _ = world.leave(N1);
}

#[test]
#[should_panic(expected = "L17: ")]
fn timeout_in_healthy_cluster_is_detected() {
    let nodes = editing_replies(|reply| {
        let Reply::Write(result @ Ok(_)) = reply else { return };
        *result = Err(WriteError::TimedOut { wanted: 2 });
    });
    let mut world = cluster_of(3, nodes);
    let process = world.spawn(N1);
    let _ = world.register(N1, "alias", &process);
    world.run_for(LONG);
}

/// The check of determinism compares the trace hashes of two runs, so even an output without any
/// effect must count.
#[test]
fn additional_output_changes_the_trace_hash() {
    let hash = |follow: fn(&Output) -> Option<Output>| cluster_of(1, adding(follow)).trace_hash();
    assert_eq!(hash(|_| None), hash(|_| None));
    assert_ne!(hash(|_| None), hash(|_| Some(Output::HangUp { address: N2.address() })));
}
