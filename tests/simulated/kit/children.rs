//! The standard expectations find the typical bugs of children, and spare their correct lookalikes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ordu::{Child, Context, StartError};
use ordu_sim::{
    Class, Fake, Fault, N1, N2, N3, RandomFault, ServiceCondition, Simulation, Topology,
    children_recover, effects_once,
};
use serde::{Deserialize, Serialize};

use crate::kit::{SECOND, assert_contains, assert_fails, first_seed, under};

/// How often each letter has gone out.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Mail(BTreeMap<String, u32>);

impl Mail {
    pub(super) fn add(&mut self, letter: &str) {
        *self.0.entry(letter.to_owned()).or_default() += 1;
    }
}

async fn post(mail: &Fake<Mail>, what: String) -> bool {
    let request = mail.call(what.clone(), move |mail| mail.add(&what));
    madsim::time::timeout(10 * SECOND, request).await.is_ok_and(|reply| reply.is_ok())
}

/// Runs the child `statements` of the kind `P`.
pub(super) fn office<P: Child<Env = Fake<Mail>, Args = ()>>() -> Simulation {
    let simulation = Simulation::new(3).child::<P>(|testbed| testbed.fake()).seeds(1);
    simulation.on_start(async |client| {
        client.node().supervisor().ensure::<P>("statements", ()).await?;
        Ok(())
    })
}

pub(super) fn partition() -> [(u32, Fault); 2] {
    let split = Topology::Split { left: vec![N1], right: vec![N2, N3] };
    [(1, Fault::Cut(split.clone())), (18, Fault::Restore(split))]
}

fn outage(condition: ServiceCondition) -> [(u32, Fault); 2] {
    [(9, Fault::Services(condition)), (18, Fault::Services(ServiceCondition::Fine))]
}

fn restarts() -> [(u32, Fault); 3] {
    [(12, N1), (24, N2), (36, N3)].map(|(second, host)| (second, Fault::Restart(host)))
}

/// Mails one statement, at the first tick at which that succeeds.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Statements {
    is_sent: bool,
}

#[ordu::child(kind = "statements", env = Fake<Mail>)]
impl Statements {
    #[ordu(start)]
    fn start(&mut self, cx: &mut Context<Self>) {
        cx.send_every(10 * SECOND, cx.handle().tick());
        cx.send_every(SECOND / 5, cx.handle().poll());
    }

    async fn tick(&mut self, cx: &mut Context<Self>) {
        if !self.is_sent {
            self.is_sent = post(cx.env(), "mail statement 7".into()).await;
        }
    }

    async fn poll(&self, cx: &mut Context<Self>) {
        _ = cx.env().call("any answers?", |_| false).await;
    }

    #[ordu(merge)]
    fn merge(&mut self, other: Self) {
        self.is_sent |= other.is_sent;
    }
}

#[test]
fn child_that_retries_at_its_next_tick_fails_only_if_the_first_request_took_effect() {
    let report = "child statements has changed Mail twice with \"mail statement 7\"";
    assert_fails(
        under(office::<Statements>(), outage(ServiceCondition::Mute)),
        Class::Safety,
        report,
    );
    assert_eq!(under(office::<Statements>(), outage(ServiceCondition::Down)).run().effects(), 1);
}

#[test]
fn child_on_both_sides_of_a_partition_fails_unless_that_is_accepted() {
    let simulation = under(office::<Statements>(), partition());
    let report = simulation.check().unwrap_err().to_string();
    let parts = ["child statements ran on n", "and both changed Mail with \"mail statement 7\""];
    assert_contains(&report, &parts);
    simulation.clone().expect(effects_once().allow("mail statement")).run();
    simulation.clone().expect(effects_once().except::<Statements>()).run();
    assert_fails(simulation.expect(effects_once().allow("mail invoice")), Class::Safety, "ran on");
}

#[test]
fn child_that_forgets_its_work_in_a_failover_fails() {
    let report = "two processes of child statements have each changed Mail";
    assert_fails(under(office::<Statements>(), restarts()), Class::Safety, report);
}

#[test]
fn function_and_task_of_a_child_are_checked_too() {
    #[ordu::child(env = Fake<Mail>)]
    async fn mailer(cx: Context<Self>) {
        let mail = cx.env().clone();
        cx.spawn(async move { while !post(&mail, "mail from a task".into()).await {} });
        cx.sleep(2 * SECOND).await;
        while !post(cx.env(), "mail from a function".into()).await {}
        cx.stopped().await;
    }

    let simulation = under(office::<mailer>(), partition());
    assert_fails(simulation.clone(), Class::Safety, "with \"mail from a task\"");
    let simulation = simulation.expect(effects_once().allow("mail from a task"));
    assert_fails(simulation, Class::Safety, "with \"mail from a function\"");
}

