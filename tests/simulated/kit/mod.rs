//! The kit finds what its expectations name, and accuses no correct process.

mod children;
#[cfg(target_os = "linux")]
mod departure;
mod guide;
mod merges;
#[cfg(target_os = "linux")]
mod outsiders;
mod reports;
mod scripts;
#[cfg(target_os = "linux")]
mod sockets;
#[cfg(target_os = "linux")]
mod streams;
mod verdicts;

use std::collections::BTreeSet;
use std::panic::catch_unwind;
use std::sync::Mutex;
use std::time::Duration;

use ordu::config::Rule;
use ordu::{Child, SupervisorConfig};
use ordu_sim::{
    Class, Fault, Host, N1, N2, N3, RandomFault, Simulation, Topology, always, at_most_one,
    at_most_one_per_side, consistent_views, equal, eventually, lossless_merges,
};
use serde::{Deserialize, Serialize};

use crate::harness::{assert_contains, assert_fails, under};

const SECOND: Duration = Duration::from_secs(1);

/// Returns the seed that each simulation runs first, which depends on the environment.
fn first_seed() -> u64 {
    ordu_sim::seeds(1).start
}

#[derive(Default, Serialize, Deserialize)]
struct Cart(BTreeSet<u64>);

#[ordu::child(kind = "cart")]
impl Cart {
    fn add(&mut self, item: u64) {
        self.0.insert(item);
    }

