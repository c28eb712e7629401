//! The encoding of journal entries. Other versions of Ordu depend on these bytes.

use alloc::collections::BTreeSet;
use alloc::{format, vec};

use ordu_fixtures::golden::{Samples, hex};

use super::*;
use crate::crdt::Write;
use crate::placement::Cordon;
use crate::resolution::Side;
use crate::spec::{Budget, Placement, Requirement};
use crate::types::WallTime;
use crate::wire::ranges::{EncodedRange, Ending, RangesEntry};
use crate::wire::{PROTOCOL_MAX, PROTOCOL_MIN};

const STAMP: Stamp = Stamp::from_u64(300);
const GENERATION: Generation = Generation::new(MemberKey(9), STAMP);
const CHILD: ChildId = ChildId::from_bytes([7; 16]);

impl MemberEntry {
    /// Returns the entry of an active worker without kinds or labels.
    pub(crate) fn of_worker(address: Address) -> Self {
        Self {
            address,
            kinds: vec![],
            versions: vec![],
            methods: vec![],
            presence: MemberPhase::Active,
            role: Role::Worker,
            labels: Labels::new(),
            is_full: false,
            max_children: None,
            strategies: vec![],
            weight: Weight::DEFAULT,
            can_lease: false,
            fitness: vec![],
            settings: SharedSettings::default(),
            namespaces: vec![],
        }
    }
}

impl HandoverEntry {
    /// Returns the handover of a move, with a state of one byte.
    pub(crate) fn of_move() -> Self {
        Self {
            generation: Generation::default(),
            runner: MemberKey(8),
            rank_inputs: RankInputs::unsupervised(1, Stamp::default(), Precedence::default()),
            epoch: 1,
            crashes: 0,
            stamp: Stamp::default(),
            reason: DeletionReason::Moved,
            bytes: Some(1),
            has_written_through: false,
            includes: ThinList::default(),
            held: None,
        }
    }
}

fn scope() -> Scope {
    Scope::named("default")
}

fn name() -> Name {
    Name::new("cart/7").unwrap()
}

fn node() -> NodeId {
    NodeId::new("b").unwrap()
}

/// Returns the key and the encoding of `entry`. Checks that the encoding can be decoded.
fn sample<E: Entry + PartialEq + core::fmt::Debug>(key: Key, entry: E) -> (Key, Blob) {
    let bytes = entry.encode();
    assert_eq!(E::decode(&bytes), Some(entry));
    (key, bytes)
}

fn owned_entries() -> Vec<(Key, Blob)> {
    let mut labels = Labels::new();
    labels.insert("zone", "a").unwrap();
    let member = MemberEntry {
        kinds: vec!["cart/2".into()],
        versions: vec![("cart".into(), 2)],
        methods: vec![MethodHash::of("cart", "add")],
        presence: MemberPhase::Leaving,
        role: Role::Client,
        labels,
        is_full: true,
        max_children: Some(20),
        strategies: vec!["near".into()],
        fitness: vec![("cart/2".into(), Fitness::Unfit)],
        settings: SharedSettings {
            voter_set: None,
            digest: 7,
            modes: vec![(scope(), Mode::Exclusive)],
        },
        namespaces: vec![(Namespace::Registry, "carts".into())],
        ..MemberEntry::of_worker(Address::new("h:1").unwrap())
    };
    let rank_inputs = RankInputs {
        origin: Some(Origin { stamp: STAMP, id: CHILD }),
        takeovers: 2,
        fencing_token: Some(3),
        moves: 4,
        standing: Standing::created(Side::Half).defended(),
        ..RankInputs::unsupervised(1, STAMP, Precedence::new("p").unwrap())
    };
    let value = Blob::from("xyz");
    let includes = ThinList::from(vec![(MemberKey(9), 4)]);
    let claim = ClaimEntry {
        rank_inputs: rank_inputs.clone(),
        epoch: 5,
        running: true,
        has_exited: false,
        has_started: false,
        predecessor: Some((MemberKey(8), DeletionReason::Left)),
        crashes: 0,
        creator: GENERATION.creator(),
        failure: Some("x".into()),
        includes: includes.clone(),
        inherited: [STAMP].to_vec().into(),
    };
    let failure = StrategyFailure { generation: GENERATION, reason: "x".into() };
    let held = Some(((MemberKey(8), 5), 2));
    let handover = HandoverEntry {
        generation: GENERATION,
        stamp: STAMP,
        bytes: Some(6),
        includes,
        held,
        rank_inputs: rank_inputs.clone(),
        ..HandoverEntry::of_move()
    };
    let kept = KeptNameEntry { generation: GENERATION, stamp: STAMP, count: 3, is_given: true };
    vec![
        sample(Key::Member, member),
        sample(Key::Group(scope(), name(), 4), value.clone()),
        sample(
            Key::Name(scope(), name()),
            NameEntry { rank_inputs, value, is_kept: true, is_inherited: true },
        ),
        sample(Key::Claim(scope(), CHILD), claim),
        sample(
            Key::Merged(MemberKey(9), 4),
            MergedEntry { winner: 1, round: 2, outcome: ConflictOutcome::Discarded },
        ),
        sample(Key::Assigned(scope(), CHILD), AssignedEntry { stamp: STAMP, to: Ok(node()) }),
        sample(Key::Assigned(scope(), CHILD), AssignedEntry { stamp: STAMP, to: Err(failure) }),
        sample(Key::Handover(scope(), CHILD, 4), handover),
        sample(Key::KeptName(scope(), CHILD, Key::Name(scope(), name()).encode()), kept),
        sample(Key::LostStates, 3_usize),
        sample(Key::Ranges(2), ranges()),
    ]
}

