//! States of the types in `ordu::merge`, and the agreement of the two checks of a merge.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use ordu::merge::{Counter, Map, Max, Register, Set};
use ordu::test::{BrokenLaw, MergeCheck};
use ordu::{Child, Context};
use ordu_sim::{Class, Fault, RandomFault, Simulation, Topology, eventually};
use proptest::sample::select;
use serde::{Deserialize, Serialize};

use crate::harness::{assert_fails, under};

const SECOND: Duration = Duration::from_secs(1);
const ITEMS: [&str; 3] = ["tea", "milk", "rice"];

#[derive(Default, Serialize, Deserialize, ordu::Merge)]
struct Cart {
    quantities: Map<String, Counter>,
}

#[ordu::child]
impl Cart {
    fn add(&mut self, item: String, quantity: u32) {
        *self.quantities.entry(item).or_default() += quantity;
    }

    fn remove(&mut self, item: String) {
        self.quantities.remove(&item);
    }

    fn quantities(&self) -> BTreeMap<String, i64> {
        self.quantities.iter().map(|(item, count)| (item.clone(), count.get())).collect()
    }
}

#[test]
fn cart_passes_its_property_test() -> Result<(), BrokenLaw> {
    let item = || select(&["tea", "milk"]);
    MergeCheck::<Cart>::new((), ())
        .call((item(), 1..4_u32), |cart, (item, quantity)| cart.add(item.into(), quantity))
        .call(item(), |cart, item| cart.remove(item.into()))
        .observe(Cart::quantities)
}

#[test]
fn cart_passes_under_random_faults() {
    let simulation = Simulation::new(3).child::<Cart>(|_| ()).client(SECOND, async |client| {
        let cart = client.node().supervisor().ensure::<Cart>("cart/7", ()).await?;
        let item = ITEMS[client.below(3) as usize].to_owned();
        match client.below(4) {
            0 => cart.remove(item).await?,
            quantity => cart.add(item, quantity as u32).await?,
        }
        Ok(())
    });
    let summary = simulation.seeds(24).run();
    assert!(0 < summary.merges() && summary.unjudged_merges() == 0, "{summary}");
}

#[test]
fn counter_keeps_each_confirmed_addition_through_partitions_and_freezes() {
    /// The additions that were tried, and those that were confirmed.
    type Counts = Mutex<(i64, i64)>;
    let simulation = Simulation::new(3).child::<Cart>(|_| ()).client(SECOND, async |client| {
        let cart = client.node().supervisor().ensure::<Cart>("cart/7", ()).await?;
        client.shared::<Counts>().lock().unwrap().0 += 1;
        cart.add("tea".into(), 1).await?;
        client.shared::<Counts>().lock().unwrap().1 += 1;
        Ok(())
    });
    let is_exact = eventually("each addition counts once", |moment| {
        let count = moment.child::<Cart>("cart/7")?.quantities["tea"].get();
        let (tried, confirmed) = *moment.shared::<Counts>().lock().unwrap();
        assert!((confirmed..=tried).contains(&count), "{confirmed} <= {count} <= {tried}");
        Ok(())
    });
    let simulation = simulation.faults([RandomFault::Partitions, RandomFault::Freezes]);
    assert!(0 < simulation.expect(is_exact).seeds(16).run().merges());
}

/// Has each type, an argument, initial content, and a hook that takes the context.
#[derive(Serialize, Deserialize, ordu::Merge)]
struct Room {
    #[merge(fixed)]
    owner: u8,
    topic: Register<u8>,
    credits: Counter,
    members: Set<u8>,
    scores: Map<u8, Max<u8>>,
}

#[ordu::child]
impl Room {
    fn new(owner: u8) -> Self {
        let mut members = Set::new();
        members.insert(owner);
        Self { owner, topic: 9.into(), credits: 100.into(), members, scores: Map::new() }
    }

    fn act(&mut self, action: u8, value: u8) {
        match action {
            0 => self.topic.set(value),
            1 => self.credits -= value,
            2 => _ = self.members.insert(value),
            3 => _ = self.members.remove(&value),
            4 => self.scores.entry(value % 2).or_default().record(value),
            _ => _ = self.scores.remove(&(value % 2)),
        }
    }

