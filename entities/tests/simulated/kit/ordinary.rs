//! Ordinary code runs in the kit: tokio, the clocks of the system, and random numbers.

use std::assert_matches;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime};

use ordu::{EntityCall, Job, JobOutcome, JobResult, Time, Turn};
use ordu_sim::plan::Fault;
use ordu_sim::{Class, N1};
use ordu_sim::{Simulation, always, equal, eventually, linearizable};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate::kit::{SECOND, assert_fails, under};

/// The default tick, and the rounding of tokio.
const LATENESS: Duration = Duration::from_millis(12);

#[derive(Default, Serialize, Deserialize)]
struct Desk {
    notes: Vec<String>,
    #[serde(skip)]
    visits: u64,
}

#[ordu::entity(kind = "desk")]
impl Desk {
    async fn work(&mut self, cx: &mut Turn<Self>) {
        let note = use_everything().await;
        cx.start_job(&self.notes.len().to_string(), cx.handle().errand(), cx.handle().returned());
        self.notes.push(note);
    }

    #[ordu(job)]
    async fn errand(_job: &Job<Self>) -> JobResult<String> {
        Ok(use_everything().await)
    }

    #[ordu(reply)]
    fn returned(&mut self, outcome: JobOutcome<String>) {
        let JobOutcome::Done(note) = outcome else { panic!("{outcome:?}") };
        self.notes.push(note);
    }

    fn stamp(&mut self) {
        self.notes.push(format!("{:?}", SystemTime::now()));
    }

    /// A repetition at another time gives the same wrong answer each time.
    fn check_clocks(&mut self, cx: &mut Turn<Self>) {
        let system = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
        self.notes.push((system.abs_diff(cx.wall_time().as_millis()) < 50).to_string());
    }

    /// Most repetitions agree with each other, also if they differ from the real turn.
    fn gamble(&mut self) {
        self.notes.push(rand::random_bool(0.02).to_string());
    }

    fn visit(&mut self, cx: &mut Turn<Self>) {
        self.visits += 1;
        self.notes.push(self.visits.to_string());
        cx.go_to_sleep();
    }

    async fn nap(&mut self) {
        sleep(SECOND / 10).await;
        self.notes.push("a nap".into());
    }

    async fn dial(&mut self) {
        tokio::net::UdpSocket::bind("127.0.0.1:0").await.ok();
    }

    fn block(&mut self) {
        std::thread::spawn(|| ());
    }

    fn spawn_panic(&mut self) {
        tokio::spawn(async { panic!("in a task") });
    }
}

async fn use_everything() -> String {
    let began = Instant::now();
    let (sender, mut receiver) = mpsc::channel(1);
    tokio::spawn(async move { while sender.send(()).await.is_ok() {} });
    for _ in 0..100 {
        receiver.recv().await.expect("the task sends");
    }
    assert!(began.elapsed() < LATENESS, "a task does not wait for a tick");

    let began = Instant::now();
    assert_matches!(timeout(SECOND, tokio::spawn(sleep(SECOND / 10))).await, Ok(Ok(())));
    assert!(timeout(SECOND / 10, sleep(SECOND)).await.is_err());
    assert!((SECOND / 5..SECOND / 5 + 2 * LATENESS).contains(&began.elapsed()));
    let numbers = [rand::random::<u64>(), fastrand::u64(..)];
    format!("{numbers:?} {} {:?}", uuid::Uuid::new_v4(), SystemTime::now())
}

fn desk(call: fn(DeskHandle) -> EntityCall<Desk, ()>) -> Simulation {
    let simulation = Simulation::new(2).entity::<Desk>(|_| ()).faults([]).seeds(1);
    simulation
        .duration(4 * SECOND)
        .client(SECOND / 2, async move |client| Ok(call(client.node().entity::<Desk>("1")).await?))
}