fn ranges() -> RangesEntry {
    let range = |ending| EncodedRange { gap: 300, length: 5, ending };
    RangesEntry {
        generations: vec![(
            MemberKey(7),
            vec![range(Ending::Finished(STAMP)), range(Ending::Final)],
        )],
        writes: vec![(MemberKey(8), vec![range(Ending::Final)])],
        exposed: STAMP,
    }
}

fn shared_entries() -> Vec<(Key, Blob)> {
    let spec = ChildSpec {
        restart: Restart::Transient,
        grace: Duration::from_millis(1_001),
        name: Some(name()),
        placement_key: Some(Blob::from("k")),
        needs: vec![Requirement::Node(node())],
        placement: Placement::bounded(125),
        pinned: true,
        budget: Some(Budget { failures: 2, within: Duration::from_secs(3), nodes: 4 }),
        parent: Some(CHILD),
        escalates: false,
        precedence: Precedence::new("p").unwrap(),
        ..ChildSpec::new("cart", "40")
    };
    let member_id = MemberId::new(node(), Incarnation { counter: 2, nonce: 3 });
    let process = Some(ProcessId { member_id, number: 4 });
    let outcome = ChildOutcome::ParentEnded { parent: CHILD };
    let write = |key, value| {
        let write = Write { value: Some(value), seen: vec![(MemberKey(8), STAMP)] };
        sample(
            Key::SharedEntry(key, Dot { stamp: STAMP, writer: MemberKey(9) }),
            WriteEntry { previous: Some(STAMP), write },
        )
    };
    let eviction =
        EvictionEntry { incarnation: Incarnation { counter: 2, nonce: 3 }, at_once: true };
    let given = GivenEntry { generation: GENERATION, takeovers: 2, value: Blob::from("v") };
    let given_up = GivenUpEntry {
        generation: GENERATION,
        incarnation: eviction.incarnation,
        failures: 2,
        reason: "x".into(),
    };
    vec![
        sample(
            Key::Spec(scope(), CHILD, GENERATION),
            SpecEntry {
                previous: Some(STAMP),
                revision: STAMP,
                spec,
                parent_generation: Some(GENERATION),
                mode: Mode::Exclusive,
                outlived: STAMP,
                preference: Some(Preference {
                    node: NodeId::new("b").unwrap(),
                    stamp: STAMP,
                    epoch: 2,
                }),
            },
        ),
        sample(
            Key::Ended(scope(), CHILD, GENERATION),
            EndedEntry { stamp: STAMP, outcome, process, previous: Some(STAMP) },
        ),
        write(SharedKey::Meta(scope(), name()), Blob::from("xyz")),
        write(SharedKey::Members, BTreeSet::from([node()]).encode()),
        write(SharedKey::Evicted(node()), eviction.encode()),
        write(SharedKey::GivenUp(scope(), CHILD, node()), given_up.encode()),
        write(SharedKey::MovesPaused(scope()), Blob::default()),
        write(SharedKey::Cordon(node()), Cordon::Drained.encode()),
        write(SharedKey::Rollout(name()), 5_u8.encode()),
        write(
            SharedKey::Given(scope(), CHILD, Key::Name(scope(), name()).listing()),
            given.encode(),
        ),
    ]
}

