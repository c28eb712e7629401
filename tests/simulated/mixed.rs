//! Two ordinary nodes in one cluster with the shell of `examples/embedding`.

use std::time::Duration;

use embedding::greeter::{self, Greeter};
use futures_util::future::join_all;
use ordu::Secret;
use ordu_core::driver::{Access, Request, Response};
use ordu_core::messages::MethodCall;
use ordu_core::{CallFailure, Command, Replicas, Reply, Target};
use ordu_sim::{Medium, N1, N2, Simulation};
use ordu_tests::harness::simulated_mix::{HOSTS, Mix, name, scope};
use ordu_tests::mixed::{self, Ask, EMBEDDED, MixedCluster};
use serde::{Deserialize, Serialize};

use crate::harness::{nodes, script};

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

/// Only the ordinary nodes run this process.
#[derive(Default, Serialize, Deserialize)]
struct Slow(u64);

#[ordu::child(kind = "slow")]
impl Slow {
    async fn count(&mut self) -> u64 {
        madsim::time::sleep(MS).await;
        self.0 += 1;
        self.0
    }
}

/// Returns a simulation of the two ordinary nodes.
fn ordinary() -> Simulation {
    nodes(2, |node| mixed::describe_ordinary(node).child::<Slow>(())).medium(Medium::Tcp)
}

#[test]
fn mixed_cluster_survives_faults_and_replays_from_its_seed() {
    script(ordinary(), 16, async |cluster| mixed::run(Mix::boot(cluster, None).await).await);
}

#[test]
fn names_groups_and_monitors_are_shared() {
    script(ordinary(), 8, async |cluster| {
        let mix = Mix::boot(cluster, None).await;
        let node = mix.cluster.node(N1);
        let process = mix.start_on(EMBEDDED, "ada").await;
        node.registry().register("host", process.clone()).await.unwrap();
        let join = Command::JoinGroup {
            scope: scope(),
            group: name("guests"),
            process: process.clone(),
            metadata: "".into(),
            replicas: Replicas::Up,
        };
        mix.command(join).await;
        let mut guests = node.groups().subscribe::<String>("guests").await.unwrap();
        mix.cluster.wait_converged().await;

        for guest in ["x", "y"] {
            let payload = greeter::encode(&guest);
            mix.request(Request::Publish { scope: scope(), group: name("guests"), payload }).await;
            assert_eq!(guests.next().await, Some(Ok(guest.to_owned())));
        }
        node.groups().publish_at_most_once("guests", &"z").await.unwrap();
        let host = node.registry().get::<Greeter>("host");
        assert_eq!(
            Vec::from_iter(host.greet("a".to_owned()).await.unwrap().guests),
            ["a", "x", "y", "z"]
        );

        let error = node.registry().get::<Slow>("host").count().await.unwrap_err();
        let failure = CallFailure::OtherKind { kind: "greeter".into(), expected: "slow".into() };
        let name = "host".try_into().ok();
        assert_eq!(error, ordu::CallError::Failed { process: process.clone(), name, failure });

        let leave = async {
            mix.ask(0, &Ask::RunOn(vec![0])).await.unwrap();
            mix.command(Command::Leave).await
        };
        let (ended, left) = tokio::join!(node.monitor(&process), leave);
        assert_eq!((ended.reason, left), (ordu::inspect::EndReason::Stopped, Reply::Leave(Ok(()))));
        assert_eq!(host.greet("a".to_owned()).await.unwrap().guests.len(), 4);
    });
}

/// The old host and the new one, for each combination of the two sorts of node.
const MOVES: [(usize, usize); 3] = [(0, 1), (0, EMBEDDED), (EMBEDDED, 0)];

#[test]
fn no_caller_on_either_sort_of_node_notices_a_planned_move() {
    for (from, to) in MOVES {
        script(ordinary(), 4, async move |cluster| {
            let mix = Mix::boot(cluster, None).await;
            mix.start_on(from, "ada").await;
            mix.cluster.wait_converged().await;
            let call_until_moved = async |caller: usize| {
                for number in 0.. {
                    let ask = Ask::Greet { supervisor: 0, guest: format!("{caller}/{number}") };
                    let answer = match caller {
                        EMBEDDED => ask.on_embedded(async |call| mix.request(call).await).await,
                        _ => ask.on_ordinary(&mix.cluster.node(HOSTS[caller])).await,
                    };
                    let greeter = answer.unwrap().unwrap();
                    assert!(greeter.guests.contains(&format!("{caller}/0")), "{greeter:?}");
                    if greeter.node == mixed::NODES[to] {
                        break;
                    }
                    mix.cluster.sleep(MS).await;
                }
            };
            let drain = async { mix.ask(0, &Ask::RunOn(vec![to])).await.unwrap() };
            tokio::join!(join_all([0, 1, EMBEDDED].map(call_until_moved)), drain);
        });
    }
}

