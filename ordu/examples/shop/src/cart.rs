//! Two versions of a shopping cart. A real shop has only one of them in each release.
//!
//! The states differ, but the methods are the same. So a handle of either version calls both.

use ordu::{Copies, Upgrade};
use serde::{Deserialize, Serialize};

/// The size of a note, which stands for the other data of a customer.
const NOTE_BYTES: usize = 1_000;

/// The first version, which has only the numbers of its articles.
#[derive(Serialize, Deserialize)]
pub(crate) struct Cart {
    articles: Vec<u64>,
    note: String,
}

#[ordu::process(kind = "cart", copies = Copies::BEFORE_EACH_REPLY)]
impl Cart {
    fn new() -> Self {
        Self { articles: Vec::new(), note: "n".repeat(NOTE_BYTES) }
    }

    /// Adds `article`, and returns all articles.
    pub(crate) fn add(&mut self, article: u64) -> Vec<u64> {
        self.articles.push(article);
        self.articles()
    }

    pub(crate) fn articles(&self) -> Vec<u64> {
        self.articles.clone()
    }

    /// Adds the articles that the other side of a network split has received.
    #[ordu(merge)]
    fn merge(&mut self, mut other: Self) {
        other.articles.retain(|article| !self.articles.contains(article));
        self.articles.append(&mut other.articles);
    }
}

/// The second version, in which an item can be a gift.
#[derive(Serialize, Deserialize)]
pub(crate) struct Cart2 {
    items: Vec<Item>,
    note: String,
}

#[derive(PartialEq, Serialize, Deserialize)]
struct Item {
    article: u64,
    is_gift: bool,
}

#[ordu::process(kind = "cart", version = 2, copies = Copies::BEFORE_EACH_REPLY)]
impl Cart2 {
    fn new() -> Self {
        Self { items: Vec::new(), note: "n".repeat(NOTE_BYTES) }
    }

    fn add(&mut self, article: u64) -> Vec<u64> {
        self.items.push(Item { article, is_gift: false });
        self.articles()
    }

    fn articles(&self) -> Vec<u64> {
        self.items.iter().map(|item| item.article).collect()
    }

    #[ordu(merge)]
    fn merge(&mut self, mut other: Self) {
        other.items.retain(|item| !self.items.contains(item));
        self.items.append(&mut other.items);
    }
}

impl Upgrade for Cart2 {
    type Previous = Cart;

    fn upgrade(Cart { articles, note }: Cart) -> Self {
        let items = articles.into_iter().map(|article| Item { article, is_gift: false });
        Self { items: items.collect(), note }
    }

    /// The first version can run a cart as long as it contains no gift.
    fn downgrade(&self) -> Option<Cart> {
        Some(Cart { articles: self.articles(), note: self.note.clone() })
    }
}
