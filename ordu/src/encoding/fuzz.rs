//! The fuzz target for users' values.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::encoding::arguments::fingerprint_of_arguments;
use crate::encoding::codec::Codec;
use crate::encoding::parts::{Parts, check, digest, has_some, split};
use crate::encoding::preserved::Preserved;
use crate::encoding::{Data, decode, encode};

#[derive(Eq, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
struct Leaf {
    #[serde(alias = "title")]
    name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    limit: Option<Option<u8>>,
}

#[derive(Serialize, Deserialize)]
enum Tree {
    Empty,
    Numbers(i128, f64, Option<()>),
    List(Vec<Self>),
    Map(BTreeMap<(u8, bool), Self>),
    Set { leaves: BTreeSet<Leaf> },
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "type")]
enum Buffered {
    Visit {
        from: IpAddr,
        #[serde(flatten)]
        leaf: Leaf,
    },
    #[serde(untagged)]
    Other(Vec<Leaf>),
}

/// Reads a list of states of several types. The first is stored, and old code changes it into each
/// of the others. Returns for how many types unknown fields were kept.
pub fn encoding(bytes: &[u8]) -> usize {
    has_some(bytes);
    drop(decode::<Vec<Tree>>(bytes));
    let _digest = check(bytes).map(|()| digest(bytes));
    let Parts::List(states) = split(bytes) else { return 0 };
    let types = [run::<Tree>, run::<Vec<Buffered>>, run::<BTreeMap<String, Vec<Leaf>>>];
    types.iter().filter(|run| run(&states) == Some(true)).count()
}

fn run<T: Data>(states: &[&[u8]]) -> Option<bool> {
    let known = |bytes: &[u8]| encode(&decode::<T>(bytes).ok()?).ok();
    let stored = states.first()?;
    let recode = |form, bytes: &[u8]| Codec::of::<T>().recode(form, bytes);
    let mut preserved =
        Preserved::find(stored, &|form| recode(form, stored), Codec::of::<T>()).ok()?;
    fingerprint_of_arguments(Codec::of::<T>(), stored);
    let has_fields = !preserved.is_empty();
    for state in states.iter().filter_map(|state| known(state)) {
        assert_eq!(known(&state).as_ref(), Some(&state), "a value arrives unchanged");
        if let Ok(written) = preserved.write(&|form| recode(form, &state), Codec::of::<T>())
            && written.read_back.is_ok()
        {
            let whole = written.bytes;
            assert_eq!(check(&whole), Ok(()));
            assert_eq!(known(&whole), Some(state), "unknown fields change no known one");
        }
    }
    Some(has_fields)
}
