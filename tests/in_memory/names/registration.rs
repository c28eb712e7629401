//! Invalid names and registries, and causal tokens. `tests/simulated` tests valid names.

use ordu::registry::{NameError, UnknownRegistry};
use ordu::{Node, ProcessId, RequestError};

use crate::harness::{Counter, Rig, idle, lone_node};

/// Asserts that each operation on `name` in `registry` fails with `error`.
pub(crate) async fn assert_name_is_refused(
    node: &Node,
    [registry, name]: [&str; 2],
    process: &ProcessId,
    error: &RequestError,
) {
    let registry = node.registry(registry);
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

/// B3. A name can consist of any bytes. A name that is given as text must not contain control
/// characters.
#[tokio::test(start_paused = true)]
async fn every_operation_refuses_invalid_names() {
    let node = lone_node().await;
    let supervisor = node.supervisor("default");
    let groups = node.groups("rooms");
    let process = idle(&node).await;
    for (name, source) in [
        ("", NameError::Empty),
        (&"x".repeat(513), NameError::TooLong { bytes: 513, max: 512 }),
        ("a\u{7}", NameError::ControlCharacter { character: '\u{7}', at: 1 }),
    ] {
        let text = source.to_string();
        let error = RequestError::BadName(source);
        assert_name_is_refused(&node, ["default", name], &process, &error).await;
        assert_eq!(supervisor.get::<Counter>(name).add(1).await, Err(error.clone().into()));
        assert_eq!(groups.join(name, &process).await, Err(error.clone().into()));
        assert_eq!(groups.members(name), Ok(vec![]));
        let refusal = supervisor.ensure::<Counter>(name, ()).await.unwrap_err();
        assert_eq!((refusal.to_string(), refusal), (text, error.into()));
    }

    // Given as bytes, a name may contain control characters.
    node.registry("default").register(b"a\x07\xff", &process).await.unwrap();
    assert_eq!(node.registry("default").lookup(b"a\x07\xff").unwrap().process, process);
}

/// B88. Every operation on an undeclared registry fails with an error that lists the declared ones.
#[tokio::test(start_paused = true)]
async fn operations_on_undeclared_registry_fail() {
    let node = lone_node().await;
    let process = idle(&node).await;
    let among = |declared: [&str; 2]| UnknownRegistry {
        name: "crats".into(),
        declared: declared.map(str::to_owned).into(),
    };
    let registry = node.registry("crats");
    let unknown = among(["carts", "default"]);
    let error = RequestError::from(unknown.clone());
    assert_name_is_refused(&node, ["crats", "x"], &process, &error).await;
    let freed = registry.unregister_matching(&process, |_, _| true).await.unwrap_err();
    let text = "\"crats\" is not declared on this node; the declared names are carts, default";
    assert_eq!((freed.to_string(), freed), (text.into(), error.clone().into()));
    let alias = node.registry("carts").register("x", &registry.get::<Counter>("x")).await;
    assert_eq!(alias, Err(error.into()));
    assert_eq!(registry.select().entries(), Err(unknown.clone()));
    assert_eq!(registry.select().count(), Err(unknown.clone()));
    assert_eq!(registry.snapshot(), Err(unknown.clone()));
    assert_eq!(registry.metadata(), Err(unknown.clone()));
    assert_eq!(registry.subscribe().map(drop), Err(unknown));

    // Methods that cannot fail return nothing, because another node may have declared the registry.
    assert_eq!((registry.count(), registry.names_of(&process)), (0, vec![]));

    let groups = node.groups("crats");
    let unknown = among(["default", "rooms"]);
    assert_eq!(groups.join("x", &process).await, Err(RequestError::from(unknown.clone()).into()));
    assert_eq!(groups.members("x"), Err(unknown.clone()));
    assert_eq!(groups.groups_of(&process), Err(unknown.clone()));
    assert_eq!(groups.names(), Err(unknown));
}

/// B127. A node that has caught up with the token of a write shows this write.
#[tokio::test(start_paused = true)]
async fn causal_token_makes_writes_visible_elsewhere() {
    let rig = Rig::new();
    let [a, b, c] = rig.nodes(|_, node| node).await;
    rig.hub().delay(a.id(), c.id(), std::time::Duration::from_millis(100));
    let cart = a.supervisor("default").ensure::<Counter>("cart", ()).await.unwrap();
    let mut token = a.registry("default").register("alias", &cart).await.unwrap();
    token.join(&cart.as_handle().causal_token());
    for node in [c, b] {
        node.wait_for(&token).await.unwrap();
        let holder = node.registry("default").lookup("alias").map(|of| of.process);
        assert_eq!(holder, cart.as_handle().process_id());
        assert_eq!(
            node.supervisor("default").lookup("cart").unwrap().process,
            cart.as_handle().process_id()
        );
    }
}
