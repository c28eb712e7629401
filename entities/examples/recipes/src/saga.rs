use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use ordu::store::MemoryStore;
use ordu::{Job, JobId, JobOutcome, JobResult, Log, Node, OrFail, Turn};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

type BoxError = Box<dyn Error + Send + Sync>;

const SECOND: Duration = Duration::from_secs(1);
const PRICE: u64 = 100;

#[async_trait]
trait Hotel: Send + Sync {
    /// Tries to reserve a room under `id`, and returns `true` on success. A retry returns the same.
    async fn reserve(&self, id: JobId) -> Result<bool, BoxError>;

    /// Frees the room reserved under `id`. If that reservation arrives later, the hotel refuses it.
    async fn release(&self, id: JobId) -> Result<(), BoxError>;
}

#[derive(Default, Serialize, Deserialize)]
struct Card {
    spent: u64,
}

#[ordu::entity(kind = "card")]
impl Card {
    fn charge(&mut self, amount: u64) -> Result<(), String> {
        self.spent += amount;
        if self.spent <= 500 { Ok(()) } else { Err("over the limit".into()) }
    }

    fn refund(&mut self, amount: u64) {
        self.spent -= amount;
    }

    fn spent(&self) -> u64 {
        self.spent
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
enum Status {
    #[default]
    New,
    Reserving,
    Booked,
    Refused,
    Cancelling,
    Cancelled,
}

#[derive(Default, Serialize, Deserialize)]
struct Booking {
    guest: String,
    status: Status,
    /// The id under which the hotel holds the room, while the status is `Booked`.
    room: Option<JobId>,
    history: Log<Status>,
}

#[ordu::entity(kind = "booking", env = Arc<dyn Hotel>)]
impl Booking {
    fn book(&mut self, guest: String, cx: &mut Turn<Self>) {
        if self.status == Status::New {
            self.guest.clone_from(&guest);
            self.set_status(Status::Reserving);
            cx.start_job("reserve", cx.handle().reserve(guest), cx.handle().reserved());
        }
    }

    fn cancel(&mut self, cx: &mut Turn<Self>) {
        if self.status == Status::Reserving {
            self.set_status(Status::Cancelling);
            cx.cancel_job("reserve");
        } else if let Some(room) = self.room.take() {
            self.start_undo(room, PRICE, cx);
        } else if self.status == Status::New {
            self.set_status(Status::Cancelled);
        }
    }

    fn history(&self) -> &Log<Status> {
        &self.history
    }

    /// The saga. It returns the id of the reservation.
    #[ordu(job)]
    async fn reserve(guest: String, job: &Job<Self>) -> JobResult<JobId> {
        let card = job.entity::<Card>(guest);
        card.charge(PRICE).step("charge").await?;
        let reserve = |key| async move {
            let has_room = timeout(5 * SECOND, job.env().reserve(key)).await??;
            has_room.then_some(key).ok_or("sold out".to_owned()).or_fail()
        };
        let room = job.step("room", reserve).await;
        if room.is_err() {
            card.refund(PRICE).step("refund").await?;
        }
        room
    }

    #[ordu(reply)]
    fn reserved(&mut self, outcome: JobOutcome<JobId>, cx: &mut Turn<Self>) {
        let is_wanted = self.status == Status::Reserving;
        match outcome {
            JobOutcome::Done(room) if is_wanted => {
                self.room = Some(room);
                self.set_status(Status::Booked);
            }
            JobOutcome::Done(room) => self.start_undo(room, PRICE, cx),
            JobOutcome::InDoubt { id, steps, .. } => {
                // The hotel may hold a room even if that step has not finished.
                let is_paid = steps.succeeded("charge") && !steps.succeeded("refund");
                self.start_undo(id.step_key("room"), if is_paid { PRICE } else { 0 }, cx);
            }
            JobOutcome::Failed(_) if is_wanted => self.set_status(Status::Refused),
            JobOutcome::Failed(_) | JobOutcome::NeverBegan(_) => self.set_status(Status::Cancelled),
        }
    }

    #[ordu(job)]
    async fn undo(guest: String, room: JobId, paid: u64, job: &Job<Self>) -> JobResult<()> {
        let release = |_| async { Ok(timeout(5 * SECOND, job.env().release(room)).await??) };
        job.step("release", release).await?;
        job.entity::<Card>(guest).refund(paid).step("refund").await?;
        Ok(job.handle().confirm_cancellation().step("confirm").await?)
    }

    fn confirm_cancellation(&mut self) {
        self.set_status(Status::Cancelled);
    }
}

impl Booking {
    fn start_undo(&mut self, room: JobId, paid: u64, cx: &mut Turn<Self>) {
        self.set_status(Status::Cancelling);
        cx.start_job("undo", cx.handle().undo(self.guest.clone(), room, paid), None);
    }

    fn set_status(&mut self, status: Status) {
        if self.status != status {
            self.status = status;
            self.history.append(status);
        }
    }
}

#[tokio::main]
pub(crate) async fn main() -> Result<(), Box<dyn Error>> {
    let hotel = Arc::new(Mutex::new(Rooms::default()));
    let builder = Node::builder("a").store(MemoryStore::new()).entity::<Card>(());
    let node = builder.entity::<Booking>(hotel.clone()).start().await?;
    let show = async |guest: &str, status: Status| {
        node.entity::<Booking>(guest).history().wait_for(move |entry| *entry == status).await?;
        let spent = node.entity::<Card>(guest).spent().await?;
        let taken = hotel.lock().expect("no panic").taken.len();
        println!("{guest}: {status:?}, spent: {spent}, rooms taken: {taken}");
        Ok::<(), Box<dyn Error>>(())
    };

    node.entity::<Booking>("ann").book("ann".into()).await?;
    show("ann", Status::Booked).await?;

    node.entity::<Booking>("bob").book("bob".into()).await?;
    node.entity::<Booking>("bob").cancel().await?;
    show("bob", Status::Cancelled).await?;

    node.entity::<Booking>("ann").cancel().await?;
    show("ann", Status::Cancelled).await
}

/// Stands in for a hotel with 5 rooms.
#[derive(Clone, Default, PartialEq)]
struct Rooms {
    taken: BTreeSet<JobId>,
    answers: BTreeMap<JobId, bool>,
}

impl Rooms {
    fn reserve(&mut self, id: JobId) -> bool {
        let has_room = *self.answers.entry(id).or_insert(self.taken.len() < 5);
        if has_room {
            self.taken.insert(id);
        }
        has_room
    }

    fn release(&mut self, id: JobId) {
        self.taken.remove(&id);
        self.answers.insert(id, false);
    }
}

#[async_trait]
impl Hotel for Mutex<Rooms> {
    async fn reserve(&self, id: JobId) -> Result<bool, BoxError> {
        sleep(SECOND / 2).await;
        Ok(self.lock().expect("no panic").reserve(id))
    }

    async fn release(&self, id: JobId) -> Result<(), BoxError> {
        self.lock().expect("no panic").release(id);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use ordu_sim::{Client, Fake, Moment, Simulation, equal, eventually};

    use super::*;

    /// The bookings that have confirmed a cancellation.
    type Cancellations = Mutex<BTreeSet<String>>;

    #[async_trait]
    impl Hotel for Fake<Rooms> {
        async fn reserve(&self, id: JobId) -> Result<bool, BoxError> {
            Ok(self.call("reserve", move |rooms| rooms.reserve(id)).await?)
        }

        async fn release(&self, id: JobId) -> Result<(), BoxError> {
            Ok(self.call("release", move |rooms| rooms.release(id)).await?)
        }
    }

    async fn guest(client: Client) -> Result<(), Box<dyn Error>> {
        let booking = client.node().entity::<Booking>(client.id());
        booking.book(format!("guest {}", client.below(3))).await?;
        for _ in 0..client.below(3) {
            // Wait between 1 ms and 10 s, so that cancellations hit every stage of a booking.
            client.sleep(Duration::from_millis(10_u64.pow(client.below(5) as u32))).await;
            booking.cancel().await?;
            client.shared::<Cancellations>().lock().unwrap().insert(client.id());
        }
        Ok(())
    }

    fn books_agree(moment: &Moment<'_>) -> Result<(), String> {
        let mut booked = BTreeSet::new();
        for (key, booking) in moment.entities::<Booking>() {
            let is_cancelled = moment.shared::<Cancellations>().lock().unwrap().contains(&key);
            match (booking.status, is_cancelled) {
                (Status::Booked, false) => booked.extend(booking.room),
                (Status::Refused | Status::Cancelled, _) => {}
                (status, _) => return Err(format!("booking {key} is still {status:?}")),
            }
        }
        equal(moment.sum(Card::spent), PRICE * booked.len() as u64)?;
        equal(moment.fake::<Rooms>().taken, booked)
    }

    #[test]
    fn exactly_the_booked_rooms_are_held_and_paid() {
        Simulation::new(3)
            .entity::<Booking>(|testbed| Arc::new(testbed.fake::<Rooms>()))
            .entity::<Card>(|_| ())
            .client(2 * SECOND, guest)
            .expect(eventually("the books agree", books_agree))
            .duration(45 * SECOND)
            .seeds(16)
            .run();
    }
}
