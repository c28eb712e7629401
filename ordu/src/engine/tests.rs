//! Tests with a state machine that runs the jobs in its mails.

use std::cell::Cell;
use std::hint::spin_loop;
use std::pin::pin;

use futures_util::FutureExt as _;
use futures_util::future::try_join_all;
use ordu_core::internal::Random;
use tokio::sync::{Barrier, mpsc, oneshot};
use tokio::time::{sleep, timeout};

use super::*;
use crate::node::testing::{SECOND, assert_at, at, test_runtime};

/// How long a caller waits for the state machine. A mail that is left behind is never handled.
const TIMEOUT: Duration = Duration::from_secs(30);

type Job = Box<dyn FnOnce(&mut Worker) + Send>;

struct Worker {
    runtime: Arc<dyn Runtime>,
    jobs: u64,
    timeout: Option<Time>,
    wants_flush: bool,
    has_ended: bool,
    /// A job that another caller submits when the queue was found empty, but the state machine is
    /// still locked.
    late: Cell<Option<(Arc<Engine<Job>>, Job)>>,
    /// Like `late`, for the next time that the driver task has locked the state machine.
    late_for_driver_task: Option<(Arc<Engine<Job>>, Job)>,
    /// Receives the time when a timer expires, and [`Time::ZERO`] at the end.
    expired: mpsc::UnboundedSender<Time>,
}

impl MailHandler<Job> for Worker {
    fn handle(&mut self, job: Job) {
        self.jobs += 1;
        job(self);
    }

    fn keep(&mut self) {
        let now = self.runtime.now();
        if self.timeout.take_if(|at| *at <= now).is_some() {
            self.expired.send(now).unwrap();
        }
        self.wants_flush = false;
        self.late.set(self.late_for_driver_task.take());
    }

    fn wants_flush(&self) -> bool {
        if let Some((engine, job)) = self.late.take() {
            engine.submit(job);
        }
        self.wants_flush
    }

    fn poll_timeout(&self) -> Option<Time> {
        self.timeout
    }

    fn has_ended(&self) -> bool {
        self.has_ended
    }

    fn finish(self: Box<Self>) -> BoxFuture<()> {
        Box::pin(async move { self.expired.send(Time::ZERO).unwrap() })
    }
}

/// Starts an engine, and returns the receiver of [`Worker::expired`]. The driver task is idle.
async fn start() -> (Arc<Engine<Job>>, mpsc::UnboundedReceiver<Time>) {
    let runtime = test_runtime();
    let engine = Arc::new(Engine::new(Arc::clone(&runtime)));
    let (expired, expiries) = mpsc::unbounded_channel();
    engine.start(Box::new(Worker {
        runtime,
        jobs: 0,
        timeout: None,
        wants_flush: false,
        has_ended: false,
        late: Cell::new(None),
        late_for_driver_task: None,
        expired,
    }));
    sleep(Duration::from_millis(50)).await;
    (engine, expiries)
}

/// Returns the result of `job`, or `None` if the state machine has ended.
async fn run<T: Send + 'static>(
    engine: &Engine<Job>,
    job: impl FnOnce(&mut Worker) -> T + Send + 'static,
) -> Option<T> {
    let (answer, answered) = oneshot::channel();
    engine.send(Box::new(|worker: &mut Worker| drop(answer.send(job(worker))))).await;
    timeout(TIMEOUT, answered).await.expect("the mail is handled or dropped").ok()
}

#[tokio::test(start_paused = true)]
async fn mail_is_handled_at_once_by_its_caller() {
    let (engine, _expiries) = start().await;
    let caller = std::thread::current().id();
    let handler = run(&engine, |_| std::thread::current().id()).now_or_never();
    assert_eq!(handler, Some(Some(caller)));
}

/// The thread that holds the lock must look at the queue again, both a caller and the driver task.
#[tokio::test(start_paused = true)]
async fn mail_that_arrives_before_the_unlock_is_handled() {
    for in_driver_task in [false, true] {
        let (engine, _expiries) = start().await;
        let (answer, answered) = oneshot::channel();
        let late: Job = Box::new(|_| answer.send(()).unwrap());
        let late = (Arc::clone(&engine), late);
        let set_late = run(&engine, move |worker| {
            if in_driver_task {
                worker.late_for_driver_task = Some(late);
                worker.wants_flush = true;
            } else {
                worker.late.set(Some(late));
            }
        });
        set_late.await.unwrap();
        let handled = timeout(TIMEOUT, answered).await;
        assert!(
            handled.is_ok_and(|handled| handled.is_ok()),
            "in the driver task: {in_driver_task}"
        );
    }
}

