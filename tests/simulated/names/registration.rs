//! Names, values and addresses.

use std::time::Duration;

use ordu::error::{RequestError, WriteError};
use ordu::inspect::DeletionReason;
use ordu::registry::{NameEvent, ValueChange};
use ordu::{Blob, CallError, Name, Recipient, Replicas};

use crate::transports::{Clerk, on_all_transports, spawn_idle};

/// A registered name cannot be registered again, neither by its holder nor by another process, but
/// the holder can register a second name. Lookups return the value with the name at once, and names
/// are counted. A node reads its own writes at once, and all nodes read fully replicated ones.
///
/// Covers B61, B62, B66, B67, B80, B85, B127 in `tests/BEHAVIOURS.md`.
#[test]
fn registered_name_has_one_holder_on_all_nodes() {
    on_all_transports(async |_, [a, b, c]| {
        let mine = spawn_idle(&a).await;
        let other = spawn_idle(&b).await;
        let carts = a.registry_named("carts").unwrap();
        carts.register("cart/1", &mine).value("red").replicated(Replicas::All).await.unwrap();
        carts.register("cart/2", &mine).replicated(Replicas::All).await.unwrap();

        for node in [&a, &b, &c] {
            let registry = node.registry_named("carts").unwrap();
            let found = registry.lookup("cart/1").unwrap();
            assert_eq!((found.process, &*found.value), (mine.clone(), b"red".as_slice()));
            assert_eq!((registry.count(), node.registry().count()), (2, 0));
            for process in [&mine, &other] {
                let taken = registry.register("cart/1", process).await;
                let holder = mine.clone();
                let name = Name::new("cart/1").unwrap();
                assert_eq!(taken.map(drop), Err(WriteError::NameTaken { name, holder }));
            }
            assert_eq!(registry.names_of(&mine).len(), 2);
            assert!(registry.names_of(&other).is_empty(), "a rejected process holds no names");
        }
    });
}

