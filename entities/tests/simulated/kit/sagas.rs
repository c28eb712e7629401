//! Random jobs with sleeps, races, joins and cancellations keep exact books, through retries,
//! crashes, and deploys that add and reorder steps.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::{Either, join, select, try_join};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use ordu::{FinishedSteps, Job, JobError, JobId, JobOutcome, JobResult, Turn};
use ordu_sim::{Moment, Simulation, eventually};
use serde::{Deserialize, Serialize};

use crate::kit::SECOND;

const COURIERS: [&str; 3] = ["van", "bike", "nobody"];
const PAYERS: [&str; 2] = ["ann", "bob"];

/// A service that takes each key once, and refuses one that was cancelled in advance.
#[derive(Default)]
struct Couriers {
    /// The keys that each parcel has booked.
    bookings: BTreeMap<String, BTreeSet<JobId>>,
    cancelled: BTreeSet<JobId>,
}

struct Release {
    number: u8,
    couriers: Arc<Mutex<Couriers>>,
}

/// Each entry is a parcel and an amount.
#[derive(Default, Serialize, Deserialize)]
struct Wallet(Vec<(String, i64)>);

#[ordu::entity(kind = "wallet")]
impl Wallet {
    fn post(&mut self, parcel: String, cents: i64, is_covered: bool) -> Result<(), String> {
        self.0.push((parcel, cents));
        if is_covered { Ok(()) } else { Err("too little money".into()) }
    }

    fn offer(&mut self) {}
}

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
enum End {
    Shipped,
    Failed,
    Undone,
    NeverBegan,
}

#[derive(Default, Serialize, Deserialize)]
struct Parcel {
    end: Option<End>,
}

#[ordu::entity(kind = "parcel", env = Release)]
impl Parcel {
    fn post(&mut self, cancel_after: Option<Duration>, cx: &mut Turn<Self>) {
        cx.start_job("ship", cx.handle().ship(), cx.handle().shipped());
        if let Some(delay) = cancel_after {
            cx.set_timer("cancel", delay, cx.handle().cancel());
        }
    }

    fn cancel(&mut self, cx: &mut Turn<Self>) {
        cx.cancel_job("ship");
    }

    #[ordu(job)]
    async fn ship(job: &Job<Self>) -> JobResult<()> {
        if job.env().number == 2 {
            request(job, "check", choice(job, "embargo", 4) == 0).await?;
        }
        pay(job).await?;
        job.sleep("cooling off", choice(job, "cooling off", 8) as u32 * SECOND).await;
        let courier = race(job).await?;
        let booking = format!("book {courier}");
        job.step(&booking, async |key| {
            let mut couriers = job.env().couriers.lock().expect("no job panics");
            couriers.bookings.entry(job.key().to_text()).or_default().insert(key);
            Ok(())
        })
        .await?;
        let label = request(job, "label", choice(job, "bad address", 3) == 0).await;
        if label.is_err() {
            cancel_booking(job, job.id().step_key(&booking), "cancel").await?;
            for payer in PAYERS {
                refund(job, payer).await?;
            }
        }
        label.map(drop)
    }

    #[ordu(reply)]
    fn shipped(&mut self, outcome: JobOutcome<()>, cx: &mut Turn<Self>) {
        self.end = match outcome {
            JobOutcome::Done(()) => Some(End::Shipped),
            JobOutcome::Failed(_) => Some(End::Failed),
            JobOutcome::NeverBegan(_) => Some(End::NeverBegan),
            JobOutcome::InDoubt { id, steps, .. } => {
                return cx.start_job("undo", cx.handle().undo(id, steps), cx.handle().undone());
            }
        };
    }

    #[ordu(job)]
    async fn undo(id: JobId, steps: FinishedSteps, job: &Job<Self>) -> JobResult<()> {
        for courier in COURIERS {
            cancel_booking(job, id.step_key(&format!("book {courier}")), courier).await?;
        }
        for payer in PAYERS {
            if steps.succeeded(payer) && !steps.succeeded(&format!("refund {payer}")) {
                refund(job, payer).await?;
            }
        }
        Ok(())
    }

    #[ordu(reply)]
    fn undone(&mut self, outcome: JobOutcome<()>) {
        self.end = (outcome == JobOutcome::Done(())).then_some(End::Undone);
    }
}

/// Returns a number below `limit` that is the same in each attempt.
fn choice(job: &Job<Parcel>, about: impl Hash, limit: u64) -> u64 {
    let mut hasher = DefaultHasher::new();
    (job.id(), about).hash(&mut hasher);
    hasher.finish() % limit
}

/// A request that takes a random time in each attempt, and often has to be retried.
async fn request(job: &Job<Parcel>, name: &'static str, is_refused: bool) -> JobResult<String> {
    job.step(name, async |_| {
        assert!(!job.is_cancelled(), "{name} begins after the cancellation");
        job.delay(Duration::from_millis(choice(job, (name, job.attempt()), 2_000))).await;
        match choice(job, (job.attempt(), name), 3) {
            0 => Err("connection reset".into()),
            _ if is_refused => Err(JobError::Final(format!("no {name}"))),
            _ => Ok(name.to_owned()),
        }
    })
    .await
}

