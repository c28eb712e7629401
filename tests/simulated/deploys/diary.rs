//! Children that get one-way messages, pass them on, and set timers.

use std::time::Duration;

use madsim::time::sleep;
use ordu::{Context, Node, StopReason};
use serde::{Deserialize, Serialize};

use super::office::{BoxError, any, record_start, record_stop, supervisor};
use super::post::Letter;
use super::record::with_record;
use crate::harness::{below, up_to};

const TICK_PERIOD: Duration = Duration::from_secs(2);

#[derive(Deserialize, Serialize)]
pub(super) struct Diary {
    /// Its number as a sender of letters.
    sender: usize,
}

#[ordu::child(kind = "diary")]
impl Diary {
    fn new() -> Self {
        Self { sender: with_record(|record| record.post.add_sender()) }
    }

    /// Sets its timer at each start, which must not multiply it.
    #[ordu(start)]
    fn start(&mut self, cx: &mut Context<Self>) {
        record_start(cx);
        cx.send_after(TICK_PERIOD, cx.handle().tick());
    }

    fn tick(&mut self, cx: &mut Context<Self>) {
        with_record(|record| {
            let is_rested = record.post.tick(self.sender, TICK_PERIOD);
            record.require(is_rested, || format!("{:?} has two chains of timers", cx.name()));
        });
        cx.send_after(TICK_PERIOD, cx.handle().tick());
    }

    async fn write(&mut self, letter: Letter, cx: &mut Context<Self>) {
        let name = any("diary");
        let other = supervisor(cx.node()).get::<Self>(&*name);
        match below(4) {
            0 => {
                let to = if below(2) == 0 { cx.handle() } else { other };
                let timer = with_record(|record| record.post.set_timer());
                cx.send_after(up_to(3_000), to.remind(timer));
            }
            1 => {
                let copy = with_record(|record| record.post.next_letter(self.sender, &name));
                let result = other.read(copy.clone()).send_at_most_once().await;
                with_record(|record| {
                    record.require(result.is_ok(), || format!("{copy:?}: {result:?}"));
                    record.post.confirm(&copy);
                });
            }
            // Further letters pile up meanwhile.
            2 => sleep(up_to(30)).await,
            _ => (),
        }
        self.read(letter);
    }

    fn read(&mut self, letter: Letter) {
        with_record(|record| {
            let is_next = record.post.read(&letter);
            record.require(is_next, || format!("{letter:?} arrives twice, or out of order"));
        });
    }

    fn remind(&mut self, timer: usize) {
        with_record(|record| {
            let is_first = record.post.fire_timer(timer);
            record.require(is_first, || format!("the timer {timer} fires twice"));
        });
    }

    #[ordu(stop)]
    fn stop(&mut self, reason: StopReason, cx: &mut Context<Self>) {
        record_stop(&reason, cx);
    }
}

/// Sends a few letters to one diary, so that some are in flight most of the time.
pub(super) async fn write(node: &Node, sender: usize) -> Result<(), BoxError> {
    let name = any("diary");
    let diary = supervisor(node).get::<Diary>(&*name);
    for _ in 0..4 {
        let letter = with_record(|record| record.post.next_letter(sender, &name));
        diary.write(letter.clone()).send_at_most_once().await?;
        with_record(|record| record.post.confirm(&letter));
        sleep(up_to(20)).await;
    }
    Ok(())
}
