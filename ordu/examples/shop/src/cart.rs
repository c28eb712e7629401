//! Two versions of a shopping cart. A real shop has only one of them in each release.

use ordu::{Context, Copies, Process, Replaces, StartError, State};
use serde::{Deserialize, Serialize};

/// The content of a cart, with items of type `I`.
#[derive(Serialize, Deserialize)]
struct Content<I> {
    items: Vec<I>,
    /// Stands for the other data of a customer.
    note: String,
}

impl<I: PartialEq> Content<I> {
    fn new() -> Self {
        Self { items: Vec::new(), note: "n".repeat(1_000) }
    }

    /// Adds the items that the other side of a network split has received.
    fn merge(&mut self, mut other: Self) {
        other.items.retain(|item| !self.items.contains(item));
        self.items.append(&mut other.items);
    }
}

impl<I> Content<I> {
    fn convert<J>(self, convert: fn(I) -> J) -> Content<J> {
        Content { items: convert_all(self.items, convert), note: self.note }
    }
}

fn convert_all<I, J>(items: Vec<I>, convert: fn(I) -> J) -> Vec<J> {
    items.into_iter().map(convert).collect()
}

/// The first version, in which an item is the number of an article.
pub(crate) struct Cart(Content<u64>);

impl Process for Cart {
    const KIND: &'static str = "cart";
    const COPIES: Option<Copies> = Some(Copies::BEFORE_EACH_REPLY);
    type Args = ();
    /// The item to add, if any.
    type Message = Option<u64>;
    type Reply = Vec<u64>;

    async fn start((): (), _: &mut Context<Self>) -> Result<Self, StartError> {
        Ok(Self(Content::new()))
    }

    async fn handle(&mut self, item: Option<u64>, _: &mut Context<Self>) -> Vec<u64> {
        self.0.items.extend(item);
        self.0.items.clone()
    }

    fn state(&mut self) -> State<'_> {
        State::with_merge(&mut self.0, Content::merge)
    }
}

/// An item of the second version.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Item {
    is_gift: bool,
    article: u64,
}

impl From<u64> for Item {
    fn from(article: u64) -> Self {
        Self { is_gift: false, article }
    }
}

impl From<Item> for u64 {
    fn from(item: Item) -> Self {
        item.article
    }
}

/// The second version, in which an item can be a gift.
pub(crate) struct Cart2(Content<Item>);

impl Process for Cart2 {
    const KIND: &'static str = "cart/2";
    const COPIES: Option<Copies> = Some(Copies::BEFORE_EACH_REPLY);
    type Args = ();
    type Message = Option<Item>;
    type Reply = Vec<Item>;

    async fn start((): (), _: &mut Context<Self>) -> Result<Self, StartError> {
        Ok(Self(Content::new()))
    }

    async fn handle(&mut self, item: Option<Item>, _: &mut Context<Self>) -> Vec<Item> {
        self.0.items.extend(item);
        self.0.items.clone()
    }

    fn state(&mut self) -> State<'_> {
        State::with_merge(&mut self.0, Content::merge)
    }

    fn replaces() -> Vec<Replaces<Self>> {
        let cart = Replaces::<Self>::kind("cart")
            .state(|old: Content<u64>| old.convert(Item::from), |new| new.convert(u64::from))
            .messages(|old: Option<u64>| old.map(Item::from), |new| Some(new.map(u64::from)))
            .replies(|old| convert_all(old, Item::from), |new| convert_all(new, u64::from));
        vec![cart]
    }
}
