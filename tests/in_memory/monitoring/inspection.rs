//! What tools read about processes, supervisors and registries.

use std::time::Duration;

use ordu::NodeBuilder;
use ordu::config::Mode;
use ordu::error::CallFailure;
use ordu::internal::inspect::NoState;

use crate::harness::{Puppet, Rig, idle, pass};

#[tokio::test(start_paused = true)]
async fn state_is_shown_only_within_its_rules() {
    let [a, b] = Rig::new().pair(|node| node).await;
    let puppet = a.spawn::<Puppet>((), ()).await.unwrap().as_handle().process_id().unwrap();
    // A function never receives an inspection.
    let function = idle(&a).await;
    for (node, process) in [(&b, &puppet), (&b, &function), (&a, &function), (&b, &function)] {
        let seen = node.admin().inspect_process(process).await.unwrap();
        assert_eq!(seen.state, Err(NoState::Hidden));
    }
    let cases = [
        ("panic".to_owned(), Some(NoState::Panicked)),
        ("1".repeat(65_537), Some(NoState::TooLarge { bytes: 65_537 })),
        ("[1]".to_owned(), None),
    ];
    for (text, no_state) in cases {
        a.handle::<Puppet>(&puppet).show(text.clone()).await.unwrap();
        let expected = no_state.map_or(Ok(text), Err);
        for node in [&a, &b] {
            let seen = node.admin().inspect_process(&puppet).await.unwrap();
            assert_eq!(seen.state, expected);
        }
    }
    assert_eq!(b.stats().calls, 0, "an inspection is no call");

    a.handle::<Puppet>(&puppet).fail().send_at_most_once().await.unwrap();
    pass(1).await;
    assert_eq!(b.admin().inspect_process(&puppet).await, Err(CallFailure::NoProcess.at(puppet)));
}

#[tokio::test(start_paused = true)]
async fn stuck_process_shows_its_mailbox() {
    let [a, b] = Rig::new().pair(|node| node.mailbox_capacity(2)).await;
    let puppet = a.spawn::<Puppet>((), ()).await.unwrap().as_handle().process_id().unwrap();
    a.handle::<Puppet>(&puppet).show("7".into()).await.unwrap();
    for _ in 0..3 {
        b.handle::<Puppet>(&puppet).sleep(10).send_at_most_once().await.unwrap();
        pass(2).await;
    }
    let seen = b.admin().inspect_process(&puppet).await.unwrap();
    assert_eq!((seen.mailbox_len, seen.state), (2, Err(NoState::Busy)));
    assert_eq!(seen.mailbox_age.as_secs_f64().round(), 4.0);
    let stats = a.stats().processes["puppet"];
    assert_eq!((stats.count, stats.messages, stats.mailbox_len_max), (1, 2, 2));
    assert_eq!(stats.mailbox_age_max.as_secs_f64().round(), 5.0);

    // The question overtakes the unread messages when the current one ends.
    tokio::time::sleep(Duration::from_millis(2_500)).await;
    assert_eq!(b.admin().inspect_process(&puppet).await.unwrap().state.as_deref(), Ok("7"));
}

#[tokio::test(start_paused = true)]
async fn every_supervisor_with_children_can_be_addressed() {
    let configure = |name: &str, node: NodeBuilder| {
        let node = node.cluster("shop").child::<Puppet>(());
        if name == "a" { node.registry("tills").supervisor("toys") } else { node }
    };
    let [a, b] = Rig::new().nodes(configure).await;
    let eventual = |name: &str| (name.to_owned(), Mode::Eventual);
    assert_eq!(b.cluster(), "shop");
    assert_eq!(b.admin().registries(), ["default", "tills"]);

    pass(2).await;
    let version = ordu::internal::view_version(&b.admin());
    pass(5).await;
    assert_eq!(ordu::internal::view_version(&b.admin()), version, "heartbeats change nothing");
    a.supervisor_named("toys").unwrap().start::<Puppet>(()).await.unwrap();
    b.wait_converged().await.unwrap();
    assert!(version < ordu::internal::view_version(&b.admin()));

    assert_eq!(b.admin().supervisors(), [eventual("default"), eventual("toys")]);
    // No member declares the supervisor after this.
    a.leave().await.unwrap();
    b.wait_converged().await.unwrap();
    let (hash, _) = b.admin().supervisors().remove(0);
    assert!(hash.starts_with('#'), "{hash}");
    assert_eq!(b.supervisor_named(&hash).unwrap().count(), 1);
}
