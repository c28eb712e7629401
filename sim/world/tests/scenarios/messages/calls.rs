//! Messages reach their process, or the sender receives an error. Monitors report its end.

use std::assert_matches;

use ordu_core::messages::EndReason;
use ordu_core::{CallFailure, Target};
use ordu_world::MessageResult;

use crate::*;

/// After a node restarts, a new process can have the local id of an ended one.
#[test]
fn process_id_of_earlier_incarnation_is_refused() {
    for mut world in clusters(10, 2) {
        let ended = world.spawn(N2);
        world.run_until_converged(CONVERGENCE);
        world.restart(N2);
        world.run_until_converged(CONVERGENCE);
        let running = world.spawn(N2);
        assert_eq!(running.number, ended.number);
        world.run_until_converged(CONVERGENCE);

        let refused = CallFailure::NoProcess.at(ended.clone());
        for host in [N1, N2] {
            assert_eq!(world.call(host, Target::Process(ended.clone()), "1"), Err(refused.clone()));
        }
        assert_eq!(world.send(N1, Target::Process(ended.clone()), "1"), Err(refused));
        let refused = Err(WriteError::NoProcess { process: ended.clone() });
        assert_eq!(world.join_group(N1, "lobby", &ended, ""), refused);
        assert_eq!(world.register(N1, "cart", &ended), refused);

        // None of the requests reached the new process.
        let total = world.call(N1, Target::Process(running), "0");
        assert_eq!(total, Ok(Blob::from("0")));
    }
}

/// Returns the processes that `hosts` run, each with the monitors of all three nodes.
fn monitored(world: &mut World, hosts: [Host; 3]) -> [(ProcessId, [RequestHandle; 3]); 3] {
    let processes = hosts.map(|host| world.spawn(host));
    world.run_until_converged(CONVERGENCE);
    processes.map(|process| {
        let monitors = [N1, N2, N3].map(|host| world.monitor(host, &process));
        (process, monitors)
    })
}

fn ends(world: &World, monitors: &[RequestHandle; 3]) -> [Option<EndReason>; 3] {
    monitors.map(|monitor| {
        let Some(MessageResult::Ended(reason)) = world.result(monitor) else { return None };
        Some(reason.clone())
    })
}

/// All nodes learn why a process ends. Monitors of other processes stay open, also over a new
/// session.
#[test]
fn monitors_report_the_reason_of_an_end() {
    for mut world in clusters(10, 3) {
        let [finished, failed, running] = monitored(&mut world, [N1, N2, N2]);
        world.run_for(SHORT);
        for (process, monitors) in [&finished, &failed, &running] {
            assert_eq!(ends(&world, monitors), [None, None, None], "{process}");
        }

        world.break_session(N1, N2);
        world.run_for(SHORT);
        world.end_process(&finished.0, None);
        world.end_process(&failed.0, Some("out of beans"));
        world.run_for(SHORT);
        let failure = Some(EndReason::Failed("out of beans".to_owned()));
        assert_eq!(ends(&world, &finished.1), [const { Some(EndReason::Finished) }; 3]);
        assert_eq!(ends(&world, &failed.1), [failure.clone(), failure.clone(), failure]);
        assert_eq!(ends(&world, &running.1), [None, None, None]);

        // A monitor of an ended process reports at once.
        let late = [N1, N2, N3].map(|host| world.monitor(host, &finished.0));
        world.run_for(SHORT);
        assert_eq!(ends(&world, &late), [const { Some(EndReason::Unknown) }; 3]);
    }
}

/// Monitors and calls end when the node of the process is down, or has restarted before anyone
/// declared it down.
#[test]
fn monitors_and_calls_end_with_their_node() {
    for mut world in clusters(10, 3) {
        let [first, second, _] = monitored(&mut world, [N2, N3, N1]);
        let call = world.begin_call(N1, Target::Process(first.0.clone()), Blob::from("1"));
        world.crash_machine(N2);
        world.restart(N3);
        world.run_for(LONG);
        let [down, _, other] = ends(&world, &first.1);
        assert_eq!((down, other), (Some(EndReason::NodeDown), None), "n3 restarted");
        let [here, ..] = ends(&world, &second.1);
        assert_eq!(here, Some(EndReason::NodeDown));
        let result = world.result(call);
        assert_matches!(result, Some(MessageResult::Reply(Err(_))));
    }
}

/// On bad links messages and replies are lost. Every call still ends in time, and no message
/// arrives twice or late, which every world checks.
#[test]
fn bad_links_lose_messages_but_repeat_none() {
    let mut sent = 0;
    let mut arrived = 0;
    for mut world in clusters(10, 3) {
        let process = world.spawn(N3);
        world.join_group(N3, "lobby", &process, "").unwrap();
        world.run_until_converged(CONVERGENCE);
        world.set_network(Network::wild());
        let to = || Target::Process(process.clone());
        for number in 0..40 {
            let host = [N1, N2, N3][number % 3];
            world.begin_call(host, to(), Blob::from("1"));
            let _ = world.send(host, to(), "1");
            let _ = world.publish(host, "lobby", "1");
            world.run_for(SHORT / 10);
        }
        world.set_network(Network::lan());
        world.run_for(LONG);
        sent += 120;
        arrived += world.total(&process).expect("the process runs");
    }
    assert!((sent / 3..sent).contains(&arrived), "{arrived} of {sent} messages arrived");
}
