//! Measures how long the inputs from the transport wait for the state machine.

use std::mem;
use std::time::Duration;

use ordu_core::Time;

use crate::engine::Engine;
use crate::engine::mail::Mail;

/// The source of [`Input::Lag`](ordu_core::Input::Lag).
#[derive(Default)]
pub(super) struct LagMeter {
    reported: Duration,
    next_measurement: Time,
}

impl LagMeter {
    /// The interval between measurements. A shorter lag is rounded to zero, so a node that keeps up
    /// receives no `Input::Lag`.
    const RESOLUTION: Duration = Duration::from_millis(50);

    /// Returns the lag if it has changed. `taken` counts as a part of the queue.
    pub(super) fn measure(
        &mut self,
        now: Time,
        engine: &Engine<Mail>,
        taken: Option<&Mail>,
    ) -> Option<Duration> {
        if now < self.next_measurement {
            return None;
        }
        self.next_measurement = now + Self::RESOLUTION;
        let arrivals = [engine.oldest(Mail::arrival), taken.and_then(Mail::arrival)];
        let wait = arrivals.into_iter().flatten().min().map(|arrival| now.since(arrival));
        let lag = wait.filter(|wait| Self::RESOLUTION <= *wait).unwrap_or_default();
        (mem::replace(&mut self.reported, lag) != lag).then_some(lag)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, mpsc};

    use ordu_core::Input;
    use tokio::sync::Semaphore;

    use super::*;
    use crate::builder::test;
    use crate::node::testing::{at, test_node};

    const SECOND: Duration = Duration::from_secs(1);

    fn arrived_at(arrival: Time) -> Mail {
        let room = Arc::new(Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap());
        Mail::Transport { input: Input::Tick, arrival, room }
    }

    #[tokio::test(start_paused = true)]
    async fn lag_is_the_wait_of_the_oldest_arrival_wherever_it_stands() {
        let (node, _) = test_node();
        let engine = node.engine();
        let mut meter = LagMeter::default();
        engine.post(Mail::Input(Input::Tick));
        assert_eq!(meter.measure(at(0), engine, None), None);

        engine.post_urgent(arrived_at(at(1)));
        engine.post(arrived_at(at(2)));
        engine.post_urgent(arrived_at(at(3)));
        for (now, lag) in [(10, 9), (20, 18), (30, 28), (40, 38)] {
            assert_eq!(meter.measure(at(now), engine, None), Some(lag * SECOND));
            engine.next().await;
        }
        assert_eq!(meter.measure(at(50), engine, None), Some(Duration::ZERO));
    }

    #[tokio::test(start_paused = true)]
    async fn state_machine_learns_of_a_lag_and_of_its_end() {
        let node = test::node().start().await.unwrap();
        node.wait_ready().await.unwrap();
        // The state machine has no query for its lag, but its `Debug` output shows it.
        let (sender, states) = mpsc::channel();
        let inspect = || {
            let sender = sender.clone();
            Mail::Inspect(Box::new(move |machine| sender.send(format!("{machine:?}")).unwrap()))
        };
        node.engine().post(arrived_at(node.runtime().now()));
        node.engine().post(inspect());
        tokio::time::advance(2 * SECOND).await;
        tokio::time::sleep(5 * SECOND).await;
        node.engine().post(inspect());
        tokio::time::sleep(SECOND).await;
        for lag in [2 * SECOND, Duration::ZERO] {
            let state = states.try_recv().unwrap();
            assert!(state.contains(&format!("PeerClock {{ lag: {lag:?},")), "{lag:?}: {state}");
        }
    }
}