#[test]
fn periodic_effects_and_those_of_hooks_may_repeat() {
    #[derive(Default, Serialize, Deserialize)]
    struct Pulse;

    #[ordu::child(kind = "pulse", env = Fake<Mail>)]
    impl Pulse {
        #[ordu(start)]
        async fn start(&mut self, cx: &mut Context<Self>) {
            post(cx.env(), "connect".into()).await;
            cx.send_every(2 * SECOND, cx.handle().beat("often".into()));
            // Its second round falls after the usual end of a run.
            cx.send_every(55 * SECOND, cx.handle().beat("rarely".into()));
        }

        async fn beat(&self, what: String, cx: &mut Context<Self>) {
            post(cx.env(), what).await;
        }
    }

    let split = Topology::Split { left: vec![N1], right: vec![N2, N3] };
    let long = [(1, Fault::Cut(split.clone())), (70, Fault::Restore(split))];
    assert_eq!(under(office::<Pulse>(), long).run().duplicates(), 1);
    let simulation = office::<Pulse>().script(async |_| Ok(())).faults(RandomFault::all());
    assert!(0 < simulation.tokio_tick(SECOND).seeds(64).run().duplicates());
}

#[test]
fn second_process_may_overwrite_a_value_but_not_use_a_key_of_its_own() {
    #[ordu::child(env = Fake<Mail>)]
    async fn fencer(cx: Context<Self>) {
        let node = cx.node().id().to_string();
        let token = node[1..].parse().expect("the nodes are numbered");
        _ = cx.env().call("fence", move |mail| mail.0.insert("token".into(), token)).await;
        _ = cx.env().call("charge", move |mail| mail.0.insert(node, 1)).await;
        cx.stopped().await;
    }

    let simulation = under(office::<fencer>(), partition());
    assert_fails(simulation.clone(), Class::Safety, "with \"charge\"");
    assert_eq!(simulation.expect(effects_once().allow("charge")).run().effects(), 4);
}

#[test]
fn lease_on_a_row_may_be_taken_again_once_it_has_expired() {
    #[ordu::child(env = Fake<Mail>)]
    async fn claimer(cx: Context<Self>) {
        _ = cx.env().call("insert", |rows| rows.0.insert("job".into(), 0)).await;
        cx.sleep(10 * SECOND).await;
        for now in [10, 30] {
            let claim = move |rows: &mut Mail| {
                rows.0.get_mut("job").filter(|until| **until < now).map(|until| *until = now + 15)
            };
            _ = cx.env().call("claim", claim).await;
            cx.sleep(10 * SECOND).await;
        }
        cx.stopped().await;
    }

    assert_eq!(under(office::<claimer>(), outage(ServiceCondition::Mute)).run().effects(), 3);
}

#[derive(Default, Serialize, Deserialize)]
struct Notifier;

#[ordu::child(kind = "notifier", env = Fake<Mail>)]
impl Notifier {
    async fn notify(&self, cx: &mut Context<Self>) {
        post(cx.env(), "notify ann".into()).await;
    }
}

#[test]
fn two_calls_may_have_one_effect_each_but_a_retry_may_not() {
    let simulation = |attempts: usize| {
        let simulation =
            under(office::<Notifier>(), [(2, Fault::Services(ServiceCondition::Slow(4_000)))]);
        simulation.duration(30 * SECOND).client(5 * SECOND, async move |client| {
            let notifier = client.node().supervisor().get::<Notifier>("statements");
            for _ in 0..attempts {
                if notifier.notify().timeout(2 * SECOND).await.is_ok() {
                    break;
                }
            }
            Ok(())
        })
    };
    assert!(0 < simulation(1).run().failed());
    assert_fails(simulation(2), Class::Safety, "has changed Mail twice");
}

#[test]
fn merge_that_brings_finished_work_back_fails() {
    #[derive(Serialize, Deserialize)]
    struct Outbox(BTreeSet<u32>);

    #[ordu::child(kind = "outbox", env = Fake<Mail>)]
    impl Outbox {
        fn new() -> Self {
            Self(BTreeSet::from([7]))
        }

        async fn flush(&mut self, cx: &mut Context<Self>) {
            while let Some(letter) = self.0.pop_first() {
                post(cx.env(), format!("mail letter {letter}")).await;
            }
        }

        #[ordu(start)]
        fn start(&mut self, cx: &mut Context<Self>) {
            cx.send_every(15 * SECOND, cx.handle().flush());
        }

        #[ordu(merge)]
        fn merge(&mut self, other: Self) {
            self.0.extend(other.0);
        }
    }

    let [cut, (_, restore)] = partition();
    let simulation = under(office::<Outbox>(), [cut, (16, restore), (40, Fault::ResetNetwork)]);
    let simulation = simulation.without(ordu_sim::lossless_merges());
    assert_fails(simulation, Class::Safety, "has changed Mail again after a merge");
}

