use std::time::Duration;

use ordu::internal::serde::{Deserialize, Serialize};
use ordu::{Context, Node, Turn};

const SECOND: Duration = Duration::from_secs(1);

#[derive(Default, Serialize, Deserialize)]
#[serde(crate = "ordu::internal::serde")]
struct Seat(Option<u64>);

#[ordu::entity(kind = "seat")]
impl Seat {
    fn hold(&mut self, user: u64, cx: &mut Turn<Self>) -> bool {
        if self.0.is_none() {
            cx.send_after(5 * SECOND, cx.handle().release());
        }
        *self.0.get_or_insert(user) == user
    }

    fn release(&mut self) {
        self.0 = None;
    }
}

#[derive(Default, Serialize, Deserialize)]
#[serde(crate = "ordu::internal::serde")]
struct Hall;

#[ordu::entity(kind = "hall")]
impl Hall {
    fn close(&mut self) {}
}

#[derive(Default)]
struct Usher;

#[ordu::child(kind = "usher", stateless)]
impl Usher {
    fn greet(&self) {}
}

fn in_a_turn(cx: &mut Turn<Seat>, hall: HallHandle) {
    cx.send_every(SECOND, cx.handle().release());
    cx.process_id();
    cx.fencing_token();
    cx.set_timer("of another kind", SECOND, hall.close());
}

fn in_a_read(cx: &Turn<Seat>) {
    cx.delete();
    cx.send(cx.handle().release());
}

fn in_a_process(cx: &mut Context<Usher>) {
    cx.set_timer("greeting", SECOND, cx.handle().greet());
    cx.delete();
}

fn with_handles(node: Node, seat: SeatHandle, usher: UsherHandle) {
    seat.release().send_at_most_once();
    usher.greet().send();
    seat.as_handle().terminate();
    node.groups().join("seats", &seat);
    usher.greet().idempotency_key("once");
    usher.as_handle().delete();
}

fn on_a_node(node: Node) {
    node.entity::<Usher>("7");
    node.supervisor().get::<Seat>("7");
}

fn main() {}
