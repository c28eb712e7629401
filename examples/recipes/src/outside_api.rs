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

#[async_trait]
trait Hotel: Send + Sync {
    /// Tries to reserve a room under `id`, and returns `true` on success. A retry returns the same.
    async fn reserve(&self, id: JobId) -> Result<bool, BoxError>;

    /// Frees the room reserved under `id`. If that reservation arrives later, the hotel refuses it.
    async fn release(&self, id: JobId) -> Result<(), BoxError>;
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
enum Status {
    #[default]
    New,
    Reserving,
    Booked,
    SoldOut,
    Cancelling,
    Cancelled,
}

#[derive(Default, Serialize, Deserialize)]
struct Booking {
    status: Status,
    /// The id under which the hotel may hold a room. `None` while a job is releasing the room.
    reservation: Option<JobId>,
    history: Log<Status>,
}

#[ordu::entity(kind = "booking", env = Arc<dyn Hotel>)]
impl Booking {
    fn book(&mut self, cx: &mut Turn<Self>) {
        if self.status == Status::New {
            self.set_status(Status::Reserving);
            cx.start_job("reserve", cx.handle().reserve(), cx.handle().reserved());
        }
    }

    fn cancel(&mut self, cx: &mut Turn<Self>) {
        self.set_status(match self.status {
            Status::New | Status::SoldOut | Status::Cancelled => Status::Cancelled,
            Status::Reserving | Status::Booked | Status::Cancelling => Status::Cancelling,
        });
        cx.cancel_job("reserve");
        if let Some(id) = self.reservation.take() {
            cx.start_job("release", cx.handle().release(id), cx.handle().released(id));
        }
    }

    fn history(&self) -> &Log<Status> {
        &self.history
    }

    #[ordu(job)]
    async fn reserve(job: &Job<Self>) -> JobResult<JobId> {
        let has_room = timeout(5 * SECOND, job.env().reserve(job.id())).await??;
        has_room.then(|| job.id()).ok_or("sold out".to_owned()).or_fail()
    }

    #[ordu(reply)]
    fn reserved(&mut self, outcome: JobOutcome<JobId>, cx: &mut Turn<Self>) {
        let is_wanted = self.status == Status::Reserving;
        match outcome {
            JobOutcome::Done(id) if is_wanted => {
                self.reservation = Some(id);
                self.set_status(Status::Booked);
            }
            JobOutcome::Done(id) | JobOutcome::InDoubt { id, .. } => {
                self.reservation = Some(id);
                self.cancel(cx);
            }
            JobOutcome::Failed(_) if is_wanted => self.set_status(Status::SoldOut),
            JobOutcome::Failed(_) | JobOutcome::NeverBegan(_) => self.set_status(Status::Cancelled),
        }
    }

    #[ordu(job)]
    async fn release(id: JobId, job: &Job<Self>) -> JobResult<()> {
        Ok(timeout(5 * SECOND, job.env().release(id)).await??)
    }

    #[ordu(reply)]
    fn released(&mut self, id: JobId, outcome: JobOutcome<()>) {
        if outcome == JobOutcome::Done(()) {
            self.set_status(Status::Cancelled);
        } else {
            // Perhaps an operator stopped the job. Keep the id, so the next `cancel` can retry.
            self.reservation = Some(id);
        }
    }
}

impl Booking {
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
    let builder = Node::builder("a").store(MemoryStore::new());
    let node = builder.entity::<Booking>(hotel.clone()).start().await?;
    let taken = || hotel.lock().expect("no panic").taken.len();

    let ann = node.entity::<Booking>("ann");
    ann.book().await?;
    let is_decided = |status: &Status| matches!(status, Status::Booked | Status::SoldOut);
    let status = ann.history().wait_for(is_decided).await?;
    println!("ann books: {status:?}, rooms taken: {}", taken());

    let bob = node.entity::<Booking>("bob");
    bob.book().await?;
    bob.cancel().await?;
    let status = bob.history().wait_for(|status| *status == Status::Cancelled).await?;
    println!("bob books and cancels: {status:?}, rooms taken: {}", taken());

    ann.cancel().await?;
    let status = ann.history().wait_for(|status| *status == Status::Cancelled).await?;
    println!("ann cancels: {status:?}, rooms taken: {}", taken());
    Ok(())
}

/// Stands in for a hotel with 15 rooms.
#[derive(Clone, Default, PartialEq)]
struct Rooms {
    taken: BTreeSet<JobId>,
    answers: BTreeMap<JobId, bool>,
}

impl Rooms {
    fn reserve(&mut self, id: JobId) -> bool {
        let has_room = *self.answers.entry(id).or_insert(self.taken.len() < 15);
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
    use ordu_sim::kit::{Client, Fake, Moment, Simulation, equal, eventually};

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
        booking.book().await?;
        for _ in 0..client.below(3) {
            // Wait between 1 ms and 10 s, so that cancellations hit every stage of a booking.
            client.sleep(Duration::from_millis(10_u64.pow(client.below(5) as u32))).await;
            booking.cancel().await?;
            client.shared::<Cancellations>().lock().unwrap().insert(client.id());
        }
        Ok(())
    }

    fn hotel_agrees(moment: &Moment<'_>) -> Result<(), String> {
        let mut booked = BTreeSet::new();
        for (key, booking) in moment.entities::<Booking>() {
            let is_cancelled = moment.shared::<Cancellations>().lock().unwrap().contains(&key);
            match (booking.status, is_cancelled) {
                (Status::Booked, false) => booked.extend(booking.reservation),
                (Status::SoldOut, false) | (Status::Cancelled, _) => {}
                (status, _) => return Err(format!("booking {key} is still {status:?}")),
            }
        }
        equal(moment.fake::<Rooms>().taken, booked)
    }

    #[test]
    fn hotel_holds_exactly_the_booked_rooms() {
        Simulation::new(3)
            .entity::<Booking>(|testbed| Arc::new(testbed.fake::<Rooms>()))
            .client(2 * SECOND, guest)
            .expect(eventually("the hotel agrees", hotel_agrees))
            .duration(45 * SECOND)
            .seeds(16)
            .run();
    }
}
