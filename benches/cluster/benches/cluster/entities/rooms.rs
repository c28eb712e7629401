//! The rows about rooms, which are entities with a log.

use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use ordu::internal::store::Key;
use tokio::time::sleep;

use super::client::{Connection, LoneCaller, request};
use super::service::{Backend, SHARDS, Service};
use crate::table::{Aim, Samples, Scale, TURNS, Unit, percentile, print_row};

const MESSAGE_BYTES: usize = 100;

/// Messages of this size fill a room. Smaller ones would take too long.
const FILLER_BYTES: usize = 10_000;

/// So many fillers make one call.
const FILLERS: usize = 100;

/// The turns are short, so that the small room stays small. So there are more of them.
const APPEND_TURNS: usize = 15;
const APPENDS_PER_TURN: usize = 90;

const WAKES: usize = 9;
const FOLLOWERS: usize = 1_000;
const POSTS_PER_TURN: usize = 30;
const POST_PAUSE: Duration = Duration::from_millis(50);

fn post(room: &str, count: usize, bytes: usize) -> String {
    request(&format!("POST /rooms/{room}/{count}/{bytes}"), "")
}

/// Creates rooms. All are in one shard, so they have the same owner.
#[derive(Default)]
struct Rooms {
    last_number: u32,
}

impl Rooms {
    /// Returns the request that appends one message to a new room of `bytes`.
    async fn create(&mut self, caller: &mut LoneCaller, bytes: usize) -> String {
        let is_in_shard = |number: &u32| Key::new(number.to_string()).shard(SHARDS) == 0;
        self.last_number = (self.last_number + 1..).find(is_in_shard).unwrap();
        let room = self.last_number.to_string();
        let size = bytes.min(FILLER_BYTES);
        let count = bytes.div_ceil(size);
        for first in (0..count).step_by(FILLERS) {
            caller.call(&post(&room, FILLERS.min(count - first), size)).await;
        }
        post(&room, 1, MESSAGE_BYTES)
    }
}

/// What one size of room costs.
#[derive(Default)]
struct Costs {
    append: Samples,
    wake: Samples,
    memory: Samples,
}

pub(crate) async fn append(backend: &Backend, scale: Scale) {
    let sizes = [1_000, 1_000_000, scale.count(1_000_000_000)];
    let count = scale.count(APPENDS_PER_TURN);
    let mut service = Service::ordu(backend);
    let mut caller = LoneCaller::new(&service.addresses()).await;
    let mut rooms = Rooms::default();
    let mut appends = Vec::new();
    for size in sizes {
        appends.push(rooms.create(&mut caller, size).await);
    }

    // New processes have nothing of the rooms in their memory.
    service.kill();
    service.restart();
    service.settle();
    let mut caller = LoneCaller::new(&service.addresses()).await;
    let warm_up = rooms.create(&mut caller, sizes[0]).await;
    caller.time_calls(10 * count, &warm_up).await;

    let mut costs = <[Costs; 3]>::default();
    for (append, costs) in appends.iter().zip(&mut costs) {
        let before = service.memory();
        caller.time_calls(count, append).await;
        costs.memory.push(service.memory() - before);
    }
    for turn in 0..WAKES {
        service.wait_until_all_sleep();
        caller.time_calls(3, &warm_up).await;
        for index in (turn..turn + 3).map(|index| index % 3) {
            costs[index].wake.push(caller.time_calls(1, &appends[index]).await);
            // The next wake goes through the same node.
            caller.time_calls(2, &warm_up).await;
        }
        caller.call(&warm_up).await;
    }
    for _ in 0..APPEND_TURNS {
        appends[0] = rooms.create(&mut caller, sizes[0]).await;
        for (append, costs) in appends.iter().zip(&mut costs) {
            caller.call(append).await;
            costs.append.push(caller.time_calls(count, append).await);
        }
    }

    let small = &costs[0];
    for (size, large) in sizes.iter().zip(&costs).skip(1) {
        let sizes = format!("an entity of {}, against 1 kB", Unit::Bytes.format(*size as f64));
        let row = format!("{backend}: append {MESSAGE_BYTES} bytes to {sizes}");
        print_row(&row, Unit::Seconds, [&large.append, &small.append], Aim::RatioAtMost(1.5));
        let row = format!("{backend}: wake and append to {sizes}");
        print_row(&row, Unit::Seconds, [&large.wake, &small.wake], Aim::Independent);
        let row = format!("{backend}: growth of the nodes' memory by the use of {sizes}");
        print_row(&row, Unit::Bytes, [&large.memory, &small.memory], Aim::Independent);
    }
}

pub(crate) async fn followers(backend: &Backend, scale: Scale) {
    let count = scale.count(FOLLOWERS);
    let services = [Service::ordu(backend), Service::broadcast()];
    let mut audiences =
        [Audience::gather(&services[0], count).await, Audience::gather(&services[1], count).await];
    let mut delays = <[Samples; 2]>::default();
    for _ in 0..TURNS {
        for (audience, delays) in audiences.iter_mut().zip(&mut delays) {
            delays.push(percentile(audience.delays(POSTS_PER_TURN).await, 99));
        }
    }
    let row = format!(
        "{backend}: from an append to {count} followers at the 99th percentile, against axum \
         with a channel and no store"
    );
    print_row(&row, Unit::Seconds, delays.each_ref(), Aim::AtMost(0.02));
}

/// The followers of one room, spread over the servers.
struct Audience {
    caller: LoneCaller,
    followers: Vec<Connection>,
}

impl Audience {
    async fn gather(service: &Service, count: usize) -> Self {
        let addresses = service.addresses();
        let mut followers = Vec::new();
        for address in addresses.iter().cycle().take(count) {
            let mut follower = Connection::open(address).await;
            follower.begin_events(&request("GET /rooms/hall", "")).await;
            followers.push(follower);
        }
        let mut audience = Self { caller: LoneCaller::new(&addresses).await, followers };
        audience.delays(3).await;
        audience
    }

    /// Returns for each post and each follower the seconds from the request to the event.
    async fn delays(&mut self, posts: usize) -> Vec<f64> {
        let follow = |mut follower: Connection| {
            tokio::spawn(async move {
                let mut arrivals = Vec::new();
                for _ in 0..posts {
                    follower.next_event().await;
                    arrivals.push(Instant::now());
                }
                (follower, arrivals)
            })
        };
        let tasks = Vec::from_iter(self.followers.drain(..).map(follow));
        let mut starts = Vec::new();
        for _ in 0..posts {
            sleep(POST_PAUSE).await;
            starts.push(Instant::now());
            self.caller.call(&post("hall", 1, MESSAGE_BYTES)).await;
        }
        let mut delays = Vec::new();
        for (follower, arrivals) in try_join_all(tasks).await.unwrap() {
            self.followers.push(follower);
            for (start, arrival) in starts.iter().zip(arrivals) {
                delays.push((arrival - *start).as_secs_f64());
            }
        }
        delays
    }
}
