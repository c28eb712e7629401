//! The books of the bank, and their audit.
//!
//! A **life** of an account ends with its deletion, and the archive then gets its books. Each life
//! numbers its payments to each receiver from 0, and each receiver lists the numbers that arrive.
//! So the books alone show a payment that is lost, repeated or overtaken.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Entry;

pub const SHOP: &str = "shop";

/// Begins the name of each sender that is no entity.
pub const OUTSIDE: &str = "outside/";

/// The books of one life.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
pub struct Books {
    /// Differs between the lives of an account.
    pub life: Option<u64>,
    pub balance: i64,
    /// The number of payments to each receiver.
    pub sent: BTreeMap<String, u64>,
    pub received: BTreeMap<String, Vec<Series>>,
    /// The numbers of the payments that wait for a receipt, by their receiver.
    pub asked: BTreeMap<String, VecDeque<u64>>,
    /// The cheques whose jobs have no outcome yet. They hold money. A wire has an empty cheque.
    pub cheques: BTreeMap<u64, Cheque>,
    /// The cheques whose outcome says that no attempt has begun.
    pub never_began: Vec<u64>,
    /// How many payments a rush has still to send.
    pub rush: u64,
    pub receipts: u64,
    pub outcomes: u64,
    pub wires: u64,
    /// The cancelled wires whose payer got its money back from the reply method.
    pub undone_wires: u64,
    /// What a turn has seen, although Ordu promises the opposite.
    pub mistakes: Vec<String>,
}

/// The payments of one life with the numbers `first..end`, in this order.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Serialize)]
pub struct Series {
    pub life: u64,
    pub first: u64,
    pub end: u64,
}

impl Series {
    pub fn append_to(self, list: &mut Vec<Self>) {
        match list.last_mut() {
            Some(last) if last.life == self.life && last.end == self.first => last.end = self.end,
            Some(_) | None => list.push(self),
        }
    }
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct Cheque {
    pub amount: i64,
    pub is_cancelled: bool,
}

/// The lives of each account, the current one last.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
pub struct Bank(pub BTreeMap<String, Vec<Books>>);

#[derive(Debug, Deserialize, Serialize)]
pub enum Event {
    /// So many sends of this sender outside entities have returned `Ok`.
    Stored(String, u64),
    /// An attempt of the job of this cheque has begun.
    Began(u64),
    /// The bank has settled. The shop has a payment from outside that was sent at this time.
    Audit(Duration, Bank),
}

/// What a run has done.
#[derive(Debug, Default)]
pub struct Turnover {
    payments: u64,
    receipts: u64,
    outcomes: u64,
    wires: u64,
    undone_wires: u64,
    deletions: usize,
}

impl Bank {
    fn lives(&self) -> impl Iterator<Item = &Books> {
        self.0.values().flatten()
    }

    /// Returns what has arrived from `from` at all lives of `to`.
    pub fn received(&self, from: &str, to: &str) -> Vec<Series> {
        let mut list = Vec::new();
        for books in self.0.get(to).into_iter().flatten() {
            for series in books.received.get(from).into_iter().flatten() {
                series.append_to(&mut list);
            }
        }
        list
    }

    /// Returns why the bank has not settled. A message that is on its way is such a reason.
    pub fn differences(&self) -> Vec<String> {
        let mut found = Vec::from_iter(self.lives().flat_map(|books| books.mistakes.clone()));
        let cheques = self.lives().flat_map(|books| books.cheques.values());
        let total = self.lives().map(|books| books.balance).sum::<i64>()
            + cheques.map(|cheque| cheque.amount).sum::<i64>();
        if total != 0 {
            found.push(format!("the total is {total}"));
        }
        for (from, lives) in &self.0 {
            for to in self.0.keys() {
                let sent = Vec::from_iter(lives.iter().filter_map(|books| {
                    Some(Series { life: books.life?, first: 0, end: *books.sent.get(to)? })
                }));
                let received = self.received(from, to);
                if sent != received {
                    found.push(format!("{from} has sent {sent:?}, but {to} has {received:?}"));
                }
            }
            let Some(Books { asked, cheques, rush, .. }) = lives.last() else { continue };
            if asked.values().any(|open| !open.is_empty()) || !cheques.is_empty() || 0 < *rush {
                found.push(format!("{from} waits for {asked:?}, {cheques:?} and a rush of {rush}"));
            }
        }
        for (from, list) in self.lives().flat_map(|books| &books.received) {
            if from.starts_with(OUTSIDE) && !matches!(list[..], [Series { first: 0, .. }]) {
                found.push(format!("the payments of {from} have arrived as {list:?}"));
            }
        }
        found
    }
}

impl Turnover {
    /// Adds the last audit of a run.
    pub fn add(&mut self, entries: &[Entry<Event>]) {
        let Some((_, bank)) = audits(entries).last() else { return };
        self.deletions += bank.lives().count() - bank.0.len();
        for books in bank.lives() {
            self.payments += books.sent.values().sum::<u64>();
            self.receipts += books.receipts;
            self.outcomes += books.outcomes;
            self.wires += books.wires;
            self.undone_wires += books.undone_wires;
        }
    }
}

fn audits(entries: &[Entry<Event>]) -> impl Iterator<Item = (Duration, &Bank)> {
    entries.iter().filter_map(|(.., event)| {
        if let Event::Audit(began, bank) = event { Some((*began, bank)) } else { None }
    })
}

/// Compares the books with what the callers and the jobs have recorded outside the store.
pub fn violations(entries: &[Entry<Event>]) -> Vec<String> {
    let mut found = BTreeSet::new();
    for (began, bank) in audits(entries) {
        found.extend(bank.differences());
        for (at, _, event) in entries {
            match event {
                Event::Stored(from, count) if *at < began => {
                    let arrived = bank.received(from, SHOP).last().map_or(0, |series| series.end);
                    if arrived < *count {
                        found.insert(format!("{from} has stored {count} payments, not {arrived}"));
                    }
                }
                Event::Began(id) if bank.lives().any(|books| books.never_began.contains(id)) => {
                    found.insert(format!("the job of cheque {id} has begun, against its outcome"));
                }
                Event::Stored(..) | Event::Began(_) | Event::Audit(..) => (),
            }
        }
    }
    if audits(entries).next().is_none() {
        found.insert("no audit has ended".into());
    }
    found.into_iter().collect()
}