#[derive(Clone, Default, PartialEq)]
struct Database {
    is_locked: bool,
}

#[derive(Default, Serialize, Deserialize)]
struct Importer {
    is_busy: bool,
}

#[ordu::child(kind = "importer", env = Fake<Database>)]
impl Importer {
    /// The first bug: nothing frees the lock of a process that has died.
    #[ordu(start)]
    async fn start(&mut self, cx: &mut Context<Self>) -> Result<(), StartError> {
        match cx.env().call("lock", |it| std::mem::replace(&mut it.is_locked, true)).await? {
            true => Err(std::io::Error::other("locked").into()),
            false => Ok(()),
        }
    }

    /// The second bug: an error leaves the flag set.
    async fn import(&mut self, waits: bool, cx: &mut Context<Self>) -> Result<(), String> {
        if self.is_busy && waits {
            std::future::pending().await
        }
        if std::mem::replace(&mut self.is_busy, true) {
            return Err("an import is running".to_owned());
        }
        let read = madsim::time::timeout(SECOND, cx.env().call("read", |_| ())).await;
        read.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
        self.is_busy = false;
        Ok(())
    }
}

fn importers(waits: bool) -> Simulation {
    let simulation = Simulation::new(3).child::<Importer>(|testbed| testbed.fake());
    let simulation = simulation.duration(40 * SECOND).tokio_tick(10 * SECOND).without_shrinking();
    simulation.seeds(1).client(SECOND, async move |client| {
        let importer = client.node().supervisor().ensure::<Importer>("importer", ()).await?;
        Ok(importer.import(waits).await??)
    })
}

#[test]
fn child_that_never_starts_again_fails() {
    let report = under(importers(true), restarts()).check().unwrap_err().to_string();
    let parts =
        ["children_recover() fails", "child importer does not run", "fails to start: locked"];
    assert_contains(&report, &parts);
}

#[test]
fn child_that_never_answers_again_fails() {
    let simulation = under(importers(true), outage(ServiceCondition::Down));
    assert_fails(simulation.clone(), Class::Liveness, "is stuck in import(waits: true) since");
    let simulation = simulation.expect(children_recover().except::<Importer>());
    let report = format!("calls_recover() fails on seed {}: client ", first_seed());
    assert_fails(simulation, Class::Liveness, &report);
}

#[test]
fn own_error_that_a_fault_has_made_permanent_fails() {
    let simulation = importers(false).faults([RandomFault::ServiceFaults]).seeds(10);
    let report = simulation.check().unwrap_err().to_string();
    assert_contains(&report, &["keeps failing", "an import is running", "without the faults"]);
}

#[test]
fn own_error_that_is_the_right_answer_passes() {
    #[derive(Default, Serialize, Deserialize)]
    struct Seats(u32);

    #[ordu::child(kind = "seats")]
    impl Seats {
        fn buy(&mut self) -> Result<(), String> {
            self.0 += 1;
            if self.0 <= 5 { Ok(()) } else { Err("sold out".to_owned()) }
        }
    }

    let simulation = Simulation::new(3).child::<Seats>(|_| ()).client(SECOND, async |client| {
        Ok(client.node().supervisor().ensure::<Seats>("seats", ()).await?.buy().await??)
    });
    simulation.faults([RandomFault::Crashes]).tokio_tick(10 * SECOND).seeds(3).run();
}

#[derive(Default, Serialize, Deserialize)]
struct Watcher;

#[ordu::child(kind = "watcher", env = Fake<Mail>)]
impl Watcher {
    async fn wait_forever(&self) {
        std::future::pending().await
    }

    fn watch(&self, seconds: u64, cx: &mut Context<Self>) {
        cx.send_every(SECOND, cx.handle().look(Duration::from_secs(seconds)));
    }

    /// Takes `time`, or hangs if the service is down.
    async fn look(&self, time: Duration, cx: &mut Context<Self>) {
        if cx.env().call("look", |_| ()).await.is_err() {
            std::future::pending().await
        }
        cx.sleep(time).await;
    }
}

