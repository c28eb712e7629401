//! The values in maps and logs follow the same rules as a state.

use std::collections::BTreeMap;

use ordu::admin::{EntityAdminError, VersionReport};
use ordu::{Log, Map, UnknownFields, Upgrade, Versioned};
use ordu_core::internal::Random;
use serde::{Deserialize, Serialize};

use crate::upgrades::pages::{Deploys, cause};

#[derive(Clone, Default, Serialize, Deserialize)]
struct OldItem {
    id: u64,
    count: u64,
    #[serde(flatten)]
    unknown: UnknownFields,
}

#[derive(Debug, Serialize, Deserialize)]
struct NewItem {
    id: u64,
    count: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    mark: Option<u64>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum Step {
    Edit(u64),
    EditByExtend(u64),
    Add(u64),
    Append(u64),
    Remove(u64),
    Truncate,
    Rename(u64, u64),
    Swap(u64, u64),
    MapToLog(u64),
    MapToList(u64),
    CopyToList(u64),
    ListToMap(u64),
    ListToLog,
    LogToMap(u64),
    Rebuild,
}

impl Step {
    /// `id` belongs to no item yet.
    fn draw(number: u64, id: u64, random: &mut Random) -> Self {
        let key = random.below(6);
        match number {
            0 => Self::Edit(key),
            1 => Self::EditByExtend(key),
            2 => Self::Add(id),
            3 => Self::Append(id),
            4 => Self::Remove(key),
            5 => Self::Truncate,
            6 => Self::Rename(key, id),
            7 => Self::Swap(key, (key + 1) % 6),
            8 => Self::MapToLog(key),
            9 => Self::MapToList(key),
            10 => Self::CopyToList(key),
            11 => Self::ListToMap(id),
            12 => Self::ListToLog,
            13 => Self::LogToMap(id),
            _ => Self::Rebuild,
        }
    }
}

#[derive(Default, Serialize, Deserialize)]
struct OldDepot {
    count: u64,
    list: Vec<OldItem>,
    map: Map<u64, OldItem>,
    log: Log<OldItem>,
}

fn edited(item: OldItem) -> OldItem {
    OldItem { count: item.count + 1, ..item }
}

#[ordu::entity(kind = "depot")]
impl OldDepot {
    async fn run(&mut self, steps: Vec<Step>) {
        self.count += 1;
        for step in steps {
            self.step(step).await;
        }
    }
}

impl OldDepot {
    async fn step(&mut self, step: Step) -> Option<()> {
        let Self { list, map, log, .. } = self;
        match step {
            Step::Edit(key) => _ = map.insert(key, edited(map.get(&key).await?)).await,
            Step::EditByExtend(key) => map.extend([(key, edited(map.get(&key).await?))]).await,
            Step::Add(id) => _ = map.insert(id, OldItem { id, ..OldItem::default() }).await,
            Step::Append(id) => _ = log.append(OldItem { id, ..OldItem::default() }),
            Step::Remove(key) => _ = map.remove(&key).await,
            Step::Truncate => log.keep_last(log.len().saturating_sub(1)),
            Step::Rename(key, to) => {
                let item = map.remove(&key).await?;
                map.insert(to, edited(item)).await;
            }
            Step::Swap(key, other) => {
                let first = map.get(&key).await?;
                let second = map.get(&other).await?;
                map.extend([(other, edited(first)), (key, edited(second))]).await;
            }
            Step::MapToLog(key) => _ = log.append(edited(map.remove(&key).await?)),
            Step::MapToList(key) => list.push(edited(map.remove(&key).await?)),
            Step::CopyToList(key) => list.push(map.get(&key).await?),
            Step::ListToMap(key) => _ = map.insert(key, edited(list.pop()?)).await,
            Step::ListToLog => _ = log.append(list.last()?.clone()),
            Step::LogToMap(key) => {
                let (position, item) = log.read(None, 1).await.unwrap().pop()?;
                log.truncate_through(position).unwrap();
                map.insert(key, edited(item)).await;
            }
            Step::Rebuild => {
                let entries = map.iter().take(usize::MAX).await;
                *map = entries.into_iter().map(|(key, item)| (key, edited(item))).collect();
            }
        }
        Some(())
    }
}

#[derive(Default, Serialize, Deserialize)]
struct NewDepot {
    count: u64,
    list: Vec<NewItem>,
    map: Map<u64, NewItem>,
    log: Log<NewItem>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    owner: Option<u64>,
}

/// Of the items that the new release creates, those with these ids have a mark.
fn mark_of(id: u64, depot: u64) -> Option<u64> {
    let is_marked = match id {
        0..6 => id != 5,
        6..9 => depot.is_multiple_of(2),
        9..12 => true,
        _ => false,
    };
    is_marked.then_some(id)
}

#[ordu::entity(kind = "depot")]
impl NewDepot {
    async fn fill(&mut self, depot: u64) {
        let item = |id| NewItem { id, count: 0, mark: mark_of(id, depot) };
        self.map.extend((0..6).map(|id| (id, item(id)))).await;
        self.list.extend((6..9).map(item));
        self.log.extend((9..12).map(item));
        self.owner = depot.is_multiple_of(3).then_some(depot);
    }

