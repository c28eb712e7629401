//! Outside services fail, and reports show what has led to a failure.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use ordu::{EntityCall, Job, JobOutcome, JobResult, Time, Turn};
use ordu_sim::Class;
use ordu_sim::plan::{Fault, ServiceCondition};
use ordu_sim::{
    Fake, FakeError, RandomFault, Simulation, always, effects_once, equal, eventually, jobs_end,
};
use serde::{Deserialize, Serialize};

use crate::kit::{SECOND, assert_contains, assert_fails};

/// The keys of the delivered letters.
#[derive(Clone, Default, PartialEq)]
struct Post(BTreeSet<String>);

async fn post(fake: &Fake<Post>, key: String) -> Result<(), FakeError> {
    fake.call("a <letter>", |post| _ = post.0.insert(key)).await
}

fn fresh_key() -> String {
    uuid::Uuid::new_v4().to_string()
}

#[derive(Serialize, Deserialize)]
enum Habit {
    /// Posts two equal letters, each with a key of its own.
    Careful,
    FreshKey,
    RetriesWithFreshKey,
    Fails,
}

#[derive(Default, Serialize, Deserialize)]
struct Writer {
    letters: usize,
}

#[ordu::entity(kind = "writer", env = Fake<Post>)]
impl Writer {
    fn write(&mut self, habit: Habit, cx: &mut Turn<Self>) {
        cx.start_job("mail", cx.handle().mail(habit), cx.handle().mailed());
    }

    #[ordu(job)]
    async fn mail(habit: Habit, job: &Job<Self>) -> JobResult<()> {
        match habit {
            Habit::Careful => {
                for copy in 0..2 {
                    post(job.env(), format!("{} {copy}", job.id())).await?;
                }
            }
            Habit::FreshKey => post(job.env(), fresh_key()).await?,
            Habit::RetriesWithFreshKey => {
                while post(job.env(), fresh_key()).await.is_err() {
                    tokio::time::sleep(SECOND / 2).await;
                }
            }
            Habit::Fails => return Err("out of ink".into()),
        }
        Ok(())
    }

    #[ordu(reply)]
    fn mailed(&mut self, _outcome: JobOutcome<()>) {
        self.letters += 2;
    }

    async fn count(&mut self, cx: &mut Turn<Self>) {
        self.letters = cx.env().call("count", |post| post.0.len() + 1).await.unwrap_or_default();
    }

    async fn post_now(&mut self, cx: &mut Turn<Self>) {
        if post(cx.env(), fresh_key()).await.is_err() {
            cx.fail("the post is closed");
        }
    }

    fn peek(&mut self, cx: &mut Turn<Self>) {
        self.letters = cx.env().state().0.len();
    }

    async fn hang(&mut self) {
        std::future::pending().await
    }

    fn ask_to_hang(&mut self, cx: &mut Turn<Self>) {
        cx.send(cx.entity::<Self>("clerk").hang());
    }

    fn plan(&mut self, cx: &mut Turn<Self>) {
        cx.set_timer("later", SECOND, cx.handle().delegate());
    }

    fn delegate(&mut self, cx: &mut Turn<Self>) {
        cx.send(cx.entity::<Self>("clerk").post_now());
    }
}

fn writers(call: fn(WriterHandle) -> EntityCall<Writer, ()>) -> Simulation {
    let simulation = Simulation::new(2).entity::<Writer>(|testbed| testbed.fake());
    simulation.faults([]).duration(4 * SECOND).seeds(1).client(SECOND, async move |client| {
        Ok(call(client.node().entity::<Writer>(client.id())).await?)
    })
}

fn under(condition: ServiceCondition, simulation: Simulation) -> Simulation {
    crate::kit::under(simulation, [(0, Fault::Services(condition))])
}

#[test]
fn job_with_stable_keys_survives_all_faults() {
    let total = eventually("each letter is posted", |moment| {
        equal(moment.sum(|writer: &Writer| writer.letters), moment.fake::<Post>().0.len())
    });
    let simulation = writers(|writer| writer.write(Habit::Careful)).expect(total);
    let summary = simulation.faults(RandomFault::all()).duration(10 * SECOND).seeds(24).run();
    assert!(0 < summary.effects() && 0 < summary.failed_requests(), "{summary}");
}

#[test]
fn turn_that_awaits_a_slow_fake_raises_no_alarm() {
    let summary = under(ServiceCondition::Slow(2_000), writers(|writer| writer.count())).run();
    assert!(0 < summary.unjudged_entities() && summary.effects() == 0, "{summary}");
}