#[test]
fn unread_messages_move_with_a_child_between_both_sorts_of_node() {
    const GUESTS: usize = 300;
    for (from, to) in MOVES {
        script(ordinary(), 4, async move |cluster| {
            let mix = Mix::boot(cluster, None).await;
            mix.start_on(from, "ada").await;
            mix.cluster.wait_converged().await;
            let node = mix.cluster.node(N1);
            let ada = node.supervisor().get::<Greeter>("ada");
            node.admin().uncordon(&HOSTS[to].id()).await.unwrap();
            let send = async {
                for guest in 0..GUESTS {
                    ada.greet(guest.to_string()).send_at_most_once().await.unwrap();
                    // Bursts leave messages in the mailbox, and pauses let the move proceed.
                    if guest % 20 == 19 {
                        mix.cluster.sleep(MS).await;
                    }
                }
            };
            let admin = node.admin();
            let old_host = HOSTS[from].id();
            let ((), drained) = tokio::join!(send, admin.drain(&old_host).into_future());
            drained.unwrap();
            let greeter = ada.greet("0".to_owned()).await.unwrap();
            assert_eq!((greeter.node.as_str(), greeter.guests.len()), (mixed::NODES[to], GUESTS));
        });
    }
}

#[test]
fn subscriber_on_either_sort_of_node_hears_of_a_gap_only_after_a_fault_or_a_move() {
    for (from, to) in MOVES {
        script(ordinary(), 4, async move |cluster| {
            let mut mix = Mix::boot(cluster, None).await;
            let process = mix.start_on(from, "ada").await;
            let node = mix.cluster.node(N1);
            let ada = node.supervisor().get::<Greeter>("ada");
            let gaps = async || ada.greet("x".to_owned()).await.unwrap().gaps;
            mix.cluster.wait_converged().await;
            node.groups().join("guests", process).await.unwrap();
            mix.cluster.wait_converged().await;
            let groups = mix.cluster.node(N2).groups();
            for guest in 0..50 {
                groups.publish_at_most_once("guests", &guest.to_string()).await.unwrap();
            }
            mix.cluster.sleep(SECOND).await;
            assert_eq!(gaps().await, 0);

            mix.kill(1);
            mix.restart(1);
            mix.cluster.wait_converged().await;
            let after_crash = gaps().await;
            assert!(0 < after_crash, "the publisher has crashed");

            mix.ask(0, &Ask::RunOn(vec![to])).await.unwrap();
            mix.cluster.wait_converged().await;
            assert!(after_crash < gaps().await, "the subscriber has moved");
        });
    }
}

#[test]
fn embedded_process_gets_more_than_the_credits_and_the_window() {
    script(ordinary(), 8, async |cluster| {
        let mix = Mix::boot(cluster, None).await;
        mix.start_on(EMBEDDED, "ada").await;
        mix.cluster.wait_converged().await;
        let ada = mix.cluster.node(N1).supervisor().get::<Greeter>("ada");
        for number in 0..2_000 {
            ada.greet(format!("{}", number / 200)).send_at_most_once().await.unwrap();
        }
        assert_eq!(ada.greet("x".repeat(900_000)).await.unwrap().guests.len(), 11);
        assert!(!mix.take_events().iter().any(|line| line.contains("MessageDropped")));
    });
}

#[test]
fn slow_ordinary_process_gets_each_message_that_the_embedded_node_has_accepted() {
    script(ordinary(), 8, async |cluster| {
        let mix = Mix::boot(cluster, None).await;
        let slow = mix.cluster.node(N1).supervisor().ensure::<Slow>("slow", ()).await.unwrap();
        let to = Target::Process(slow.as_handle().process_id().unwrap());
        let payload = MethodCall { kind: "slow", method: "count", arguments: b"\x80" }.encode();
        let send = Request::Send { to, payload };
        let mut accepted = 0;
        for _ in 0..10 {
            let responses = join_all((0..700).map(|_| mix.request(send.clone()))).await;
            accepted +=
                responses.iter().filter(|sent| matches!(sent, Response::Sent(Ok(_)))).count();
            mix.cluster.sleep(100 * MS).await;
        }
        mix.cluster.sleep(10 * SECOND).await;
        assert!(1_000 < accepted, "the credits return: {accepted}");
        assert_eq!(slow.count().await, Ok(accepted as u64 + 1));
    });
}

#[test]
fn both_sorts_of_nodes_say_why_they_cannot_talk() {
    for (name, words) in [("simulated", "another secret"), ("other", "another cluster")] {
        script(ordinary(), 8, async move |cluster| {
            let secret = Secret::from_bytes(Vec::from_iter(0..32)).unwrap();
            let mix = Mix::boot(cluster, Some(Access::new(name, secret))).await;
            let lines = mix.take_events();
            assert!(
                lines
                    .iter()
                    .any(|line| line.contains("n3 HandshakeFailed") && line.contains(words))
            );
            assert!(!lines.iter().any(|line| line.contains("n3 Ready")));
            let findings = mix.cluster.node(N1).health().await.findings();
            assert!(findings.iter().any(|finding| finding.text.contains("secret")), "{findings:?}");
        });
    }
}
