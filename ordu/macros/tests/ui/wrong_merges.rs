use std::mem;

use ordu::merge::{Map, Set};

#[derive(ordu::Merge)]
struct Chat {
    messages: Vec<String>,
}

#[derive(ordu::Merge)]
struct Scores {
    points: Map<String, u32>,
}

#[derive(ordu::Merge)]
enum Phase {
    Open,
}

#[derive(Default, ordu::Merge)]
struct Cart {
    items: Set<u8>,
    #[merge(fixed)]
    cache: Vec<u8>,
}

#[ordu::child(stateless)]
impl Cart {
    fn empty(&mut self) {
        self.items = Set::new();
        self.cache = Vec::new();
    }

    fn reset(&mut self) {
        *self = Self::default();
    }

    fn check_out(&mut self) -> Set<u8> {
        mem::take(&mut self.items)
    }
}

fn main() {}
