//! Neither a panic hook, a log line nor a constant static changes a verdict, and no loop hangs one.

use std::collections::{HashMap, HashSet};
use std::process::Command;
use std::sync::LazyLock;
use std::time::Instant;

use ordu::Context;
use ordu_sim::{Class, N1, N2, N3, Simulation};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::harness::{assert_contains, assert_fails};
use crate::kit::{Cart, SECOND};

static PRICES: LazyLock<HashMap<&str, u64>> = LazyLock::new(|| [("tea", 3), ("jam", 4)].into());

#[derive(Default, Serialize, Deserialize)]
struct Shop(u8);

#[ordu::child(kind = "shop")]
impl Shop {
    fn add(&mut self, count: u8) {
        self.0 = self.0.checked_add(count).expect("the stock overflows");
    }

    fn offers(&self) -> Vec<u64> {
        let price = PRICES["tea"];
        HashSet::<u64>::from_iter((1..20).map(|count| count * price)).into_iter().collect()
    }

    fn draw(&mut self) -> u8 {
        tracing::debug!(request = %Uuid::new_v4(), "drawing");
        tracing::trace!(request = %Uuid::new_v4(), "still drawing");
        Uuid::new_v4().as_bytes()[0]
    }
}

fn with_shop(script: impl AsyncFn(ShopHandle) + Send + Sync + 'static) -> Simulation {
    Simulation::new(2).child::<Shop>(|_| ()).seeds(1).script(async move |cluster| {
        script(cluster.node(N1).supervisor().ensure::<Shop>("shop", ()).await?).await;
        Ok(())
    })
}

fn overflow() -> Simulation {
    with_shop(async |shop| {
        for _ in 0..2 {
            _ = shop.add(200).await;
        }
    })
}

#[test]
fn panic_fails_the_run_despite_the_hook_of_the_application() {
    let set_hook = || std::panic::set_hook(Box::new(|panic| eprintln!("{panic}")));
    let in_child = overflow().on_start(async move |_| {
        set_hook();
        Ok(())
    });
    assert_fails(in_child, Class::Panic, "the stock overflows");
    let in_task = Simulation::new(2).script(async move |_| {
        set_hook();
        _ = tokio::spawn(async { panic!("in a task") }).await;
        Ok(())
    });
    assert_fails(in_task, Class::Panic, "in a task (");
}

#[test]
fn allowed_panic_passes_and_hides_no_other() {
    overflow().allow_panic("overflows").run();
    assert_fails(overflow().allow_panic("another"), Class::Panic, "the stock overflows");
    let both = Simulation::new(2).allow_panic("meant").script(async |_| {
        for text in ["a mistake", "meant"] {
            drop(tokio::spawn(async move { panic!("{text}") }).await);
        }
        Ok(())
    });
    assert_fails(both, Class::Panic, "a mistake");
}

#[test]
fn constant_table_does_not_fail_the_first_simulation() {
    with_shop(async |shop| assert_eq!(shop.offers().await.unwrap().len(), 19)).run();
}

#[test]
fn replay_fails_as_the_search_has_whatever_it_logs() {
    const NAME: &str = "kit::verdicts::replay_fails_as_the_search_has_whatever_it_logs";
    const IS_REPLAY: &str = "ORDU_TEST_IS_REPLAY";
    let simulation = with_shop(async |shop| {
        let ticket = shop.draw().await.unwrap();
        assert!(ticket < 128, "the bug, with ticket {ticket}");
    });
    if std::env::var_os(IS_REPLAY).is_some() {
        simulation.run();
        return;
    }
    let failure = simulation.seeds(400).check().unwrap_err();
    let reason = failure.violation().reason.lines().next().unwrap();
    for (filter, logged) in [("debug", "drawing request="), ("trace", "still drawing"), ("off", "")]
    {
        let mut replay = Command::new(std::env::current_exe().unwrap());
        replay.args([NAME, "--exact"]).env(IS_REPLAY, "1").env("RUST_LOG", filter);
        let output = replay.env("ORDU_SEED", failure.seed().to_string()).output().unwrap();
        assert_contains(&String::from_utf8_lossy(&output.stdout), &[reason, logged]);
    }
}

async fn ignore_closed_channel() {
    let (_, mut lines) = tokio::sync::mpsc::channel::<String>(1);
    loop {
        drop(lines.recv().await);
    }
}

#[ordu::child]
async fn forwarder(cx: Context) {
    tokio::select! {
        biased;
        _ = cx.stopped() => (),
        () = ignore_closed_channel() => (),
    }
}

#[test]
fn child_that_spins_is_reported() {
    let simulation = Simulation::new(2).child::<forwarder>(|_| ()).script(async |cluster| {
        let child = cluster.node(N1).supervisor().ensure::<forwarder>("forwarder", ()).await?;
        cluster.sleep(SECOND).await;
        Ok(child.terminate().await.map(drop)?)
    });
    let reason = simulation.check().unwrap_err().violation().reason.clone();
    assert!(reason.starts_with("child forwarder #1 on n") && reason.contains(" spins"), "{reason}");
}

#[cfg(tokio_unstable)]
#[test]
fn spawned_task_that_spins_is_reported() {
    let simulation = Simulation::new(2).script(async |cluster| {
        tokio::spawn(ignore_closed_channel());
        cluster.sleep(30 * SECOND).await;
        Ok(())
    });
    let reason = simulation.without(ordu_sim::deterministic()).check().unwrap_err().to_string();
    assert_contains(&reason, &["verdicts.rs:", "has spawned spins"]);
}

#[test]
fn long_work_and_a_short_busy_wait_do_not_count_as_spinning() {
    let simulation = Simulation::new(2).seeds(1).script(async |_| {
        let (sender, mut numbers) = tokio::sync::mpsc::unbounded_channel();
        (0..300_000).try_for_each(|number| sender.send(number))?;
        drop(sender);
        while numbers.recv().await.is_some() {}
        tokio::time::sleep(SECOND).await;

        let began = Instant::now();
        while began.elapsed() < SECOND / 5 {
            tokio::task::yield_now().await;
        }
        Ok(())
    });
    simulation.run();
}

#[test]
fn invariant_reads_both_copies_of_a_child() {
    let simulation = Simulation::new(3).child::<Cart>(|_| ()).child::<Shop>(|_| ()).seeds(1);
    let simulation = simulation.script(async |cluster| {
        let [a, b, _] = cluster.nodes();
        a.supervisor().ensure::<Shop>("shop", ()).await?;
        a.supervisor().ensure::<Cart>("cart", ()).await?;
        cluster.partition(&[N1], &[N2, N3]);
        cluster.sleep(10 * SECOND).await;
        a.supervisor().get::<Cart>("cart").add(1).await?;
        b.supervisor().get::<Cart>("cart").add(2).await?;

        let mut copies = cluster.inspect(|moment| moment.children::<Cart>());
        copies.sort_by_key(|copy| copy.host);
        assert!(copies.iter().all(|copy| copy.name.as_deref() == Some("cart")));
        assert_eq!(copies[0].host, N1);
        let states = Vec::from_iter(copies.iter().map(|copy| Vec::from_iter(&copy.state.0)));
        assert_eq!(states, [[&1], [&2]]);
        Ok(())
    });
    simulation.run();
}
