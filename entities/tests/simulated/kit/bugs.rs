//! Six processes with one typical bug each, and their mended versions. The guide shows them.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ordu::{Child, Turn};
use ordu_sim::{Simulation, eventually};
use serde::{Deserialize, Serialize};

const SECOND: Duration = Duration::from_secs(1);
/// `.ci/long kit` multiplies it to 1,000.
const SEEDS: u64 = 40;

/// Checks that `buggy` fails with `words` in a few steps, and that `mended` survives its faults.
#[track_caller]
fn assert_mended(buggy: Simulation, words: &str, mended: Simulation) {
    // No process here uses tokio.
    let [buggy, mended] = [buggy, mended].map(|simulation| simulation.tokio_tick(SECOND));
    let counterexample = buggy.seeds(8 * SEEDS).check().expect_err("the bug is found");
    println!("{counterexample}");
    assert!(counterexample.to_string().contains(words), "{counterexample}");
    assert!(counterexample.plan().steps.len() <= 5, "{counterexample}");
    let summary = mended.seeds(SEEDS).run();
    assert!(summary.unharmed_runs() < summary.runs(), "{summary}");
}

#[test]
fn merge_that_counts_twice() {
    #[derive(Default, Serialize, Deserialize)]
    struct Likes(u64);

    #[ordu::child(kind = "likes")]
    impl Likes {
        fn like(&mut self, _user: u64) {
            self.0 += 1;
        }

        #[ordu(merge)]
        fn merge(&mut self, other: Self) {
            self.0 += other.0;
        }
    }

    #[derive(Default, Serialize, Deserialize)]
    struct Fans(BTreeSet<u64>);

    #[ordu::child(kind = "likes")]
    impl Fans {
        fn like(&mut self, user: u64) {
            self.0.insert(user);
        }

        #[ordu(merge)]
        fn merge(&mut self, other: Self) {
            self.0.extend(other.0);
        }
    }

    fn simulation<P: Child<Env = ()>>() -> Simulation {
        Simulation::new(3).child::<P>(|_| ()).client(SECOND, async |client| {
            let post = client.node().supervisor().ensure::<Likes>("post/7", ()).await?;
            Ok(post.like(client.below(1_000)).await?)
        })
    }
    assert_mended(simulation::<Likes>(), "counts twice", simulation::<Fans>());
}

#[test]
fn state_outside_the_struct() {
    #[derive(Default, Serialize, Deserialize)]
    struct Invoices(Vec<u64>);

    #[ordu::entity(kind = "invoices", env = AtomicU64)]
    impl Invoices {
        fn issue(&mut self, cx: &mut Turn<Self>) -> u64 {
            let number = cx.env().fetch_add(1, Ordering::Relaxed);
            self.0.push(number);
            number
        }
    }

    #[derive(Default, Serialize, Deserialize)]
    struct Numbered(Vec<u64>);

    #[ordu::entity(kind = "invoices")]
    impl Numbered {
        fn issue(&mut self) -> u64 {
            let number = self.0.len() as u64;
            self.0.push(number);
            number
        }
    }

    let simulation = || {
        Simulation::new(3).client(SECOND, async |client| {
            client.node().entity::<Invoices>("shop").issue().await?;
            Ok(())
        })
    };
    let buggy = simulation().entity::<Invoices>(|_| AtomicU64::new(0));
    assert_mended(buggy, "no sequential run", simulation().entity::<Numbered>(|_| ()));
}

/// The version with `send_after` does not compile.
#[test]
fn durable_timer_frees_each_seat() {
    #[derive(Default, Serialize, Deserialize)]
    struct Seat(Option<u64>);

    #[ordu::entity(kind = "seat")]
    impl Seat {
        fn hold(&mut self, user: u64, cx: &mut Turn<Self>) -> bool {
            if self.0.is_none() {
                cx.set_timer("release", 5 * SECOND, cx.handle().release());
            }
            *self.0.get_or_insert(user) == user
        }

        fn release(&mut self) {
            self.0 = None;
        }
    }

    let simulation = || {
        Simulation::new(3).client(SECOND, async |client| {
            let seat = client.node().entity::<Seat>(format!("{}", client.below(3)));
            seat.hold(client.below(100)).await?;
            Ok(())
        })
    };
    let all_free = eventually("all seats are free", |moment| {
        let held = moment.entities::<Seat>().into_iter().find(|(_, seat)| seat.0.is_some());
        held.map_or(Ok(()), |(key, _)| Err(format!("seat {key} is held")))
    });
    let mended = simulation().entity::<Seat>(|_| ()).expect(all_free);
    let summary = mended.seeds(SEEDS).run();
    assert!(summary.unharmed_runs() < summary.runs(), "{summary}");
}

#[derive(Default, Serialize, Deserialize)]
struct Account {
    balance: i64,
}