    #[ordu(merge)]
    fn merge(&mut self, other: Self) {
        self.0.extend(other.0);
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Unmerged(BTreeSet<u64>);

#[ordu::child(kind = "cart")]
impl Unmerged {
    fn add(&mut self, item: u64) {
        self.0.insert(item);
    }
}

/// The items that a cart has confirmed.
type Answered = Mutex<BTreeSet<u64>>;

/// A simulation in which all machines are alone for 15 s.
fn carts<P: Child<Env = ()>>() -> Simulation {
    let simulation = Simulation::new(3).child::<P>(|_| ()).client(SECOND / 2, async |client| {
        let cart = client.node().supervisor().ensure::<Cart>("cart/7", ()).await?;
        let item = client.below(1_000_000);
        cart.add(item).await?;
        client.shared::<Answered>().lock().expect("no client panics").insert(item);
        Ok(())
    });
    let simulation = simulation.duration(20 * SECOND).faults([]).seeds(1);
    under(simulation, [(5, Fault::Cut(Topology::Isolated))])
}

#[test]
fn no_answered_item_is_lost_in_splits_and_freezes_under_any_rule() {
    for rule in [Rule::oldest, Rule::newest] {
        let all_items = eventually("no item is lost", |moment| {
            let cart = moment.child::<Cart>("cart/7")?;
            let answered = moment.shared::<Answered>();
            assert!(answered.lock().expect("no client panics").is_subset(&cart.0));
            Ok(())
        });
        let simulation = carts::<Cart>().configure(move |node| node.conflict_rule(rule()));
        let faults = [RandomFault::Partitions, RandomFault::Freezes];
        assert!(0 < simulation.faults(faults).expect(all_items).seeds(16).run().merges());
    }
}

#[test]
fn failure_without_shrinking_keeps_its_whole_schedule() {
    let counterexample = carts::<Unmerged>().without_shrinking().check().unwrap_err();
    let steps = counterexample.plan().steps.len();
    let report = counterexample.to_string();
    assert!(report.contains(&format!("The schedule has {steps} steps")), "{report}");
}

#[test]
fn merge_without_a_hook_fails_unless_the_loss_is_accepted() {
    assert_fails(carts::<Unmerged>(), Class::Safety, "loses a message");
    assert!(0 < carts::<Unmerged>().without(lossless_merges()).run().merges());
}

#[test]
fn summary_counts_the_merges_with_turns_that_cannot_be_repeated() {
    #[derive(Default, Serialize, Deserialize)]
    struct Waiting(BTreeSet<u64>);

    #[ordu::child(kind = "cart")]
    impl Waiting {
        async fn add(&mut self, item: u64) {
            self.0.insert(ordu_sim::internal::spawn(async move { item }).await.unwrap());
        }
    }
    let summary = carts::<Waiting>().run();
    assert!(0 < summary.merges() && summary.unjudged_merges() == summary.merges(), "{summary}");
    assert!(summary.to_string().contains("could not check"), "{summary}");
    assert_eq!(carts::<Cart>().run().unjudged_merges(), 0);
}

#[test]
fn set_with_removals_passes_only_if_it_keeps_them() {
    macro_rules! set {
        ($name:ident, |$set:ident, $item:ident| $remove:expr) => {
            /// Each addition, and the removed ones.
            #[derive(Default, Serialize, Deserialize)]
            struct $name(BTreeSet<u64>, BTreeSet<u64>);

            #[ordu::child(kind = "cart")]
            impl $name {
                fn add(&mut self, item: u64) {
                    let ($set, $item) = (self, item);
                    if item % 3 == 0 { $remove } else { _ = $set.0.insert(item) }
                }

                #[ordu(merge)]
                fn merge(&mut self, other: Self) {
                    self.0.extend(other.0);
                    self.1.extend(other.1);
                }
            }
        };
    }
    set!(Observed, |set, _item| set.1.extend(&set.0));
    set!(Forgetful, |set, item| set.0 = BTreeSet::from([item % 2]));
    assert!(0 < carts::<Observed>().run().merges());
    assert_fails(carts::<Forgetful>().seeds(40), Class::Safety, "loses a message");
}

#[test]
fn duplicates_break_the_expectations_that_forbid_them() {
    assert_fails(carts::<Cart>().expect(at_most_one()), Class::Safety, "both run child cart/7");
    let at_once = at_most_one_per_side().within(Duration::ZERO);
    // In some runs, the merge falls between two checks.
    assert_fails(
        carts::<Cart>().expect(at_once).seeds(80),
        Class::Safety,
        "reach each other, but both run",
    );
}

#[test]
fn function_that_runs_twice_is_a_duplicate() {
    #[ordu::child]
    async fn worker() {
        std::future::pending().await
    }

    let simulation = Simulation::new(3).child::<worker>(|_| ()).client(SECOND, async |client| {
        client.node().supervisor().ensure::<worker>("worker", ()).await?;
        Ok(())
    });
    let simulation = simulation.duration(20 * SECOND).faults([]).seeds(1);
    let simulation = under(simulation, [(5, Fault::Cut(Topology::Isolated))]);
    assert_fails(simulation.expect(at_most_one()), Class::Safety, "both run child worker");
}

#[test]
fn exclusive_child_runs_at_most_once() {
    let exclusive = carts::<Cart>().faults(RandomFault::all()).configure(|node| {
        node.voters(["n1", "n2", "n3"]).supervisor(SupervisorConfig::exclusive("default"))
    });
    assert!(0 < exclusive.expect(at_most_one()).seeds(16).run().restarts());
}

#[test]
fn own_expectations_fail_with_their_label() {
    let on_one = always("one machine", |moment| {
        assert!(moment.running("cart/7").len() < 3);
        Ok(())
    });
    assert_fails(carts::<Cart>().expect(on_one), Class::Safety, "one machine fails on seed");
    let never = eventually("never", |_| Err("not yet".to_owned())).within(SECOND);
    assert_fails(carts::<Cart>().expect(never), Class::Liveness, "not yet, 1s after all faults");
}

#[test]
fn start_code_runs_once_after_each_start_of_a_node() {
    type Starts = Mutex<Vec<Host>>;
    let simulation = carts::<Cart>().on_start(async |client| {
        client.shared::<Starts>().lock().expect("no client panics").push(client.host());
        std::future::pending().await
    });
    let each_start_counts = eventually("each start counts", |moment| {
        let mut starts = moment.shared::<Starts>().lock().expect("no client panics").clone();
        starts.sort();
        equal(starts, vec![N1, N2, N2, N3])
    });
    under(simulation, [(2, Fault::Restart(N2))]).expect(each_start_counts).run();
}

#[test]
fn failure_panics_with_its_report_and_the_address_of_its_timeline() {
    let panic = catch_unwind(|| _ = carts::<Unmerged>().run()).unwrap_err();
    let report = panic.downcast_ref::<String>().expect("the panic has a message");
    let (_, file) = report.split_once("timeline: file://").expect("a timeline is written");
    assert_contains(&std::fs::read_to_string(file).unwrap(), &[">cart/7 #2<", ">merge<"]);
    for part in [
        "loses a message",
        "calls child cart/7: add(item: ",
        "a cut begins",
        "replay with: ORDU_SEED=",
    ] {
        assert!(report.contains(part), "{part:?} is not in {report}");
    }
}

#[test]
fn final_check_sees_all_nodes_and_fails_by_an_error_or_by_hanging() {
    let simulation =
        || Simulation::new(2).client(SECOND, async |_| Ok(())).duration(Duration::ZERO);
    let failing = simulation().finally(async |clients| match clients.len() {
        2 => Err("both nodes are wrong".into()),
        _ => Ok(()),
    });
    assert_fails(failing, Class::Liveness, "both nodes are wrong");
    let hanging = simulation().finally(async |clients| {
        clients[0].sleep(601 * SECOND).await;
        Ok(())
    });
    assert_fails(hanging, Class::Liveness, "did not finish within 600s");
}

#[test]
fn process_that_no_node_shows_breaks_consistent_views() {
    #[derive(Default, Serialize, Deserialize)]
    struct Hanging;

    #[ordu::child(kind = "hanging")]
    impl Hanging {
        #[ordu(stop)]
        async fn stop(&mut self) {
            std::future::pending().await
        }
    }

    let simulation =
        Simulation::new(2).child::<Hanging>(|_| ()).client(SECOND / 2, async |client| {
            let supervisor = client.node().supervisor();
            let child = supervisor.start::<Hanging>(()).grace(60 * SECOND).await?;
            child.as_handle().terminate().await?;
            Ok(())
        });
    let simulation = simulation.duration(2 * SECOND).faults([]);
    assert_fails(
        simulation.expect(consistent_views().within(5 * SECOND)),
        Class::Liveness,
        ", but the nodes show None",
    );
}

#[test]
fn eventual_state_must_persist() {
    let early = eventually("early", |moment| {
        if moment.now() < ordu::Time::ZERO + 5 * SECOND {
            Ok(())
        } else {
            Err("it is late".to_owned())
        }
    });
    let simulation = Simulation::new(2).client(SECOND, async |_| Ok(())).duration(Duration::ZERO);
    assert_fails(simulation.expect(early.within(SECOND)), Class::Liveness, "it is late");
}

#[test]
fn fault_on_unknown_machine_is_refused() {
    let simulation = under(Simulation::new(2), [(1, Fault::Kill(N3))]);
    assert_fails(simulation, Class::Panic, "the simulation has no machine n3");
}

#[test]
#[should_panic(expected = "at_most_one() has no time limit")]
fn at_most_one_refuses_a_time_limit() {
    _ = at_most_one().within(SECOND);
}
