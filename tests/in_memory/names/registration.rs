//! Invalid names and registries, and causal tokens. `tests/simulated` tests valid names.

use ordu::error::RequestError;
use ordu::registry::NameError;
use ordu::{Node, NodeBuilder, ProcessId};

use crate::harness::{Counter, Rig, idle, lone_node};

/// Asserts that each operation on `name` fails with `error`.
pub(crate) async fn assert_name_is_refused(
    node: &Node,
    name: &str,
    process: &ProcessId,
    error: &RequestError,
) {
    let registry = node.registry();
    assert_eq!(registry.register(name, process).await, Err(error.clone().into()));
    assert_eq!(registry.unregister(name, process).await, Err(error.clone().into()));
    assert_eq!(registry.update(name, process, |_| "").await, Err(error.clone().into()));
    assert_eq!(registry.put_meta(name, "").await, Err(error.clone().into()));
    assert_eq!(registry.delete_meta(name).await, Err(error.clone().into()));
    let counter = registry.get::<Counter>(name);
    assert_eq!(counter.add(1).await, Err(error.clone().into()));
    assert_eq!(counter.add(1).send_at_most_once().await, Err(error.clone().into()));
    assert_eq!((registry.lookup(name), registry.meta(name)), (None, None));
    assert_eq!(counter.as_handle().process_id(), None);
}

/// A name can consist of any bytes. A name that is given as text must not contain control
/// characters.
///
/// Covers B3 in `tests/BEHAVIOURS.md`.
#[tokio::test(start_paused = true)]
async fn every_operation_refuses_invalid_names() {
    let node = lone_node().await;
    let supervisor = node.supervisor();
    let groups = node.groups_named("rooms").unwrap();
    let process = idle(&node).await;
    for (name, source) in [
        ("", NameError::Empty),
        (&"x".repeat(513), NameError::TooLong { bytes: 513, max: 512 }),
        ("a\u{7}", NameError::ControlCharacter { character: '\u{7}', at: 1 }),
    ] {
        let text = source.to_string();
        let error = RequestError::BadName(source);
        assert_name_is_refused(&node, name, &process, &error).await;
        assert_eq!(supervisor.get::<Counter>(name).add(1).await, Err(error.clone().into()));
        assert_eq!(groups.join(name, &process).await, Err(error.clone().into()));
        assert_eq!(groups.members(name), []);
        let refusal = supervisor.ensure::<Counter>(name, ()).await.unwrap_err();
        assert_eq!((refusal.to_string(), refusal), (text, error.into()));
    }

    // Given as bytes, a name may contain control characters.
    node.registry().register(b"a\x07\xff", &process).await.unwrap();
    assert_eq!(node.registry().lookup(b"a\x07\xff").unwrap().process, process);
}

/// A registry or a namespace of groups that no member declares is an error, unless it still has
/// contents.
///
/// Covers B88 in `tests/BEHAVIOURS.md`.
#[tokio::test(start_paused = true)]
async fn registry_and_groups_must_be_declared_by_a_member_or_in_use() {
    let declare = |name: &str, node: NodeBuilder| match name {
        "a" => node.registry("carts").registry("tills").groups("rooms"),
        _ => node,
    };
    let [a, b] = Rig::new().nodes(declare).await;
    for node in [&a, &b] {
        let unknown = node.registry_named("crats").unwrap_err();
        assert_eq!(unknown.known, ["carts", "default", "tills"]);
        assert_eq!(node.groups_named("carts").unwrap_err().known, ["default", "rooms"]);
        assert!(node.registry_named("carts").is_ok() && node.groups_named("rooms").is_ok());
    }

    b.registry_named("carts").unwrap().register("x", idle(&b).await).await.unwrap();
    a.leave().await.unwrap();
    b.wait_converged().await.unwrap();
    assert_eq!(b.registry_named("carts").unwrap().count(), 1);
    assert!(b.registry_named("tills").is_err());
}

/// A node that has caught up with the token of a write shows this write.
///
/// Covers B127 in `tests/BEHAVIOURS.md`.
#[tokio::test(start_paused = true)]
async fn causal_token_makes_writes_visible_elsewhere() {
    let rig = Rig::new();
    let [a, b, c] = rig.nodes(|_, node| node).await;
    rig.hub().delay(a.id(), c.id(), std::time::Duration::from_millis(100));
    let cart = a.supervisor().ensure::<Counter>("cart", ()).await.unwrap();
    let mut token = a.registry().register("alias", &cart).await.unwrap();
    token.join(&cart.as_handle().causal_token());
    for node in [c, b] {
        node.wait_for(&token).await.unwrap();
        let holder = node.registry().lookup("alias").map(|of| of.process);
        assert_eq!(holder, cart.as_handle().process_id());
        assert_eq!(
            node.supervisor().lookup("cart").unwrap().process,
            cart.as_handle().process_id()
        );
    }
}