#[test]
fn turn_that_reads_the_state_of_a_fake_raises_no_alarm() {
    let simulation = writers(|writer| writer.peek()).client(SECOND / 4, async |client| {
        let writer = client.node().entity::<Writer>(client.id());
        writer.write(Habit::Careful).await?;
        client.sleep(5 * SECOND).await;
        Ok(writer.peek().await?)
    });
    assert!(0 < simulation.run().unjudged_entities());
}

#[test]
fn client_that_repeats_a_failed_turn_repeats_its_effect() {
    let simulation = writers(|writer| writer.count()).client(SECOND / 2, async |client| {
        while client.node().entity::<Writer>(client.id()).post_now().await.is_err() {
            client.sleep(SECOND).await;
        }
        Ok(())
    });
    assert_fails(under(ServiceCondition::Mute, simulation), Class::Safety, "changed Post twice");
}

#[test]
fn message_whose_turn_never_ends_is_named() {
    let simulation = writers(|writer| writer.ask_to_hang()).tokio_tick(SECOND);
    assert_fails(simulation, Class::Liveness, "`hang` from writer");
}

#[test]
fn job_that_repeats_an_effect_is_found_by_random_faults() {
    let simulation = writers(|writer| writer.write(Habit::FreshKey));
    let report = simulation.faults([RandomFault::ServiceFaults]).seeds(320).check().unwrap_err();
    let parts = [
        "one job has changed Post twice",
        "starts the job \"mail\"",
        "begins attempt 2 of mail(habit: \"FreshKey\")",
        "with an error: the request to Post has failed",
        "calls Post: a <letter> -> no answer",
        "Post is changed by: a <letter>",
        "sets {letters: 2}",
    ];
    assert_contains(&report.to_string(), &parts);
}

#[test]
fn retry_within_one_attempt_fails_only_after_an_effect() {
    let retrying = || writers(|writer| writer.write(Habit::RetriesWithFreshKey));
    assert!(0 < under(ServiceCondition::Down, retrying()).run().failed_requests());
    assert_fails(under(ServiceCondition::Mute, retrying()), Class::Safety, "changed Post twice");
    under(ServiceCondition::Mute, retrying()).expect(effects_once().except::<Writer>()).run();
}

#[test]
fn report_and_timeline_show_how_a_turn_has_repeated_an_effect() {
    let simulation = under(ServiceCondition::Mute, writers(|writer| writer.plan()));
    let report = simulation.check().unwrap_err();
    let parts = [
        "one turn has changed Post twice",
        "sets the timer \"later\" to fire in 1s",
        "runs delegate() for the timer \"later\"",
        "the turn is rolled back: the post is closed",
    ];
    assert_contains(&report.to_string(), &parts);
    assert_contains(&report.to_string(), &["sends to writer clerk: post_now()"]);
    let timeline = report.timeline().unwrap();
    assert_contains(timeline, &[">writer clerk<", ">a &lt;letter&gt; (no answer)<"]);
    assert!(!timeline.contains("<letter>"));
}

#[test]
fn job_that_keeps_failing_is_named() {
    let failing = || {
        writers(|writer| writer.write(Habit::Fails))
            .duration(2 * SECOND + SECOND / 100)
            .tokio_tick(SECOND)
    };
    assert_fails(failing(), Class::Liveness, "last error: out of ink), 300s after all faults");
    failing().expect(jobs_end().except::<Writer>()).run();
}

#[test]
fn overload_adds_clients() {
    let simulation = || writers(|writer| writer.count());
    let calm = simulation().run();
    let busy = simulation().faults([RandomFault::Overload]).run();
    assert!(calm.answered() + 20 <= busy.answered() + busy.failed(), "{calm}\n{busy}");
}

#[test]
fn long_outage_outlasts_the_clients() {
    let end = Arc::new(Mutex::new(Time::ZERO));
    let copy = Arc::clone(&end);
    let keep_time = always("the time", move |moment| {
        *copy.lock().unwrap() = moment.now();
        Ok(())
    });
    writers(|writer| writer.count()).faults([RandomFault::LongOutages]).expect(keep_time).run();
    // Without the outage, the run ends after 15 s.
    assert!(Time::ZERO + 22 * SECOND <= *end.lock().unwrap());
}

#[test]
fn sick_node_runs_on_but_its_calls_fail() {
    let simulation = writers(|writer| writer.count()).faults([RandomFault::SickNodes]);
    let all_run = always("all run", |moment| equal(moment.nodes().len(), 2));
    // A call fails only if its node stays sick for longer than the call's timeout, which many short
    // runs never see.
    let summary = simulation.expect(all_run).duration(60 * SECOND).seeds(160).run();
    assert!(0 < summary.failed(), "{summary}");
}