    fn show(&self) -> String {
        let Self { owner, topic, credits, members, scores } = self;
        format!("{owner} {topic} {credits} {members:?} {scores:?}")
    }

    #[ordu(merge)]
    async fn merged(&mut self, other: Self, cx: &mut Context<Self>) {
        ordu::Merge::merge(self, other);
        _ = cx.node().groups().publish_at_most_once("rooms", &self.show()).await;
    }
}

#[test]
fn all_types_pass_both_checks() {
    let check = MergeCheck::<Room>::new((), 1);
    check
        .call((0..6_u8, 0..4_u8), |room, (how, it)| room.act(how, it))
        .observe(Room::show)
        .unwrap();
    let simulation = Simulation::new(3).child::<Room>(|_| ()).client(SECOND, async |client| {
        let room = client.node().supervisor().ensure::<Room>("room", 1).await?;
        room.act(client.below(6) as u8, client.below(4) as u8).await?;
        Ok(room.show().await.map(drop)?)
    });
    let summary = simulation.seeds(24).run();
    assert!(0 < summary.merges() && summary.unjudged_merges() == 0, "{summary}");
}

#[test]
fn later_write_wins_and_the_hook_tells_subscribers() {
    let simulation = Simulation::new(3).child::<Room>(|_| ()).script(async |cluster| {
        let [a, b, c] = cluster.nodes();
        let room = a.supervisor().ensure::<Room>("room", 1).await?;
        let mut news = c.groups().subscribe::<String>("rooms").await?;
        cluster.sleep(SECOND).await;
        cluster.inject(Fault::Cut(Topology::Isolated));
        cluster.sleep(10 * SECOND).await;
        for (node, value) in [(&c, 3), (&a, 1), (&b, 2)] {
            let copy = node.supervisor().get::<Room>("room");
            copy.act(0, value).await?;
            copy.act(1, value).await?;
            cluster.sleep(SECOND).await;
        }
        cluster.heal();
        cluster.wait_converged().await;
        let expected = "1 2 94 {1} {}";
        assert_eq!(room.show().await?, expected);
        while news.next().await.unwrap().as_deref() != Ok(expected) {}
        Ok(())
    });
    simulation.seeds(4).run();
}

#[test]
fn loser_keeps_its_state_if_the_winner_dies_during_the_hook() {
    #[derive(Default, Serialize, Deserialize, ordu::Merge)]
    struct Slow(Counter);

    #[ordu::child]
    impl Slow {
        fn add(&mut self, amount: u8) -> i64 {
            self.0 += amount;
            self.0.get()
        }

        #[ordu(merge)]
        async fn merged(&mut self, other: Self, cx: &mut Context<Self>) {
            cx.sleep(20 * SECOND).await;
            ordu::Merge::merge(self, other);
        }
    }

    for (is_killed, expected) in [(true, 2), (false, 12)] {
        let simulation = Simulation::new(3).child::<Slow>(|_| ()).script(async move |cluster| {
            let [a, _, _] = cluster.nodes();
            a.supervisor().ensure::<Slow>("slow", ()).await?.add(10).await?;
            cluster.sleep(2 * SECOND).await;
            let winner = cluster.running("slow")[0];
            let others = Vec::from_iter(cluster.hosts().into_iter().filter(|it| *it != winner));
            cluster.partition(&[winner], &others);
            cluster.sleep(10 * SECOND).await;
            let slow = cluster.node(others[0]).supervisor().get::<Slow>("slow");
            assert_eq!(slow.add(2).await?, 2);
            cluster.heal();
            cluster.sleep(6 * SECOND).await;
            if is_killed {
                cluster.kill(winner);
            }
            cluster.sleep(60 * SECOND).await;
            assert_eq!(slow.add(0).await?, expected);
            Ok(())
        });
        simulation.seeds(2).run();
    }
}