fn entries() -> Vec<(Key, Blob)> {
    [owned_entries(), shared_entries()].concat()
}

/// Each line of a golden file contains a key and its entry.
#[test]
fn entry_encoding_is_stable() {
    let mut samples = Samples::default();
    for (key, entry) in entries() {
        samples.add(&hex(&entry), &key.encode());
    }
    for protocol in PROTOCOL_MIN..=PROTOCOL_MAX {
        samples.assert_golden(&format!("protocol-{protocol}/entries.txt"));
    }
}

#[test]
fn each_variant_has_a_golden_entry() {
    fn bytes<E: Entry>(entry: &E) -> Vec<u8> {
        entry.encode().to_vec()
    }
    let mut samples = Samples::default();
    samples.add_variants("member", bytes::<MemberEntry>);
    samples.add_variants("name", bytes::<NameEntry>);
    samples.add_variants("claim", bytes::<ClaimEntry>);
    samples.add_variants("specification", bytes::<SpecEntry>);
    samples.add_variants("ended", bytes::<EndedEntry>);
    samples.add_variants("merged", bytes::<MergedEntry>);
    samples.add_variants("handover", bytes::<HandoverEntry>);
    samples.add_variants("assigned", bytes::<AssignedEntry>);
    samples.add_variants("write", bytes::<WriteEntry>);
    samples.add_variants("ranges", bytes::<RangesEntry>);
    samples.add_variants("given up", bytes::<GivenUpEntry>);
    samples.add_variants("given", bytes::<GivenEntry>);
    samples.add_variants("eviction", bytes::<EvictionEntry>);
    samples.add_variants("cordon", bytes::<Cordon>);
    samples.add_variants("deletion", |reason: &DeletionReason| vec![*reason as u8]);
    samples.assert_golden("protocol-4/entry-variants.txt");
}

#[test]
fn each_class_has_a_golden_entry() {
    let is_known = |class: &u8| {
        (0..64).any(|length| Key::decode(&concat(*class, &[&vec![b'a'; length]])).is_some())
    };
    let classes: BTreeSet<u8> = entries().iter().map(|(key, _)| key.encode()[0]).collect();
    assert_eq!(classes, (0..=u8::MAX).filter(is_known).collect());
}

#[test]
fn encoded_keys_are_decoded() {
    for (key, entry) in entries() {
        let bytes = key.encode();
        let is_shared = matches!(key, Key::Spec(..) | Key::Ended(..) | Key::SharedEntry(..));
        assert_eq!(Key::is_shared_key(&bytes), is_shared);
        assert_eq!(Key::is_unknown_shared(&bytes, &[FORMAT + 1]), is_shared);
        assert!(!Key::is_unknown_shared(&bytes, &entry));
        assert_eq!(Key::is_end_key(&bytes), matches!(key, Key::Ended(..)));
        assert_eq!(Key::decode(&bytes), Some(key));
    }
}

#[test]
fn name_and_arguments_are_decoded_alone() {
    let (_, spec) = &shared_entries()[0];
    assert_eq!(SpecEntry::name_and_args(spec), (Some(name()), b"40".as_slice()));
}

#[test]
fn unknown_deletion_reason_counts_as_ended() {
    assert_eq!(DeletionReason::of(9), DeletionReason::NodeLost);
    assert_eq!(DeletionReason::of(10), DeletionReason::Ended);
}

#[test]
fn name_entry_is_small() {
    let stamp = Stamp::first_of(WallTime::from_millis(1_800_000_000_000));
    let rank_inputs = RankInputs::unsupervised(70_000, stamp, Precedence::default());
    let entry =
        NameEntry { rank_inputs, value: Blob::default(), is_kept: false, is_inherited: false };
    let key = Key::Name(scope(), name()).encode();
    assert!(entry.encode().len() + key.len() - "cart/7".len() <= 45 - 4, "{entry:?}");
}

#[test]
fn entries_of_unknown_format_are_not_decoded() {
    let entry = MergedEntry { winner: 1, round: 2, outcome: ConflictOutcome::Discarded };
    let mut bytes = entry.encode().as_bytes().to_vec();
    assert_eq!(MergedEntry::decode(&bytes), Some(entry));
    bytes[0] = FORMAT + 1;
    assert_eq!(MergedEntry::decode(&bytes), None);
}
