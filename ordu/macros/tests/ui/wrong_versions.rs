use ordu::{Upgrade, Versioned};

macro_rules! upgrade {
    ($previous:ident => $next:ident) => {
        impl Upgrade for $next {
            type Previous = $previous;

            fn upgrade(_: $previous) -> Self {
                Self {}
            }

            fn downgrade(&self) -> Option<$previous> {
                None
            }
        }
    };
}

#[derive(Versioned)]
struct Second {}

#[derive(Default, Versioned)]
struct LacksALink {}

upgrade!(Second => LacksALink);

#[ordu::entity(kind = "page", version = 3)]
impl LacksALink {}

#[ordu::entity(kind = "page", version = 2, oldest = 3)]
impl Second {}

#[ordu::entity(kind = "page", version = 66)]
impl Second {}

#[ordu::entity(kind = "page", removed = ["lines.*"])]
impl Second {}

#[ordu::child(kind = "page", stateless, removed = ["token"])]
impl Second {}

#[derive(Versioned)]
#[ordu(version = 2, oldest = 2)]
struct Numbered {}

#[derive(Versioned)]
#[ordu(version = 3, oldest = 2)]
struct AfterNumbered {}

upgrade!(Numbered => AfterNumbered);

#[derive(Versioned)]
struct Newtype(u8);

#[derive(Versioned)]
struct Generic<T> {
    value: T,
}

#[derive(Versioned)]
#[ordu(kind = "line")]
struct WithKind {}

fn main() {}