#[test]
fn tokio_clocks_and_random_numbers_repeat_from_the_seed() {
    let notes = || {
        let notes = Arc::new(Mutex::new(Vec::new()));
        let copy = Arc::clone(&notes);
        let keep_notes = eventually("the notes", move |moment| {
            copy.lock().unwrap().clone_from(&moment.entities::<Desk>()["1"].notes);
            Ok(())
        });
        let summary = desk(|desk| desk.work()).expect(keep_notes).run();
        assert_eq!(summary.unjudged_entities(), summary.runs());
        notes.lock().unwrap().clone()
    };
    let first = notes();
    assert!(4 <= first.len(), "{first:?}");
    assert_eq!(first, notes());
}

#[test]
fn turns_that_read_the_system_clock_or_gamble_raise_no_alarm() {
    let gamblers = desk(|desk| desk.gamble()).client(SECOND / 50, async |client| {
        Ok(client.node().entity::<Desk>(client.id()).gamble().await?)
    });
    for simulation in [desk(|desk| desk.stamp()), desk(|desk| desk.check_clocks()), gamblers] {
        let summary = simulation.run();
        assert!(summary.to_string().contains("linearizable() could not check"), "{summary}");
    }
}

#[test]
fn check_can_be_turned_off_for_one_kind() {
    let forgetful = || {
        let restarts = [N1, ordu_sim::N2].map(|host| (2, Fault::Restart(host)));
        under(desk(|desk| desk.visit()), restarts).duration(12 * SECOND)
    };
    let other_kind = linearizable().except::<crate::kit::Room>();
    assert_fails(forgetful().expect(other_kind), Class::Safety, "no sequential run of desk 1");
    forgetful().expect(linearizable().except::<Desk>()).run();
}

#[test]
fn later_turn_that_cannot_be_repeated_excuses_no_earlier_one() {
    let simulation = desk(|desk| desk.stamp()).client(SECOND, async |client| {
        let desk = client.node().entity::<Desk>(client.id());
        for call in [desk.visit(), desk.visit(), desk.nap()] {
            call.send().await?;
            client.sleep(8 * SECOND).await;
        }
        Ok(())
    });
    let simulation = under(simulation, [(3, Fault::Restart(N1))]).seeds(64);
    assert_fails(simulation, Class::Safety, "no sequential run of desk");
}

#[test]
fn spawned_task_freezes_and_dies_with_its_machine() {
    let simulation = desk(|desk| desk.stamp()).entity::<Desk>(|testbed| {
        let beats = testbed.shared::<AtomicU64>();
        let is_watched = testbed.host() == N1;
        tokio::spawn(async move {
            loop {
                sleep(SECOND / 10).await;
                beats.fetch_add(is_watched.into(), Relaxed);
            }
        });
    });
    let beats = always("the beats", |moment| {
        let ms = moment.now().since(Time::ZERO).as_millis();
        let beats = moment.shared::<AtomicU64>();
        match ms % 1_000 {
            ..200 => beats.store(0, Relaxed),
            800..900 => equal(0 < beats.load(Relaxed), ![1, 3].contains(&(ms / 1_000)))?,
            _ => {}
        }
        Ok(())
    });
    let faults = [(1, Fault::Pause(N1)), (2, Fault::Thaw(N1)), (3, Fault::Kill(N1))];
    under(simulation, faults).expect(beats).run();
}

#[test]
fn socket_and_thread_fail_with_their_line_and_the_remedy() {
    let cases = [
        (desk(|desk| desk.dial()), "UdpSocket::bind", "sockets"),
        (desk(|desk| desk.block()), "thread::spawn", "has no threads"),
    ];
    for (simulation, code, words) in cases {
        let index = include_str!("ordinary.rs").lines().position(|line| line.contains(code));
        let place = format!("ordinary.rs:{}:", index.unwrap() + 1);
        let reason = simulation.check().unwrap_err().violation().reason.clone();
        assert!(
            [words, "testbed.fake", &place].iter().all(|part| reason.contains(part)),
            "{reason}"
        );
    }
}

#[test]
fn panic_of_a_spawned_task_fails() {
    assert_fails(desk(|desk| desk.spawn_panic()), Class::Panic, "in a task");
}
