//! Queries that return many names.

use ordu::registry::Holder;
use ordu::{Name, Node, Replicas};

use crate::transports::{on_all_transports, spawn_idle};

/// A query returns all names with their holders and values, on every member, and nothing from an
/// empty registry. Names can be selected by prefix and by a filter on name, holder and value, to be
/// listed or counted. The filter is a closure, so it cannot be malformed. The caller's closure runs
/// if a name has a holder, and does not run otherwise.
///
/// Covers B70 to B76, B79, B81, B82 in `tests/BEHAVIOURS.md`.
#[test]
fn queries_return_same_names_on_every_node() {
    on_all_transports(async |_, [a, b, c]| {
        let all = |node: &Node| node.registry_named("carts").unwrap().select().entries();
        assert_eq!(all(&b), []);
        let first = spawn_idle(&a).await;
        let second = spawn_idle(&c).await;
        for number in 0..10 {
            let process = if number % 2 == 0 { &first } else { &second };
            let name = format!("cart/{number}");
            let register = a
                .registry_named("carts")
                .unwrap()
                .register(name, process)
                .value(number.to_string());
            register.replicated(Replicas::All).await.unwrap();
        }
        a.registry_named("carts")
            .unwrap()
            .register("car", &first)
            .replicated(Replicas::All)
            .await
            .unwrap();
        a.registry().register("cart/x", &first).replicated(Replicas::All).await.unwrap();

        for node in [&a, &b, &c] {
            let registry = node.registry_named("carts").unwrap();
            assert_eq!((registry.count(), all(node).len()), (11, 11));
            let of_first = |_: &Name, found: &Holder| found.process == first;
            let large = |_: &Name, found: &Holder| *b"5".as_slice() < *found.value;
            let carts = || registry.select().prefix("cart/");
            assert_eq!(carts().count(), 10);
            assert_eq!(carts().filter(of_first).count(), 5);
            let both = carts().filter(of_first).filter(large).names();
            assert_eq!(format!("{both:?}"), r#"["cart/6", "cart/8"]"#);
            assert_eq!(carts().limit(3).count(), 3);
            let first_two = carts().filter(of_first).limit(2).names();
            assert_eq!(format!("{first_two:?}"), r#"["cart/0", "cart/2"]"#);
            let by_name = registry.select().filter(|name, _| name.as_bytes().ends_with(b"r"));
            assert_eq!(format!("{:?}", by_name.names()), r#"["car"]"#);
            // A filter can run queries itself.
            let is_listed = |name: &Name, found: &Holder| {
                registry.names_of(&found.process).contains(name) && carts().count() == 10
            };
            assert_eq!(registry.select().filter(is_listed).count(), 11);
            let snapshot = registry.snapshot();
            assert_eq!((snapshot.len(), &snapshot[b"cart/7".as_slice()].process), (11, &second));
            let told = registry.lookup("cart/3").map(|found| (found.process, found.value));
            assert_eq!(told, Some((second.clone(), "3".into())));
            assert_eq!(registry.lookup("cart/x"), None);
        }
    });
}
