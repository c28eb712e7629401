//! The runtime of a simulated machine fulfils the contract of its trait.

use std::sync::Arc;
use std::time::Duration;

use ordu_core::transport::Runtime;
use ordu_core::{Time, WallTime};
use ordu_sim::Medium;
use ordu_sim::internal::{Lab, MadsimRuntime, simulate, spawn};
use ordu_sim::{N1, N2};
use ordu_transport_tcp::Net;

use crate::harness::converged;

#[test]
fn sleep_ends_in_time_on_both_clocks() {
    simulate(1, async |_| {
        let runtime = MadsimRuntime::current();
        let began = runtime.now();
        let wall = runtime.wall();
        assert!(WallTime::from_millis(1_500_000_000_000) < wall, "before July 2017: {wall}");
        for us in [1, 500, 1_000, 3_600_000_000] {
            let at = runtime.now() + Duration::from_micros(us);
            runtime.sleep_until(at).await;
            let late = runtime.now().since(at);
            assert!(at <= runtime.now(), "woken early, at {}", runtime.now());
            assert!(late <= Duration::from_millis(2), "{late:?} late");
        }
        let before = runtime.now();
        runtime.sleep_until(Time::ZERO).await;
        assert_eq!(runtime.now(), before);
        let passed = Duration::from_millis(runtime.wall().as_millis() - wall.as_millis());
        assert!(passed.abs_diff(before.since(began)) <= Duration::from_millis(1), "{passed:?}");
    });
}

/// The event loop of a node polls its sleep on every event, which must not add a timer each time.
#[test]
fn frequently_polled_sleep_ends_once() {
    simulate(1, async |_| {
        let runtime = Arc::new(MadsimRuntime::current());
        let (sender, mut receiver) = tokio::sync::mpsc::channel(1);
        let ticker = Arc::clone(&runtime);
        runtime.spawn(Box::pin(async move {
            while sender.send(()).await.is_ok() {
                let at = ticker.now() + Duration::from_millis(1);
                ticker.sleep_until(at).await;
            }
        }));
        let at = runtime.now() + Duration::from_secs(1);
        let mut sleep = runtime.sleep_until(at);
        let mut polls = 0;
        loop {
            tokio::select! {
                biased;
                () = &mut sleep => break,
                Some(()) = receiver.recv() => polls += 1,
            }
        }
        assert!(polls > 400, "{polls}");
        assert!(runtime.now().since(at) <= Duration::from_millis(2));
    });
}

#[test]
#[should_panic(expected = "planned")]
fn task_panic_ends_the_simulation() {
    simulate(1, async |_| {
        let runtime = MadsimRuntime::current();
        runtime.spawn(Box::pin(async { panic!("planned") }));
        runtime.sleep_until(runtime.now() + Duration::from_secs(1)).await;
    });
}

/// Also a frozen node, and one that an unfinished task waits for.
#[test]
fn finished_simulation_drops_its_nodes() {
    #[derive(Default)]
    struct Idle;

    #[ordu::child(kind = "idle", stateless, env = Arc<()>)]
    impl Idle {}

    for medium in Medium::ALL {
        let env = Arc::new(());
        let shared = Arc::downgrade(&env);
        simulate(1, async move |log| {
            let describe = move |node: ordu::NodeBuilder| node.child::<Idle>(Arc::clone(&env));
            let cluster = converged(&log, medium, 2, describe).await;
            let node = cluster.node(N1);
            node.supervisor().ensure::<Idle>("idle", ()).await.expect("it starts");
            spawn(async move { node.wait_stopped().await });
            cluster.pause(N2);
            cluster.pass(Duration::from_secs(1)).await;
        });
        assert_eq!(shared.strong_count(), 0, "{medium:?}");
    }
}

#[test]
fn connection_to_missing_machine_is_refused() {
    simulate(1, async |_| {
        let mut lab = Lab::default();
        lab.boot(N1, std::future::pending);
        let (sender, receiver) = tokio::sync::oneshot::channel();
        lab.spawn(N1, async move {
            let result = MadsimRuntime::current().connect(&Lab::address(N2).to_string()).await;
            sender.send(result.map(drop).map_err(|error| error.kind())).unwrap();
        });
        assert_eq!(receiver.await.unwrap(), Err(std::io::ErrorKind::ConnectionRefused));
    });
}