/// Charges both payers. After a refusal, it refunds a charge that it has seen succeed.
async fn pay(job: &Job<Parcel>) -> JobResult<()> {
    let charged = &Mutex::new(None);
    let charge = |payer: &'static str| async move {
        let is_covered = choice(job, payer, 6) != 0;
        job.entity::<Wallet>(payer).post(job.key().to_text(), -5, is_covered).step(payer).await?;
        *charged.lock().expect("no job panics") = Some(payer);
        Ok(())
    };
    let mut payers = PAYERS;
    payers.rotate_left(usize::from(job.env().number == 2));
    let [first, second] = payers.map(charge);
    let result = if choice(job, "try_join", 2) == 0 {
        try_join(first, second).await.map(drop)
    } else {
        let (first, second) = join(first, second).await;
        first.and(second)
    };
    let charged = *charged.lock().expect("no job panics");
    if let Some(payer) = charged.filter(|_| result.is_err()) {
        refund(job, payer).await?;
    }
    result
}

/// Returns the courier that answers first. Each sort of step takes part in some races.
async fn race(job: &Job<Parcel>) -> JobResult<String> {
    let offer = |name: &'static str| match choice(job, name, 2) {
        0 => request(job, name, false).boxed(),
        _ => async move {
            job.entity::<Wallet>(name).offer().step(name).await?;
            Ok(name.to_owned())
        }
        .boxed(),
    };
    let patience = job.sleep("patience", Duration::from_millis(choice(job, "patience", 1_500)));
    let nobody = patience.map(|()| Ok("nobody".to_owned())).boxed();
    if choice(job, "select", 3) == 0 {
        let (Either::Left((first, _)) | Either::Right((first, _))) =
            select(nobody, pin!(request(job, "van", false))).await;
        return first;
    }
    let mut answers = [nobody, offer("van"), offer("bike")];
    answers.rotate_left(usize::from(job.env().number));
    FuturesUnordered::from_iter(answers).collect::<Vec<_>>().await.remove(0)
}

async fn cancel_booking(job: &Job<Parcel>, key: JobId, step: &str) -> JobResult<()> {
    let couriers = &job.env().couriers;
    job.step(step, async |_| Ok(couriers.lock().expect("no job panics").cancelled.insert(key)))
        .await
        .map(drop)
}

async fn refund(job: &Job<Parcel>, payer: &str) -> JobResult<()> {
    let wallet = job.entity::<Wallet>(payer);
    wallet.post(job.key().to_text(), 5, true).step(format!("refund {payer}")).await
}

/// Returns how the parcels have ended.
fn check_books(moment: &Moment<'_>) -> Result<BTreeSet<End>, String> {
    let couriers = moment.shared::<Mutex<Couriers>>();
    let couriers = couriers.lock().expect("no job panics");
    let wallets = moment.entities::<Wallet>();
    let mut ends = BTreeSet::new();
    for (key, parcel) in moment.entities::<Parcel>() {
        let end = parcel.end.ok_or(format!("{key} has not ended"))?;
        let booked = couriers.bookings.get(&key).cloned().unwrap_or_default();
        let open = booked.difference(&couriers.cancelled).count();
        let postings = PAYERS.map(|payer| {
            let all = wallets.get(payer).into_iter().flat_map(|wallet| &wallet.0);
            Vec::from_iter(all.filter(|(parcel, _)| *parcel == key).map(|(_, cents)| *cents))
        });
        let is_right = match end {
            End::Shipped => open == 1 && postings == [[-5], [-5]],
            End::Failed | End::Undone | End::NeverBegan => {
                open == 0 && postings.iter().all(|own| own.is_empty() || *own == [-5, 5])
            }
        };
        if !is_right || 1 < booked.len() {
            let booked = booked.len();
            return Err(format!("{key} is {end:?}: {open} of {booked} bookings, {postings:?}"));
        }
        ends.insert(end);
    }
    Ok(ends)
}

#[test]
fn each_effect_happens_once_and_each_outcome_accounts_for_all() {
    let release = |simulation: Simulation, number| {
        let simulation = simulation.entity::<Wallet>(|_| ());
        simulation.entity::<Parcel>(move |testbed| Release { number, couriers: testbed.shared() })
    };
    let seen = Arc::new(Mutex::new(BTreeSet::new()));
    let books_agree = eventually("the books agree", {
        let seen = Arc::clone(&seen);
        move |moment| check_books(moment).map(|ends| seen.lock().unwrap().extend(ends))
    });
    let first = release(Simulation::new(3), 1).client(SECOND, async |client| {
        let delay = Duration::from_millis(client.below(12_000));
        let cancel_after = (client.below(4) == 0).then_some(delay);
        Ok(client.node().entity::<Parcel>(client.id()).post(cancel_after).await?)
    });
    release(first.next_release(), 2).expect(books_agree).duration(30 * SECOND).seeds(32).run();
    let seen = seen.lock().unwrap();
    assert!([End::Shipped, End::Failed, End::Undone].iter().all(|end| seen.contains(end)));
}
