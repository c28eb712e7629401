//! Checks the driver's own synchronization under all schedules of a few threads, with loom. A
//! simulation has one thread, so it never takes these paths.

use std::sync::Arc;

use loom::sync::{Condvar, Mutex};
use loom::thread;

use crate::entity::driver::combiner::{InputQueue, combine};
use crate::entity::driver::store_workers::{StoreWorkers, Wakeup};

fn check(model: fn()) {
    let mut builder = loom::model::Builder::new();
    builder.preemption_bound = Some(2);
    builder.check(model);
}

#[test]
fn combiner_handles_each_input_once_and_in_the_order_of_its_thread() {
    check(|| {
        let shared = Arc::new((Mutex::new(InputQueue::default()), Mutex::new(Vec::new())));
        let submit = move |inputs: &[u8]| {
            let (queue, machine) = &*shared;
            for input in inputs {
                let mut input = Some(*input);
                let step = |batch: std::vec::Drain<'_, u8>| {
                    machine.try_lock().expect("one thread runs the machine").extend(batch);
                };
                while combine(|| queue.lock().unwrap(), input.take(), step) {}
            }
            Arc::clone(&shared)
        };
        let threads = [&[1, 2][..], &[11, 12]].map(|inputs| {
            let submit = submit.clone();
            thread::spawn(move || drop(submit(inputs)))
        });
        let shared = submit(&[21]);
        threads.into_iter().for_each(|thread| thread.join().unwrap());
        let mut handled = shared.1.lock().unwrap().clone();
        handled.sort_by_key(|input| input / 10);
        assert_eq!(handled, [1, 2, 11, 12, 21]);
    });
}

enum Input {
    Write,
    Flush,
    Stored,
}

/// A driver whose machine only counts. Its threads follow `store_workers::work`.
#[derive(Default)]
struct Driver {
    inputs: Mutex<InputQueue<Input>>,
    /// The writes that wait for a flush.
    machine: Mutex<usize>,
    workers: Mutex<StoreWorkers<usize>>,
    signals: Mutex<Signals>,
    changed: Condvar,
}

#[derive(Default)]
struct Signals {
    /// Like tokio's `Notify`, this remembers at most one wake-up.
    has_work: bool,
    stored: usize,
}

const WRITES: usize = 2;

impl Driver {
    fn submit(self: &Arc<Self>, input: Input) {
        let mut input = Some(input);
        while combine(|| self.inputs.lock().unwrap(), input.take(), |batch| self.step(batch)) {}
    }

    fn step(self: &Arc<Self>, inputs: impl Iterator<Item = Input>) {
        let mut waiting = self.machine.lock().unwrap();
        let mut has_flushed = false;
        for input in inputs {
            match input {
                Input::Write => *waiting += 1,
                Input::Flush => {
                    has_flushed = true;
                    if *waiting > 0 {
                        self.workers.lock().unwrap().push(std::mem::take(&mut *waiting), false);
                    }
                }
                Input::Stored => (),
            }
        }
        let wakeup = self.workers.lock().unwrap().update(has_flushed, *waiting > 0);
        drop(waiting);
        self.summon(wakeup);
    }

    fn summon(self: &Arc<Self>, wakeup: Wakeup) {
        let driver = Arc::clone(self);
        match wakeup {
            Wakeup::Nobody => (),
            Wakeup::Idle => self.signal(|signals| signals.has_work = true),
            Wakeup::New => drop(thread::spawn(move || driver.work())),
        }
    }

    fn signal(&self, change: impl FnOnce(&mut Signals)) {
        change(&mut self.signals.lock().unwrap());
        self.changed.notify_all();
    }

    fn work(self: &Arc<Self>) {
        loop {
            let must_flush = self.workers.lock().unwrap().begin_flush();
            if must_flush {
                self.submit(Input::Flush);
            }
            let (attempt, wakeup) = self.workers.lock().unwrap().take_attempt();
            self.summon(wakeup);
            if let Some(writes) = attempt {
                self.signal(|signals| signals.stored += writes);
                self.workers.lock().unwrap().end_attempt();
                self.submit(Input::Stored);
            }
            let mut signals = self.signals.lock().unwrap();
            while !std::mem::take(&mut signals.has_work) {
                if signals.stored == WRITES {
                    return;
                }
                signals = self.changed.wait(signals).unwrap();
            }
        }
    }
}

/// A lost wake-up leaves a worker waiting for ever, which loom reports as a deadlock.
#[test]
fn store_workers_leave_no_write_behind() {
    check(|| {
        let driver = Arc::new(Driver::default());
        (0..WRITES).for_each(|_| driver.submit(Input::Write));
        let mut signals = driver.signals.lock().unwrap();
        while signals.stored < WRITES {
            signals = driver.changed.wait(signals).unwrap();
        }
    });
}
