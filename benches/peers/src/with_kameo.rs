//! Actors of kameo. Their remote messages need libp2p, and are not measured.

use kameo::Actor;
use kameo::actor::{ActorRef, Spawn};
use kameo::message::{Context, Message};
use ordu_bench::Work;

/// An actor that returns the sum of all numbers that it has received.
#[derive(Actor)]
struct Sum(u64);

impl Message<u64> for Sum {
    type Reply = u64;

    async fn handle(&mut self, number: u64, _: &mut Context<Self, u64>) -> u64 {
        self.0 += number;
        self.0
    }
}

pub(crate) struct Actors {
    local: ActorRef<Sum>,
}

impl Actors {
    pub(crate) fn start() -> Self {
        Self { local: Sum::spawn(Sum(0)) }
    }

    pub(crate) async fn round(&self, work: Work) -> Option<f64> {
        match work {
            Work::LocalCall | Work::LocalCalls => {
                Some(work.round(|times| call(self.local.clone(), times)).await)
            }
            Work::Starts => Some(work.round(start).await),
            Work::CallByName
            | Work::RemoteCall
            | Work::RemoteCalls
            | Work::RemoteSends
            | Work::StartsOnThreeNodes => None,
        }
    }
}

async fn call(actor: ActorRef<Sum>, times: usize) {
    for _ in 0..times {
        actor.ask(0_u64).send().await.expect("the actor replies");
    }
}

/// Starts actors, and waits until all of them run.
async fn start(times: usize) {
    let actors: Vec<ActorRef<Sum>> = (0..times).map(|_| Sum::spawn(Sum(0))).collect();
    for actor in &actors {
        actor.wait_for_startup().await;
    }
    // An actor ends when its last reference is dropped, which does not belong to the measurement.
    std::mem::forget(actors);
}