#[test]
fn method_may_wait_forever_unless_something_waits_for_it() {
    let simulation = |is_called: bool| {
        office::<Watcher>().script(async move |cluster| {
            let watcher = cluster.node(N1).supervisor().ensure::<Watcher>("statements", ()).await?;
            watcher.wait_forever().send_at_most_once().await?;
            watcher.wait_forever().send_at_most_once().await?;
            if is_called {
                cluster.sleep(SECOND).await;
                watcher.watch(0).send_at_most_once().await?;
            }
            Ok(())
        })
    };
    simulation(false).run();
    assert_fails(simulation(true), Class::Liveness, "is stuck in wait_forever()");
}

#[test]
fn tick_may_be_slow_but_must_return() {
    let simulation = |seconds: u64, condition: ServiceCondition| {
        office::<Watcher>().script(async move |cluster| {
            let watcher = cluster.node(N1).supervisor().ensure::<Watcher>("statements", ()).await?;
            watcher.watch(seconds).await?;
            cluster.sleep(30 * SECOND).await;
            cluster.inject(Fault::Services(condition));
            cluster.sleep(5 * SECOND).await;
            Ok(())
        })
    };
    simulation(20, ServiceCondition::Fine).run();
    assert_fails(simulation(0, ServiceCondition::Down), Class::Liveness, "cannot tick again");
}

/// What a [`Poller`] does about a request that fails.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
enum Habit {
    GoesOn,
    BacksOff,
    /// It polls only ten times in all.
    CountsDown,
    Stops,
    RetriesAtOnce(u32),
    HasNoTimeout,
}

#[derive(Serialize, Deserialize)]
struct Poller {
    habit: Habit,
    rounds: u32,
}

#[ordu::child(kind = "poller", env = Fake<Mail>)]
impl Poller {
    fn new(habit: Habit) -> Self {
        Self { habit, rounds: 0 }
    }

    #[ordu(start)]
    fn start(&mut self, cx: &mut Context<Self>) {
        cx.send_after(SECOND, cx.handle().poll());
    }

    async fn poll(&mut self, cx: &mut Context<Self>) {
        let timeout = if self.habit == Habit::HasNoTimeout { 3_600 * SECOND } else { SECOND };
        let attempts = if let Habit::RetriesAtOnce(count) = self.habit { count } else { 1 };
        let mut has_failed = true;
        for _ in 0..attempts {
            let reply = madsim::time::timeout(timeout, cx.env().call("poll", |_| ())).await;
            has_failed = !matches!(reply, Ok(Ok(())));
            if !has_failed {
                break;
            }
        }
        self.rounds += 1;
        let pause = match self.habit {
            Habit::Stops if has_failed => return,
            Habit::CountsDown if 10 <= self.rounds => return,
            Habit::BacksOff if has_failed => 100 * SECOND,
            Habit::GoesOn
            | Habit::BacksOff
            | Habit::CountsDown
            | Habit::Stops
            | Habit::RetriesAtOnce(_)
            | Habit::HasNoTimeout => SECOND,
        };
        cx.send_after(pause, cx.handle().poll());
    }

    fn ping(&self) {}
}

fn pollers(habit: Habit) -> Simulation {
    let simulation = Simulation::new(2).child::<Poller>(|testbed| testbed.fake());
    let simulation = simulation.faults([RandomFault::ServiceFaults]).tokio_tick(60 * SECOND);
    simulation.without_shrinking().client(5 * SECOND, async move |client| {
        Ok(client.node().supervisor().ensure::<Poller>("poller", habit).await?.ping().await?)
    })
}

#[test]
fn timer_that_an_error_stops_fails_but_a_backoff_and_a_countdown_pass() {
    let report = "has stopped running poll() after a failure";
    assert_fails(pollers(Habit::Stops).seeds(80), Class::Liveness, report);
    for habit in [Habit::GoesOn, Habit::BacksOff, Habit::CountsDown] {
        assert!(0 < pollers(habit).seeds(64).run().failed_requests());
    }
}

#[test]
fn request_without_a_timeout_fails() {
    assert_fails(pollers(Habit::HasNoTimeout).seeds(160), Class::Liveness, "still waits for Mail");
}

#[test]
fn retry_storm_fails_but_a_few_immediate_retries_pass() {
    let storm = pollers(Habit::RetriesAtOnce(u32::MAX)).seeds(160);
    assert_fails(storm, Class::Safety, "has retried a request to Mail 30 times without a pause");
    pollers(Habit::RetriesAtOnce(10)).seeds(64).run();
}
