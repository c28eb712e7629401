//! Ordu protects the fields and variants that the code doesn't know. How a value is spelt is up to
//! its type, so none of these releases is refused.

use chrono::{DateTime, Utc};
use ordu::Upgrade;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::harness::pass;
use crate::upgrades::pages::Deploys;

/// Declares a release of the kind `user`.
macro_rules! release {
    ($(#[$($option:tt)*])? $name:ident { $($field:tt)* } $($method:tt)*) => {
        #[derive(Default, Serialize, Deserialize)]
        struct $name { $($field)* }

        #[ordu::entity(kind = "user", $($($option)*)?)]
        impl $name { $($method)* }
    };
}

release! {
    TimeAsText { last_login: String, visits: u64 }

    fn log_in(&mut self, time: String) -> String {
        std::mem::replace(&mut self.last_login, time)
    }
}

release! {
    TimeAsTime { last_login: DateTime<Utc>, visits: u64 }

    fn log_in(&mut self, time: DateTime<Utc>) {
        self.last_login = time;
    }

    fn visit(&mut self) {
        self.visits += 1;
    }
}

#[tokio::test(start_paused = true)]
async fn same_moment_in_another_spelling_stays_until_it_changes() {
    const STORED: &str = "2027-01-02T00:00:00.010+00:00";
    let mut deploys = Deploys::new();
    let node = deploys.next::<TimeAsText>().await;
    for key in ["changed", "left alone"] {
        node.entity::<TimeAsText>(key).log_in(STORED.into()).await.unwrap();
    }
    let node = deploys.next::<TimeAsTime>().await;
    node.entity::<TimeAsTime>("changed").log_in(DateTime::UNIX_EPOCH).await.unwrap();
    node.entity::<TimeAsTime>("left alone").visit().await.unwrap();
    let node = deploys.next::<TimeAsText>().await;
    for (key, time) in [("changed", "1970-01-01T00:00:00Z"), ("left alone", STORED)] {
        assert_eq!(node.entity::<TimeAsText>(key).log_in(String::new()).await.unwrap(), time);
    }
}

macro_rules! contacts {
    ($($field:ident $bit:literal)*) => {
        #[derive(Serialize, Deserialize)]
        struct FullContact { $($field: Option<usize>),* }

        #[derive(Serialize, Deserialize)]
        struct SparseContact {
            $(#[serde(skip_serializing_if = "Option::is_none")] $field: Option<usize>),*
        }

        fn contact(number: usize) -> FullContact {
            FullContact { $($field: (number >> $bit & 1 == 1).then_some(number)),* }
        }
    };
}

contacts!(mail 0 phone 1 street 2 city 3 company 4 title 5 birthday 6 note 7);

#[derive(Serialize, Deserialize)]
struct OldContact {
    mail: Option<usize>,
}

release! {
    FullBook { contacts: Vec<FullContact> }

    fn fill(&mut self, count: usize) {
        self.contacts = (0..count).map(contact).collect();
    }
}

release! {
    SparseBook { contacts: Vec<SparseContact> }

    fn remove_last(&mut self) {
        self.contacts.pop();
    }
}

release! {
    OldBook { contacts: Vec<OldContact> }

    fn clear(&mut self) -> usize {
        self.contacts.drain(..).count()
    }
}

#[tokio::test(start_paused = true)]
async fn long_list_is_as_editable_as_a_short_one() {
    for count in [20, 2_000] {
        let mut deploys = Deploys::new();
        deploys.next::<FullBook>().await.entity::<FullBook>("1").fill(count).await.unwrap();
        let book = deploys.next::<SparseBook>().await.entity::<SparseBook>("1");
        assert_eq!(book.remove_last().await, Ok(()), "{count} contacts");
    }
}

#[tokio::test(start_paused = true)]
async fn rollback_works_unless_a_new_field_was_used() {
    let mut deploys = Deploys::new();
    let node = deploys.next::<FullBook>().await;
    node.entity::<FullBook>("unused").fill(2).await.unwrap();
    node.entity::<FullBook>("used").fill(3).await.unwrap();
    let node = deploys.next::<OldBook>().await;
    assert_eq!(node.entity::<OldBook>("unused").clear().await, Ok(2));
    let error = node.entity::<OldBook>("used").clear().await.unwrap_err();
    assert!(error.to_string().contains("`contacts.phone`"), "{error}");
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(from = "Sealed", into = "Sealed")]
struct Secret(u64);

/// Stands for a real cipher, which takes a fresh nonce each time.
#[derive(Serialize, Deserialize)]
struct Sealed {
    nonce: u64,
    text: u64,
}

impl From<Secret> for Sealed {
    fn from(secret: Secret) -> Self {
        let (nonce, _) = Uuid::new_v4().as_u64_pair();
        Self { nonce, text: secret.0 ^ nonce }
    }
}

impl From<Sealed> for Secret {
    fn from(sealed: Sealed) -> Self {
        Self(sealed.text ^ sealed.nonce)
    }
}

release! {
    Customer { card: Option<Secret> }

    fn set_card(&mut self, card: Secret) -> Option<u64> {
        self.card.replace(card).map(|old| old.0)
    }
}

#[tokio::test(start_paused = true)]
async fn encrypted_field_is_stored() {
    let customer = ordu::test::entity::<Customer>(()).await;
    assert_eq!(customer.set_card(Secret(4_111)).await, Ok(None));
    customer.set_card(Secret(4_112)).send().await.unwrap();
    pass(1).await;
    assert_eq!(customer.set_card(Secret(0)).await, Ok(Some(4_112)));
}

release! {
    Team { name: String }

    fn rename(&mut self, name: String) {
        self.name = name;
    }
}

release! {
    WithInvitation { name: String, #[serde(default = "Uuid::new_v4")] invitation: Uuid }

    fn invitation(&self) -> Uuid {
        self.invitation
    }
}

release! {
    #[version = 2]
    Upgraded { invitation: Uuid }

    fn invitation(&self) -> Uuid {
        self.invitation
    }
}

impl Upgrade for Upgraded {
    type Previous = Team;

    fn upgrade(_: Team) -> Self {
        Self { invitation: Uuid::new_v4() }
    }

    fn downgrade(&self) -> Option<Team> {
        None
    }
}

release! {
    WithSeats { name: String, #[serde(default)] seats: u8 }

    fn seats(&self) -> u8 {
        self.seats
    }
}

#[tokio::test(start_paused = true)]
async fn read_stores_a_random_default_but_not_a_constant_one() {
    let mut deploys = Deploys::new();
    let node = deploys.next::<Team>().await;
    for key in ["1", "2"] {
        node.entity::<Team>(key).rename("red".into()).await.unwrap();
    }
    let node = deploys.next::<WithSeats>().await;
    let stored = async || node.admin().entities("user").read("1").await.unwrap().state;
    let before = stored().await;
    assert_eq!(node.entity::<WithSeats>("1").seats().await, Ok(0));
    assert_eq!(stored().await, before);

    let team = deploys.next::<WithInvitation>().await.entity::<WithInvitation>("1");
    let mailed = team.invitation().await.unwrap();
    pass(120).await;
    assert_eq!(team.invitation().await, Ok(mailed));

    let team = deploys.next::<Upgraded>().await.entity::<Upgraded>("2");
    let mailed = team.invitation().await.unwrap();
    pass(120).await;
    assert_eq!(team.invitation().await, Ok(mailed));
}