    async fn items(&mut self) -> (Vec<NewItem>, Option<u64>) {
        let mut items = std::mem::take(&mut self.list);
        items.extend(self.map.iter().take(usize::MAX).await.into_iter().map(|(_, item)| item));
        items.extend(self.log.latest(usize::MAX).await.into_iter().map(|(_, item)| item));
        (items, self.owner)
    }
}

#[tokio::test(start_paused = true)]
async fn struct_with_unknown_fields_carries_them_through_all_collections() {
    const DEPOTS: u64 = 24;
    let mut deploys = Deploys::new();
    let node = deploys.next::<NewDepot>().await;
    for depot in 0..DEPOTS {
        node.entity::<NewDepot>(depot.to_string()).fill(depot).await.unwrap();
    }

    let node = deploys.next::<OldDepot>().await;
    let mut ids = 100..;
    for depot in 0..DEPOTS {
        let mut random = Random::new(depot);
        for _ in 0..15 {
            let numbers = Vec::from_iter((0..=random.below(2)).map(|_| random.below(15)));
            let draw = |number: &u64| Step::draw(*number, ids.next().unwrap(), &mut random);
            let steps = Vec::from_iter(numbers.iter().map(draw));
            let result = node.entity::<OldDepot>(depot.to_string()).run(steps.clone()).await;
            assert_eq!(result, Ok(()), "{steps:?}");
        }
    }

    let node = deploys.next::<NewDepot>().await;
    for depot in 0..DEPOTS {
        let (items, owner) = node.entity::<NewDepot>(depot.to_string()).items().await.unwrap();
        assert_eq!(owner, depot.is_multiple_of(3).then_some(depot));
        assert!(items.iter().any(|item| item.mark.is_some()), "depot {depot}: {items:?}");
        for item in items {
            assert_eq!(item.mark, mark_of(item.id, depot), "depot {depot}: {item:?}");
        }
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Lots(Map<u8, serde_json::Value>);

#[ordu::entity(kind = "lots")]
impl Lots {
    async fn set(&mut self, lot: serde_json::Value) -> Option<serde_json::Value> {
        self.0.insert(0, lot).await
    }
}

#[derive(Serialize, Deserialize)]
struct OldLot {
    views: u64,
    bid: InEuros,
}

#[derive(Default, Serialize, Deserialize)]
struct OldLots(Map<u8, OldLot>);

#[ordu::entity(kind = "lots")]
impl OldLots {
    async fn set(&mut self, views: u64, euros: u64) {
        self.0.insert(0, OldLot { views, bid: InEuros { euros } }).await;
    }

    async fn remove(&mut self) {
        self.0.remove(&0).await;
    }
}

#[tokio::test(start_paused = true)]
async fn fields_of_an_entry_behave_like_columns() {
    let lot = |views| serde_json::json!({"views": views, "bid": {"euros": 1, "card": 7}, "tag": 8});
    let mut deploys = Deploys::new();
    deploys.next::<Lots>().await.entity::<Lots>("7").set(lot(0)).await.unwrap();
    let lots = deploys.next::<OldLots>().await.entity::<OldLots>("7");
    lots.set(5, 1).await.unwrap();
    for call in [lots.set(5, 2), lots.remove()] {
        assert!(cause(call.await).to_string().contains("`bid.card` in the entry 0"));
    }
    assert_eq!(
        deploys.next::<Lots>().await.entity::<Lots>("7").set(lot(0)).await,
        Ok(Some(lot(5)))
    );
}

#[derive(Serialize, Deserialize)]
struct WithToken {
    euros: u64,
    token: u64,
}

#[derive(Serialize, Deserialize)]
struct InEuros {
    euros: u64,
}

#[derive(Serialize, Deserialize)]
struct InCents {
    cents: u64,
}

impl Upgrade for InCents {
    type Previous = InEuros;

    fn upgrade(previous: InEuros) -> Self {
        Self { cents: previous.euros * 100 }
    }

    fn downgrade(&self) -> Option<InEuros> {
        None
    }
}

/// Its upgrade enlarges a value, so that a page does not fit into one turn.
#[derive(Versioned)]
#[ordu(version = 3, removed = ["token"])]
struct Padded {
    cents: u64,
    padding: String,
}

impl Upgrade for Padded {
    type Previous = InCents;

    fn upgrade(previous: InCents) -> Self {
        Self { cents: previous.cents, padding: "x".repeat(5_000) }
    }

    fn downgrade(&self) -> Option<InCents> {
        None
    }
}

#[derive(Versioned)]
#[ordu(version = 3, oldest = 3, removed = ["padding"])]
struct Price {
    cents: u64,
}

/// Declares a release of a ledger with this type of values.
macro_rules! ledger {
    ($name:ident, $value:ty, $cents:expr, $($method:tt)*) => {
        #[derive(Default, Serialize, Deserialize)]
        struct $name {
            last: Option<$value>,
            map: Map<u64, $value>,
            logs: Vec<Log<$value>>,
        }

        #[ordu::entity(kind = "ledger")]
        impl $name {
            async fn cents(&self) -> u64 {
                let map = self.map.iter().take(usize::MAX).await;
                let log = self.logs[0].latest(usize::MAX).await;
                let logged = log.iter().map(|(_, value)| value);
                let values = map.iter().map(|(_, value)| value).chain(logged);
                values.chain(&self.last).map($cents).sum()
            }

            $($method)*
        }
    };
}

ledger! { FirstLedger, WithToken, |value| value.euros * 100,
    async fn fill(&mut self) {
        let value = || WithToken { euros: 1, token: 7 };
        self.last = Some(value());
        self.map.extend((0..1_001).map(|key| (key, value()))).await;
        self.logs = vec![(0..105).map(|_| value()).collect(), Log::new()];
    }

    fn truncate(&mut self) {
        self.logs[0].keep_last(5);
    }
}
ledger! { PaddedLedger, Padded, |value| value.cents, }
ledger! { LastLedger, Price, |value| value.cents, }

fn counts(report: Result<VersionReport, EntityAdminError>, name: &str) -> BTreeMap<u32, u64> {
    let mut report = report.unwrap();
    assert_eq!((report.states, report.failures), (BTreeMap::from([(1, 1)]), Vec::new()));
    report.values.remove(name).unwrap()
}

#[tokio::test(start_paused = true)]
async fn entries_convert_through_all_versions_and_are_rewritten_in_pages() {
    const VALUES: u64 = 1 + 1_001 + 5;
    let mut deploys = Deploys::new();
    let ledger = deploys.next::<FirstLedger>().await.entity::<FirstLedger>("7");
    ledger.fill().await.unwrap();
    ledger.truncate().await.unwrap();
    assert_eq!(ledger.cents().await, Ok(100 * VALUES));

    let node = deploys.next::<LastLedger>().await;
    let text = cause(node.entity::<LastLedger>("7").cents().await).to_string();
    assert!(text.contains("lower `oldest`"), "{text}");

    let node = deploys.next::<PaddedLedger>().await;
    assert_eq!(
        counts(node.admin().entities("ledger").count_versions().await, "Padded"),
        [(1, VALUES)].into()
    );
    assert_eq!(ordu::internal::entity_stats(&node.admin()).awake, 0);
    assert_eq!(node.entity::<PaddedLedger>("7").cents().await, Ok(100 * VALUES));
    let report = node.admin().entities("ledger").rewrite().await;
    assert_eq!(counts(report, "Padded"), [(3, VALUES)].into());

    let node = deploys.next::<LastLedger>().await;
    let report = node.admin().entities("ledger").rewrite().await;
    assert_eq!(counts(report, "Price"), [(3, VALUES)].into());
    let committed = ordu::internal::entity_stats(&node.admin()).committed_records;
    node.admin().entities("ledger").rewrite().await.unwrap();
    assert_eq!(ordu::internal::entity_stats(&node.admin()).committed_records, committed);
    assert_eq!(node.entity::<LastLedger>("7").cents().await, Ok(100 * VALUES));

    let node = deploys.next::<PaddedLedger>().await;
    let text = cause(node.entity::<PaddedLedger>("7").cents().await).to_string();
    assert!(text.contains("missing field `padding`"), "{text}");
}

#[derive(Default, Serialize, Deserialize)]
struct Names {
    names: Log<String>,
}

#[derive(Default, Versioned)]
#[ordu(version = 2)]
struct Guests {
    guests: Log<String>,
}

impl Upgrade for Guests {
    type Previous = Names;

    fn upgrade(previous: Names) -> Self {
        Self { guests: previous.names }
    }

    fn downgrade(&self) -> Option<Names> {
        Some(Names { names: self.guests.for_downgrade() })
    }
}

#[derive(Default, Serialize, Deserialize)]
struct OldParty(Names);

#[ordu::entity(kind = "party")]
impl OldParty {
    async fn count(&self) -> usize {
        self.0.names.latest(10).await.len()
    }
}

#[derive(Default, Serialize, Deserialize)]
struct NewParty(Guests);

#[ordu::entity(kind = "party")]
impl NewParty {
    fn invite(&mut self) {
        self.0.guests.append("b".into());
    }
}

#[tokio::test(start_paused = true)]
async fn versioned_value_with_a_collection_rolls_back() {
    let mut deploys = Deploys::new();
    let party = deploys.next::<NewParty>().await.entity::<NewParty>("7");
    party.invite().await.unwrap();
    party.invite().await.unwrap();
    assert_eq!(deploys.next::<OldParty>().await.entity::<OldParty>("7").count().await, Ok(2));
}