/// User code that the state machine calls can make requests to its node.
#[tokio::test(start_paused = true)]
async fn job_can_submit_a_job() {
    let (engine, _expiries) = start().await;
    let (answer, answered) = oneshot::channel();
    let inner: Job = Box::new(|worker| answer.send(worker.jobs).unwrap());
    let same = Arc::clone(&engine);
    run(&engine, move |_| same.submit(inner)).await.unwrap();
    assert_eq!(answered.await, Ok(2));
}

/// All callers submit at the same time, again and again.
#[tokio::test(flavor = "multi_thread", worker_threads = 8)]
async fn no_concurrent_mail_is_lost() {
    const CALLERS: usize = 8;
    const ROUNDS: u64 = 5_000;
    let (engine, _expiries) = start().await;
    let barrier = Arc::new(Barrier::new(CALLERS));
    let callers = (0..CALLERS).map(|caller| {
        let engine = Arc::clone(&engine);
        let barrier = Arc::clone(&barrier);
        tokio::spawn(async move {
            let mut random = Random::new(caller as u64);
            for round in 0..ROUNDS {
                let spins = random.below(100);
                let wants_flush = random.below(4) == 0;
                barrier.wait().await;
                let handled = run(&engine, move |worker| {
                    worker.wants_flush |= wants_flush;
                    (0..spins).for_each(|_| spin_loop());
                    round
                });
                assert_eq!(handled.await, Some(round));
            }
        })
    });
    try_join_all(callers).await.unwrap();
    let jobs = run(&engine, |worker| worker.jobs).await;
    assert_eq!(jobs, Some(CALLERS as u64 * ROUNDS + 1));
}

#[tokio::test(start_paused = true)]
async fn driver_task_fires_the_earliest_timer_once() {
    let (engine, mut expiries) = start().await;
    let set = async |second| run(&engine, move |worker| worker.timeout = Some(at(second))).await;
    set(60).await;
    sleep(SECOND).await;
    set(5).await;
    expiries.recv().await.unwrap();
    assert_at(&*engine.runtime, 5);
    assert!(timeout(600 * SECOND, expiries.recv()).await.is_err());

    // A timer that is set to a past time expires at once.
    set(1).await;
    assert!(timeout(SECOND, expiries.recv()).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn ended_state_machine_handles_no_mails() {
    let (engine, mut expiries) = start().await;
    run(&engine, |worker| worker.has_ended = true).await.unwrap();
    assert_eq!(run(&engine, |_| ()).await, None);
    engine.closed().await;
    assert_eq!(run(&engine, |_| ()).await, None);
    assert_eq!(expiries.recv().await, Some(Time::ZERO));
    assert_eq!(expiries.recv().await, None, "the state machine is dropped");
    assert_eq!(Arc::strong_count(&engine), 1, "the driver task has ended");
}

#[tokio::test(start_paused = true)]
async fn senders_wait_while_the_queue_is_full() {
    let engine = Engine::new(test_runtime());
    for number in 0..Engine::<usize>::QUEUE_MAX {
        engine.send(number).now_or_never().expect("the queue has room");
    }
    let mut waiting = pin!(engine.send(7));
    assert_eq!(waiting.as_mut().now_or_never(), None);
    assert_eq!(engine.pop(), Some(0));
    assert!(waiting.as_mut().now_or_never().is_some());

    let mut waiting = pin!(engine.send(8));
    assert_eq!(waiting.as_mut().now_or_never(), None);
    engine.close();
    assert_eq!(waiting.as_mut().now_or_never(), Some(false), "the mail is dropped");
}

#[tokio::test(start_paused = true)]
async fn a_limited_number_of_urgent_mails_overtakes() {
    let engine = Engine::new(test_runtime());
    let max = Engine::<usize>::URGENT_MAX;
    engine.post(max);
    assert!((0..max).all(|number| engine.post_urgent(number)));
    assert!(!engine.post_urgent(max + 1));
    assert!(std::iter::from_fn(|| engine.pop()).eq(0..max + 2));
}

/// The clock is real, because a job cannot advance a paused one. A slower machine changes nothing.
#[tokio::test]
async fn driver_task_lets_other_tasks_run_after_a_slow_mail() {
    let (engine, _expiries) = start().await;
    let (answer, answered) = oneshot::channel();
    let (other_task, mut has_run) = oneshot::channel();
    engine.post(Box::new(|worker: &mut Worker| {
        worker.runtime.spawn(Box::pin(async { other_task.send(()).unwrap() }));
        let end = worker.runtime.now() + Engine::<Job>::DRIVER_TASK_TURN;
        while worker.runtime.now() <= end {
            spin_loop();
        }
    }));
    engine.post(Box::new(move |_| answer.send(has_run.try_recv()).unwrap()));
    assert_eq!(answered.await, Ok(Ok(())));
}
