//! UUIDs and timestamps are keys, also in ranges.

use std::cmp::Reverse;

use chrono::{DateTime, Utc};
use ordu::Map;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::upgrades::pages::Deploys;

/// Its own serialization doesn't matter for the key.
#[ordu::ordered_key]
#[derive(Clone, Debug, PartialEq, PartialOrd, Serialize, Deserialize)]
#[serde(transparent)]
struct EventId(Uuid);

/// As texts, a whole second would sort after its fractions.
const TIMES: [&str; 5] = [
    "1969-12-31T23:59:59.25Z",
    "1969-12-31T23:59:59.5Z",
    "2027-01-02T00:00:00Z",
    "2027-01-02T00:00:00.000000001Z",
    "2027-01-02T00:00:00.5Z",
];

macro_rules! calendar {
    ($name:ident: $time:ty, $parse:expr) => {
        #[derive(Default, Serialize, Deserialize)]
        struct $name(Map<($time, Reverse<EventId>), usize>);

        #[ordu::entity(kind = "calendar")]
        impl $name {
            async fn add(&mut self, index: usize, id: EventId) -> Option<usize> {
                self.0.insert((($parse)(TIMES[index]).unwrap(), Reverse(id)), index).await
            }

            async fn since(&self, index: usize) -> Vec<(usize, u128)> {
                let start = (($parse)(TIMES[index]).unwrap(), Reverse(EventId(Uuid::max())));
                let entries = self.0.range(start..).take(99).await.into_iter();
                entries.map(|((_, Reverse(id)), index)| (index, id.0.as_u128())).collect()
            }
        }
    };
}

calendar!(WithChrono: DateTime<Utc>, str::parse::<DateTime<Utc>>);
calendar!(WithJiff: jiff::Timestamp, str::parse::<jiff::Timestamp>);
calendar!(WithTime: time::OffsetDateTime, |text| {
    time::OffsetDateTime::parse(text, &time::format_description::well_known::Rfc3339)
});

#[tokio::test(start_paused = true)]
async fn timestamps_and_uuids_sort_by_value_in_each_crate() {
    let id = |number| EventId(Uuid::from_u128(number));
    let large = 1 << 127;
    let mut deploys = Deploys::new();
    let calendar = deploys.next::<WithChrono>().await.entity::<WithChrono>("1");
    for (index, number) in [(4, 1), (2, 9), (0, 1), (3, 1), (2, large), (1, 1)] {
        assert_eq!(calendar.add(index, id(number)).await, Ok(None));
    }
    let expected = Ok(vec![(1, 1), (2, large), (2, 9), (3, 1), (4, 1)]);
    assert_eq!(calendar.since(1).await, expected);

    let calendar = deploys.next::<WithJiff>().await.entity::<WithJiff>("1");
    assert_eq!(calendar.add(0, id(1)).await, Ok(Some(0)));
    assert_eq!(calendar.since(1).await, expected);

    let calendar = deploys.next::<WithTime>().await.entity::<WithTime>("1");
    assert_eq!(calendar.add(0, id(1)).await, Ok(Some(0)));
    assert_eq!(calendar.since(1).await, expected);
}
