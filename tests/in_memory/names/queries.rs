//! Pages and snapshots of names. `tests/simulated` tests the filters.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::harness::{idle, lone_node};

#[tokio::test(start_paused = true)]
async fn pages_contain_all_names() {
    let node = lone_node().await;
    let registry = node.registry_named("carts").unwrap();
    let process = idle(&node).await;
    for number in 0..25 {
        registry.register(format!("cart/{number}"), &process).await.unwrap();
    }
    let select = || registry.select().prefix("cart/").limit(10);
    let mut pages = vec![select().names()];
    while let Some(last) = pages.last().unwrap().last() {
        pages.push(select().after(last).names());
    }
    assert_eq!(pages.iter().map(Vec::len).collect::<Vec<_>>(), [10, 10, 5, 0]);
    assert_eq!(pages.concat(), registry.select().names());
}

/// The writer changes names in a fixed order. Every snapshot must match one moment of it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_is_consistent_during_updates() {
    let node = lone_node().await;
    let registry = node.registry_named("carts").unwrap();
    let process = idle(&node).await;
    for name in ["left", "right"] {
        registry.register(name, &process).value("0").await.unwrap();
    }
    let stop = Arc::new(AtomicBool::new(false));
    let reader = std::thread::spawn({
        let registry = registry.clone();
        let stop = Arc::clone(&stop);
        move || {
            let mut asked = 0;
            let mut seen = 0_u64;
            while !stop.load(Ordering::Relaxed) {
                let names = registry.snapshot();
                let number =
                    |name: &str| names[name.as_bytes()].value.to_string().parse::<u64>().unwrap();
                let left = number("left");
                let right = number("right");
                assert!(left == right || left == right + 1, "left is {left}, right is {right}");
                // The third name exists only between the two updates.
                assert!(names.contains_key(b"between".as_slice()) <= (left == right + 1));
                assert!(seen <= left, "left is {left} after {seen}");
                asked += 1;
                seen = left;
            }
            asked
        }
    });
    for step in 1..=500_u64 {
        registry.update("left", &process, move |_| step.to_string()).await.unwrap();
        registry.register("between", &process).await.unwrap();
        registry.unregister("between", &process).await.unwrap();
        registry.update("right", &process, move |_| step.to_string()).await.unwrap();
    }
    stop.store(true, Ordering::Relaxed);
    assert!(0 < reader.join().unwrap());
}