macro_rules! versioned {
    ($name:ident, $($read:item)?) => {
        /// The number of writes, and the last value.
        #[derive(Default, Serialize, Deserialize)]
        struct $name(u64, u64);

        #[ordu::child(kind = "limit")]
        impl $name {
            fn set(&mut self, value: u64) {
                *self = Self(self.0 + 1, value);
            }

            $($read)?

            #[ordu(merge)]
            fn merge(&mut self, other: Self) {
                if (self.0, self.1) < (other.0, other.1) {
                    *self = other;
                }
            }
        }
    };
}

versioned!(
    Limit,
    fn get(&self) -> u64 {
        self.1
    }
);
versioned!(
    CountedLimit,
    fn get(&self) -> u64 {
        self.0
    }
);

fn limits<P: Child<Env = ()>>() -> Simulation {
    let simulation = Simulation::new(3).child::<P>(|_| ()).client(SECOND, async |client| {
        let limit = client.node().supervisor().ensure::<Limit>("limit", ()).await?;
        limit.set(client.below(3)).await?;
        Ok(limit.get().await.map(drop)?)
    });
    let simulation = simulation.duration(20 * SECOND).faults([]).seeds(8);
    under(simulation, [(5, Fault::Cut(Topology::Isolated))])
}

#[test]
fn both_checks_accept_a_version_unless_callers_see_it_as_a_count() {
    let check = MergeCheck::<Limit>::new((), ()).call(0..3_u64, |limit, value| limit.set(value));
    check.observe(Limit::get).unwrap();
    assert!(0 < limits::<Limit>().run().merges());

    let check = MergeCheck::<CountedLimit>::new((), ()).call(0..3_u64, |it, value| it.set(value));
    assert!(check.observe(CountedLimit::get).is_err());
    assert_fails(limits::<CountedLimit>(), Class::Safety, "loses a message");
}

#[test]
fn both_checks_refuse_a_register_that_counts() {
    #[derive(Default, Serialize, Deserialize, ordu::Merge)]
    struct Meter(Register<u64>);

    #[ordu::child(kind = "limit")]
    impl Meter {
        fn set(&mut self, value: u64) {
            self.0.set(*self.0 + value);
        }

        fn get(&self) -> u64 {
            *self.0
        }
    }

    let check = MergeCheck::<Meter>::new((), ()).call(1..3_u64, |meter, more| meter.set(more));
    let report = check.observe(Meter::get).unwrap_err().to_string();
    for part in ["changes of a = [set(value: 1)]", "all changes = 2", "value of a `Register`"] {
        assert!(report.contains(part), "{report}");
    }
    assert_fails(limits::<Meter>(), Class::Safety, "loses a message");
}

#[test]
fn property_test_finds_the_last_seat_and_explains_a_wrong_set_up() {
    #[derive(Serialize, Deserialize, ordu::Merge)]
    struct Show(Counter);

    #[ordu::child]
    impl Show {
        fn new(seats: i64) -> Self {
            Self(seats.into())
        }

        fn sell(&mut self) {
            if 0 < self.0.get() {
                self.0 -= 1;
            }
        }
    }

    let check = || MergeCheck::<Show>::new((), 20);
    let report = check().call(0..1, |show, _| show.sell()).observe(|show| show.0.get());
    assert!(report.unwrap_err().to_string().contains("merge(a, b) = -1\nall changes = 0"));
    assert!(check().observe(|_| ()).unwrap_err().to_string().contains("no calls"));
    let report = MergeCheck::<super::Unmerged>::new((), ()).observe(|_| ());
    assert!(report.unwrap_err().to_string().contains("does not derive `ordu::Merge`"));
}

#[test]
fn states_of_a_child_with_arguments_pass_check_merge() -> Result<(), BrokenLaw> {
    use proptest::strategy::Strategy as _;

    #[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
    struct Game(String, u8);

    #[ordu::child]
    impl Game {
        fn new(title: String) -> Self {
            Self(title, 0)
        }

        #[ordu(merge)]
        fn merge(&mut self, other: Self) {
            self.1 |= other.1;
        }
    }

    ordu::test::check_merge((0..99_u8).prop_map(|players| Game("duel".into(), players)))
}