#[ordu::entity(kind = "account")]
impl Account {
    fn deposit(&mut self, amount: i64) -> i64 {
        self.balance += amount;
        self.balance
    }

    fn withdraw(&mut self, amount: i64) {
        self.balance -= amount;
    }

    fn transfer(&mut self, to: String, amount: i64, cx: &mut Turn<Self>) {
        self.balance -= amount;
        cx.send(cx.entity::<Self>(to).deposit(amount));
    }
}

#[test]
fn retry_without_an_id() {
    let buggy = Simulation::new(3).entity::<Account>(|_| ()).client(SECOND, async |client| {
        let account = client.node().entity::<Account>("ann");
        while account.deposit(10).await.is_err() {
            client.sleep(SECOND).await;
        }
        Ok(())
    });
    let mended = Simulation::new(3).entity::<Account>(|_| ()).client(SECOND, async |client| {
        let account = client.node().entity::<Account>("ann");
        while account.deposit(10).idempotency_key(client.id()).await.is_err() {
            client.sleep(SECOND).await;
        }
        Ok(())
    });
    assert_mended(buggy, "has changed account ann twice", mended);
}

#[test]
fn transfer_in_two_calls() {
    let no_money_is_lost = eventually("no money is lost", |moment| {
        let sum: i64 = moment.entities::<Account>().values().map(|of| of.balance).sum();
        if sum == 0 { Ok(()) } else { Err(format!("the balances add up to {sum}")) }
    });
    let simulation = || Simulation::new(3).entity::<Account>(|_| ());
    let buggy = simulation().client(SECOND, async |client| {
        client.node().entity::<Account>("ann").withdraw(10).await?;
        client.node().entity::<Account>("bob").deposit(10).await?;
        Ok(())
    });
    let mended = simulation().client(SECOND, async |client| {
        Ok(client.node().entity::<Account>("ann").transfer("bob".into(), 10).await?)
    });
    // No message is on its way here, and a short limit lets the failure shrink fast.
    let buggy = buggy.expect(no_money_is_lost.clone().within(10 * SECOND));
    assert_mended(buggy, "the balances add up to -", mended.expect(no_money_is_lost));
}

#[test]
fn new_field_without_a_default() {
    #[derive(Default, Serialize, Deserialize)]
    struct Cart {
        items: Vec<u64>,
    }

    #[ordu::entity(kind = "cart")]
    impl Cart {
        fn add(&mut self, item: u64) -> usize {
            self.items.push(item);
            self.items.len()
        }
    }

    #[derive(Default, Serialize, Deserialize)]
    struct Rewarding {
        items: Vec<u64>,
        points: u64,
    }

    #[derive(Default, Serialize, Deserialize)]
    struct Compatible {
        items: Vec<u64>,
        #[serde(default)]
        points: u64,
    }

    macro_rules! with_points {
        ($($cart:ident),*) => {$(
            #[ordu::entity(kind = "cart")]
            impl $cart {
                fn add(&mut self, item: u64) -> usize {
                    self.points += 1;
                    self.items.push(item);
                    self.items.len()
                }
            }
        )*};
    }
    with_points!(Rewarding, Compatible);

    let first = || {
        Simulation::new(3).entity::<Cart>(|_| ()).client(SECOND, async |client| {
            client.node().entity::<Cart>("7").add(client.below(100)).await?;
            Ok(())
        })
    };
    let buggy = first().next_release().entity::<Rewarding>(|_| ());
    let mended = first().next_release().entity::<Compatible>(|_| ());
    assert_mended(buggy, "missing field `points`", mended);
}

#[test]
fn new_method_that_is_sent_too_early() {
    #[derive(Default, Serialize, Deserialize)]
    struct OldTill(u64);

    #[ordu::entity(kind = "till")]
    impl OldTill {
        fn sell(&mut self) {
            self.0 += 1;
        }
    }

    #[derive(Default, Serialize, Deserialize)]
    struct Till(u64);

    /// The environment says whether the release asks before it sends.
    #[ordu::entity(kind = "till", env = bool)]
    impl Till {
        fn sell(&mut self, cx: &mut Turn<Self>) {
            let tally = cx.entity::<Self>("total").tally();
            if !cx.env() || tally.is_deployed() {
                cx.send(tally);
            }
            self.0 += 1;
        }

        fn tally(&mut self) {
            self.0 += 1;
        }
    }

    let deploy = |asks: bool| {
        let sell = async |client: ordu_sim::Client| {
            Ok(client.node().entity::<OldTill>(client.below(9).to_string()).sell().await?)
        };
        let first = Simulation::new(3).entity::<OldTill>(|_| ()).client(SECOND, sell);
        first.next_release().entity::<Till>(move |_| asks)
    };
    assert_mended(deploy(false), "ask `is_deployed()` first", deploy(true));
}