/// A process holds all names that it registered, through any node. Other processes hold none of
/// them. An unregistered name disappears from the local node at once, and from the others soon
/// after. A matching unregistration frees only names of the given process. A process cannot
/// unregister the name of another one.
///
/// Covers B68, B69, B77, B78, B135 in `tests/BEHAVIOURS.md`.
#[test]
fn only_holder_can_unregister_its_names() {
    on_all_transports(async |harness, [a, b, c]| {
        let mine = spawn_idle(&a).await;
        let other = spawn_idle(&c).await;
        for (node, name) in [(&a, "cart/1"), (&b, "cart/2"), (&c, "keep")] {
            node.registry_named("carts")
                .unwrap()
                .register(name, &mine)
                .replicated(Replicas::All)
                .await
                .unwrap();
        }
        b.registry_named("carts")
            .unwrap()
            .register("cart/3", &other)
            .replicated(Replicas::All)
            .await
            .unwrap();
        assert_eq!(a.registry_named("carts").unwrap().names_of(&mine).len(), 3);
        assert!(a.registry().names_of(&mine).is_empty());

        let refused = b.registry_named("carts").unwrap().unregister("cart/1", &other).await;
        let name = Name::new("cart/1").unwrap();
        let not_holder = WriteError::NotHolder { name, process: other.clone() };
        assert_eq!(refused, Err(not_holder));
        assert_eq!(c.registry_named("carts").unwrap().lookup("cart/1").unwrap().process, mine);

        let mut events = c.registry_named("carts").unwrap().subscribe();
        let _snapshot = events.next().await;
        c.registry_named("carts").unwrap().unregister("cart/2", &mine).await.unwrap();
        assert_eq!(c.registry_named("carts").unwrap().lookup("cart/2"), None);
        let Some(NameEvent::Freed { reason, .. }) = events.next().await else {
            panic!("not freed")
        };
        assert_eq!(reason, DeletionReason::Unregistered);
        let fits = |name: &Name, _: &ordu::registry::Holder| name.as_bytes().starts_with(b"cart/");
        let freed =
            a.registry_named("carts").unwrap().unregister_matching(&mine, fits).await.unwrap();
        assert!(freed.contains(&Name::new("cart/1").unwrap()), "{freed:?}");
        for node in [&a, &b, &c] {
            let names =
                async || format!("{:?}", node.registry_named("carts").unwrap().select().names());
            harness.until("the rest", async || names().await == r#"["cart/3", "keep"]"#).await;
        }
        let has_value = |_: &Name, found: &ordu::registry::Holder| !found.value.is_empty();
        assert_eq!(
            a.registry_named("carts").unwrap().unregister_matching(&mine, has_value).await,
            Ok(vec![])
        );
        c.registry_named("carts")
            .unwrap()
            .register("cart/2", &other)
            .await
            .expect("the name is free again");
    });
}

/// The holder updates its value and receives the old and the new one, and lookups return the new
/// value at once. Other processes cannot update it. Concurrent updates are all applied.
///
/// Covers B83, B84, B127, B135 in `tests/BEHAVIOURS.md`.
#[test]
fn only_holder_can_update_values() {
    on_all_transports(async |_, [a, b, c]| {
        let mine = spawn_idle(&a).await;
        let other = spawn_idle(&b).await;
        let register = a.registry_named("carts").unwrap().register("sum", &mine).value("0");
        register.replicated(Replicas::All).await.unwrap();
        let add = |old: &Blob| (old.to_string().parse::<u64>().unwrap() + 1).to_string();
        for node in [&a, &b, &c] {
            let registry = node.registry_named("carts").unwrap();
            let ValueChange { new, old, .. } = registry.update("sum", &mine, add).await.unwrap();
            assert_eq!(add(&old), new.to_string());
            assert_eq!(registry.lookup("sum").unwrap().value, new);
            let name = Name::new("sum").unwrap();
            let refused = WriteError::NotHolder { name, process: other.clone() };
            assert_eq!(registry.update("sum", &other, add).await, Err(refused));
        }
        let carts = a.registry_named("carts").unwrap();
        let updates = (0..50).map(|_| carts.update("sum", &mine, add).into_future());
        assert!(futures_util::future::join_all(updates).await.iter().all(Result::is_ok));

        let updated = carts.update("none", &carts.get::<Clerk>("none"), add).await;
        assert_eq!(updated, Err(WriteError::NotFound));
        let bytes = (64 << 10) + 1;
        let max = 64 << 10;
        let too_large = || RequestError::TooLarge { what: "value".into(), bytes, max };
        let updated = carts.update("sum", &mine, move |_| vec![0; bytes]).await;
        assert_eq!(updated, Err(too_large().into()));
        let registered = carts.register("large", &mine).value(vec![0; bytes]).await;
        assert_eq!(registered, Err(too_large().into()));
        assert_eq!(carts.lookup("sum").unwrap().value.to_string(), "53");
    });
}

/// A child can be started, found, called and sent to by its address, from every node. A second
/// start under the same address returns the first process. Calls to an unused address or an unknown
/// registry fail with an error.
///
/// Covers B65, B86 to B89 in `tests/BEHAVIOURS.md`.
#[test]
fn children_are_reachable_by_address() {
    on_all_transports(async |harness, [a, b, c]| {
        let carts = c.registry_named("carts").unwrap();
        let by_name = c.supervisor().get::<Clerk>("cart/7");
        let by_alias = carts.get::<Clerk>("alias");
        for unused in [&by_name, &by_alias] {
            assert_eq!(unused.add(1).await, Err(CallError::NotFound));
            assert_eq!(unused.add(1).send_at_most_once().await, Err(CallError::NotFound));
            assert_eq!(unused.as_handle().process_id(), None);
            assert_eq!(carts.register("other", unused).await, Err(WriteError::NotFound));
        }

        let cart = a.supervisor().ensure::<Clerk>("cart/7", 40).await.unwrap();
        harness.wait_converged().await;
        let process = cart.as_handle().process_id().unwrap();
        let again = b.supervisor().ensure::<Clerk>("cart/7", 0).await.unwrap();
        assert_eq!(
            (again.as_handle().process_id(), again.as_handle().was_replicated()),
            (Some(process.clone()), None)
        );

        // An alias belongs to the process that the address resolves to at that time.
        for alias in ["alias", "other"] {
            carts.register(alias, &by_name).value("new").replicated(Replicas::All).await.unwrap();
            assert_eq!(carts.lookup(alias).unwrap().process, process);
        }

        let by_id = a.supervisor().child(cart.as_handle().child_id().unwrap());
        let mut total = 40;
        for to in
            [Recipient::from(&by_name), (&by_alias).into(), (&by_id).into(), (&process).into()]
        {
            // An address can be stored, and used on any node.
            let encoded = ordu_core::wire::encode(&to);
            assert_eq!(ordu_core::wire::decode::<Recipient>(&encoded), Ok(to.clone()));
            for node in [&a, &b, &c] {
                let clerk = node.handle::<Clerk>(&to);
                assert_eq!(clerk.as_handle().process_id(), Some(process.clone()), "{to:?}");
                assert_eq!(clerk.add(1).await, Ok(total + 1), "{to:?}");
                assert_eq!(clerk.add(7).send_at_most_once().await, Ok(()), "{to:?}");
                total += 8;
                let heard = async || clerk.add(0).await == Ok(total);
                harness.until("the message to arrive", heard).await;
            }
        }

        carts.unregister("other", &by_name).await.unwrap();
        let change = carts.update("alias", &by_alias, |_| "used").await.unwrap();
        assert_eq!((change.old, change.new), ("new".into(), "used".into()));
        // The name that the child was started with remains.
        let freed = carts.unregister_matching(&cart, |_, _| true).await.unwrap();
        assert_eq!(format!("{freed:?}"), r#"["alias"]"#);
        for node in [&a, &b, &c] {
            let found = node.supervisor().lookup("cart/7").unwrap();
            assert_eq!(Some(found.id), cart.as_handle().child_id());
        }
    });
}

/// The names of a process that ends are freed on every node. Subscribers receive the registration
/// and the release of a name, on the node of the process and on the others.
///
/// Covers B95, B97, B98 in `tests/BEHAVIOURS.md`.
#[test]
fn names_are_freed_when_their_process_ends() {
    on_all_transports(async |harness, [a, b, c]| {
        let listeners = [&a, &b].map(|node| node.registry_named("carts").unwrap().subscribe());
        let clerk = a.spawn::<Clerk>((), 0).await.unwrap();
        let process = clerk.as_handle().process_id().unwrap();
        c.registry_named("carts")
            .unwrap()
            .register("clerk", &process)
            .replicated(Replicas::All)
            .await
            .unwrap();
        assert_eq!(clerk.finish().await, Ok(0), "the reply before it ends");
        for node in [&a, &b, &c] {
            let registry = node.registry_named("carts").unwrap();
            harness.until("the name to be free", async || registry.lookup("clerk").is_none()).await;
            assert_eq!((registry.count(), registry.names_of(&process)), (0, vec![]));
        }

        let name = || Name::new("clerk").unwrap();
        for mut names in listeners {
            let first = names.next().await.unwrap();
            assert_eq!(first, NameEvent::Snapshot { names: vec![], missed: 0 });
            let Some(NameEvent::Registered { name: taken, holder }) = names.next().await else {
                panic!("unexpected event")
            };
            assert_eq!((taken, holder.process), (name(), process.clone()));
            let reason = DeletionReason::Ended;
            let process = process.clone();
            let freed = NameEvent::Freed { name: name(), process, reason };
            assert_eq!(names.next().await, Some(freed));
        }
    });
}

/// Of many concurrent registrations of one name on one node, one succeeds, and the others fail with
/// the winner as the holder.
///
/// Covers B126 in `tests/BEHAVIOURS.md`.
#[test]
fn one_concurrent_registration_succeeds() {
    on_all_transports(async |harness, [a, b]| {
        let mut processes = Vec::new();
        for number in 0..20 {
            processes.push(spawn_idle(if number % 2 == 0 { &a } else { &b }).await);
        }
        let asked = processes.iter().map(|process| {
            let register = a.registry_named("carts").unwrap().register("throne", process);
            register.timeout(Duration::from_secs(20)).into_future()
        });
        let answers = futures_util::future::join_all(asked).await;
        let kings = answers.iter().filter(|answer| answer.is_ok()).count();
        assert_eq!(kings, 1, "{answers:?}");
        let king = a.registry_named("carts").unwrap().lookup("throne").unwrap().process;
        for answer in answers.iter().filter_map(|answer| answer.as_ref().err()) {
            let name = Name::new("throne").unwrap();
            let holder = king.clone();
            assert_eq!(*answer, WriteError::NameTaken { name, holder });
        }
        harness.wait_converged().await;
        assert_eq!(b.registry_named("carts").unwrap().lookup("throne").unwrap().process, king);
        for (number, process) in processes.iter().enumerate() {
            let register = a.registry_named("carts").unwrap().register(number.to_string(), process);
            register.await.expect("a refusal stops no process");
        }
    });
}
