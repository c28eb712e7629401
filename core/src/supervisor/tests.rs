//! Tests of the parts of the supervisor, each without a node.

use alloc::collections::{BTreeMap, VecDeque};
use core::time::Duration;

use crate::api::{Config, Event, Output, ProcessEvent, StartReason, StateLoss, StopReason};
use crate::claims::{ClaimIndex, Claimant};
use crate::effect::Effect;
use crate::leases::LeaseHolder;
use crate::membership::Membership;
use crate::placement::Cordon;
use crate::placement::candidates::{CandidateSet, ClusterHealth};
use crate::quorum::{Mode, Quorums};
use crate::replication::shared_entries::SharedEntries;
use crate::resolution::{Origin, Standing};
use crate::spec::{ChildOutcome, ChildSpec, Placement, Restart, Voters};
use crate::supervisor::fetches::{Fetches, abort};
use crate::supervisor::instances::{Instance, RunPhase};
use crate::supervisor::kept_states::KeptStates;
use crate::supervisor::leave_timer::LeaveTimer;
use crate::supervisor::moves::Moves;
use crate::supervisor::placer::Placer;
use crate::supervisor::planner::MovePlanner;
use crate::supervisor::succession::Succession;
use crate::supervisor::{Children, Context, Instances, Runs};
use crate::testing::network::{address, id, member};
use crate::types::limits::HANDOVERS_MAX;
use crate::types::{
    Blob, ChildId, ChildKey, Generation, HybridClock, Random, Scope, Stamp, TableSecret, Time,
};
use crate::wire::entry::{
    ClaimEntry, DeletionReason, EndedEntry, Entry as _, HandoverEntry, Key, MemberEntry, SpecEntry,
};
use crate::wire::message::{ChunkId, ChunkRequest, ClaimKey, StateId};

fn key(child: u8) -> ChildKey {
    (Scope::named("default"), ChildId::from_bytes([child; 16]))
}

/// What the supervisor of the node 0 sees: the members 0 and 1, and ten unclaimed children.
struct Scene {
    now: Time,
    config: Config,
    children: Children,
    claim_index: ClaimIndex,
    candidates: CandidateSet,
    membership: Membership,
    is_leaving: bool,
    numbers: u64,
    /// The effects of the last call of [`Scene::act`].
    effects: VecDeque<Effect>,
}

impl Scene {
    fn new() -> Self {
        let config = Config::new(id(0), address(0));
        let me = member(0, 1);
        let mut children = Children::new(TableSecret::NONE);
        let spec = SpecEntry::new(ChildSpec::new("cart", "")).encode();
        for key in (0..10).map(key) {
            children.set_spec(&config.rule, &me, &me, (key, Generation::default()), Some(&spec));
        }
        let worker = MemberEntry::of_worker(address(0));
        let entry = MemberEntry { kinds: ["cart".into()].into(), can_lease: true, ..worker };
        let health = ClusterHealth { reaches_majority: true, ..ClusterHealth::default() };
        let now = Time::ZERO;
        let mut candidates = CandidateSet::default();
        candidates.update(now, &[id(0), id(1)].iter().map(|node| (node, &entry)).collect(), health);
        let effects = VecDeque::new();
        let claim_index = ClaimIndex::new(TableSecret::NONE);
        let membership = Membership::new(&config, "rule", Random::new(1), now);
        Self {
            now,
            membership,
            config,
            children,
            claim_index,
            candidates,
            is_leaving: false,
            numbers: 0,
            effects,
        }
    }

    fn act<R>(&mut self, act: impl FnOnce(&mut Context<'_>) -> R) -> R {
        self.effects.clear();
        act(&mut Context {
            now: self.now,
            me: &member(0, 1),
            is_leaving: self.is_leaving,
            config: &self.config,
            children: &self.children,
            claim_index: &self.claim_index,
            candidate_set: &self.candidates,
            membership: &self.membership,
            leases: &LeaseHolder::new(Voters::new([]), self.now),
            quorums: &Quorums::new(&BTreeMap::new(), self.now),
            shared_entries: &SharedEntries::default(),
            clock: &mut HybridClock::default(),
            random: &mut Random::new(1),
            numbers: &mut self.numbers,
            written_ends: &mut Default::default(),
            effects: &mut self.effects,
        })
    }

    /// Runs the children 1 to `count`, as the processes with the same numbers.
    fn run(&mut self, count: u8) -> Runs {
        let mut runs = Runs::default();
        for child in 1..=count {
            self.act(|context| runs.claim(context, key(child), 0));
            self.act(|context| runs.handle_process(context, child.into(), ProcessEvent::Started));
        }
        runs
    }

    /// Returns the running instance of the child 1.
    fn instance(&mut self) -> Instance {
        self.run(1).instances()[1].clone()
    }

    /// Lets `node` offer a state of the child 1. A higher `node` offers a later state.
    fn offer(&mut self, node: usize, is_up: bool) {
        let mut entry = HandoverEntry::of_move();
        entry.stamp = Stamp::from_u64(node as u64);
        entry.rank_inputs.moves = node as u64;
        entry.rank_inputs.origin = Some(Origin { stamp: Stamp::default(), id: key(1).1 });
        self.children
            .change(key(1), |child| child.set_handover((&member(node, 1), 1), Some(entry), is_up));
    }

    /// Lets the member 1 claim `key`.
    fn claim_elsewhere(&mut self, key: ChildKey, entry: ClaimEntry, is_up: bool) {
        let rival = member(1, 1);
        self.children.change(key, |child| child.set_claim(&rival, Some(entry), is_up));
    }

    fn owned_by(&self, node: usize) -> ChildKey {
        let owner = |key: &ChildKey| self.children.child(key)?.owner(key.1, &self.candidates);
        (0..10).map(key).find(|key| owner(key) == Some(&id(node))).unwrap()
    }

    fn claims(&mut self, placer: &mut Placer, runs: &Runs, key: ChildKey) -> bool {
        placer.check(key);
        self.act(|context| placer.place(context, runs, false)).is_some()
    }

    fn make_exclusive(&mut self) {
        self.config.voters = Some(Voters::new([id(0)]));
        self.config.modes.insert(key(0).0, Mode::Exclusive);
    }
}

fn first_chunk() -> ChunkId {
    ChunkId { state: StateId::Moved(key(1).0, key(1).1, 1), index: 0 }
}

/// The records of the runs: the lease of the member 0 has expired with the token 2.
#[test]
fn state_of_an_expired_lease_counts_unless_a_later_lease_may_have_run() {
    let failed_over = StartReason::FailedOver;
    for (token, is_up, reason) in
        [(1, false, StartReason::Moved), (3, true, StartReason::Moved), (3, false, failed_over)]
    {
        let mut scene = Scene::new();
        let mut request =
            ClaimEntry { running: false, has_started: false, ..scene.instance().claim };
        request.rank_inputs.fencing_token = Some(token);
        let mut lapsed =
            HandoverEntry { reason: DeletionReason::LeaseExpired, ..HandoverEntry::of_move() };
        lapsed.rank_inputs.fencing_token = Some(2);
        scene.claim_elsewhere(key(1), request, is_up);
        scene.children.change(key(1), |child| {
            child.set_handover((&member(0, 1), 1), Some(lapsed), true);
            assert_eq!(child.succession().reason, reason, "token {token}, up: {is_up}");
        });
    }
}

/// A dead member has run the child, its replacement has moved, and the target of that has died too.
#[test]
fn succession_does_not_depend_on_the_order_of_arrival() {
    for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
        let mut scene = Scene::new();
        let claim = scene.instance().claim;
        let mut moved = HandoverEntry { epoch: 2, ..HandoverEntry::of_move() };
        moved.rank_inputs.takeovers = 1;
        let target =
            ClaimEntry { epoch: 3, rank_inputs: moved.rank_inputs.clone(), ..claim.clone() };
        scene.children.change(key(1), |child| {
            for entry in order {
                match entry {
                    0 => child.set_claim(&member(1, 1), Some(claim.clone()), false),
                    1 => child.set_handover((&member(2, 1), 1), Some(moved.clone()), true),
                    _ => child.set_claim(&member(3, 1), Some(target.clone()), false),
                }
            }
            let summary = |it: Succession| (it.reason, it.takeovers_and_moves());
            assert_eq!(summary(child.succession()), (StartReason::FailedOver, (2, 0)));
            child.set_claim(&member(3, 1), None, false);
            assert_eq!(summary(child.succession()), (StartReason::Moved, (1, 1)));
        });
    }
}

/// The source of a move deletes its record when it sees the claim of the target. A node that is cut
/// off from the target sees only the deletion, and perhaps never the handover.
#[test]
fn deleted_record_counts_until_the_next_one_arrives() {
    for sees_handover in [false, true] {
        let mut scene = Scene::new();
        let claim = scene.instance().claim;
        let source = member(1, 1);
        scene.children.change(key(1), |child| {
            child.set_claim(&source, Some(claim.clone()), true);
            child.set_handover((&source, 1), sees_handover.then(HandoverEntry::of_move), true);
            child.set_claim(&source, None, true);
            child.set_handover((&source, 1), None, true);
            assert_eq!(child.succession().reason, StartReason::FailedOver);
            child.set_claim(&member(2, 1), Some(claim), true);
            assert_eq!(child.overtaken, None);
        });
    }
}

#[test]
fn claim_of_an_unknown_generation_does_not_make_the_next_start_fresh() {
    let mut scene = Scene::new();
    let known = scene.instance().claim;
    let unknown = ClaimEntry { creator: member(2, 1).key(), epoch: 2, ..known.clone() };
    scene.children.change(key(1), |child| {
        for (incarnation, claim) in [(1, known), (2, unknown)] {
            child.set_claim(&member(1, incarnation), Some(claim), false);
        }
        assert_eq!(child.succession().reason, StartReason::FailedOver);
    });
}

#[test]
fn instances_are_indexed_by_their_phase() {
    let mut instances = Instances::default();
    let until = Time::from_millis(5);
    instances.insert(1, Scene::new().instance());
    let phases = [
        (RunPhase::AwaitingLease, [1, 1, 0, 0]),
        (RunPhase::Fetching, [1, 0, 1, 0]),
        (RunPhase::Running, [0, 0, 0, 0]),
        (RunPhase::Waiting { until }, [1, 0, 0, 1]),
    ];
    let sizes = |instances: &Instances| {
        [
            instances.not_running().len(),
            instances.awaiting_lease().len(),
            instances.starting(),
            instances.timers().len(),
        ]
    };
    for (phase, expected) in phases {
        instances.set_phase(1, phase);
        assert_eq!((instances.process_of(&key(1)), sizes(&instances)), (Some(1), expected));
    }
    instances.remove(1);
    assert_eq!((instances.process_of(&key(1)), sizes(&instances)), (None, [0; 4]));
}

#[test]
fn kept_state_goes_to_one_member_at_a_time() {
    let mut scene = Scene::new();
    let mut kept = KeptStates::default();
    let instance = scene.instance();
    let leave = &mut LeaveTimer::default();
    let moved = HandoverEntry::of_move();
    scene.act(|context| kept.offer(context, (key(1), 1), &moved, Some(Blob::from("state"))));
    let mut is_sent = |scene: &mut Scene, node| {
        let request = ChunkRequest { id: first_chunk(), head: 7 };
        scene.act(|context| kept.send_chunk(context, leave, &member(node, 1), request));
        !scene.effects.is_empty()
    };
    assert!(scene.membership.handle_known_incarnation(&member(1, 1), Duration::ZERO));
    assert!(is_sent(&mut scene, 1) && is_sent(&mut scene, 1));

    scene.now = Time::from_millis(60_000);
    scene.membership.handle_closed(&member(1, 1), 6);
    assert!(!is_sent(&mut scene, 2), "the claim of the member 1 may be in transit");
    scene.membership.handle_closed(&member(1, 1), 7);
    scene.claim_elsewhere(key(1), instance.claim.clone(), true);
    assert!(!is_sent(&mut scene, 2), "the member 1 claims the child");
    scene.children.change(key(1), |child| child.set_claim(&member(1, 1), None, true));
    assert!(is_sent(&mut scene, 2), "the member 1 has withdrawn its claim");
    assert!(is_sent(&mut scene, 1), "the member 2 is not up");
}

#[test]
fn leaving_node_keeps_a_state_until_its_leave_is_overdue() {
    let mut scene = Scene::new();
    let mut kept = KeptStates::default();
    let leave = &mut LeaveTimer::default();
    scene.is_leaving = true;
    let moved = HandoverEntry::of_move();
    scene.act(|context| kept.offer(context, (key(1), 1), &moved, Some(Blob::from("state"))));
    scene
        .children
        .change(key(1), |child| child.set_handover((&member(0, 1), 1), Some(moved), true));
    let child = scene.children.child(&key(1)).unwrap().clone();
    for (ms, is_kept) in [(26_999, true), (27_000, false)] {
        scene.now = Time::from_millis(ms);
        scene.act(|context| kept.check(context, leave, (key(1), &child), &child.handovers[0]));
        assert_eq!((kept.contains(key(1)), kept.lost_on_leave()), (is_kept, usize::from(!is_kept)));
    }
    let lost = Event::StateLost { child: Some(key(1).1), number: 1, reason: StateLoss::TimedOut };
    assert_eq!(scene.effects[0], Effect::event(lost));
}

#[test]
fn latest_state_is_fetched_while_its_source_is_up() {
    let mut scene = Scene::new();
    let mut fetches = Fetches::default();
    let instance = Instance { phase: RunPhase::Fetching, ..scene.instance() };
    assert!(!scene.act(|context| fetches.fetch_best(context, &instance)), "there is no state");
    [2, 3, 1].into_iter().for_each(|node| scene.offer(node, true));
    assert!(scene.act(|context| fetches.fetch_best(context, &instance)));
    assert_eq!(scene.effects, [Effect::RequestChunk { from: member(3, 1), id: first_chunk() }]);
    for (node, must_withdraw) in [(2, false), (3, true)] {
        scene.offer(node, false);
        assert_eq!(scene.act(|context| fetches.check(context, &instance)), must_withdraw);
    }
}

#[test]
fn moves_of_a_leave_wait_for_the_window_until_it_stalls() {
    let mut scene = Scene::new();
    let mut moves = Moves::default();
    scene.config.max_concurrent_moves = 2;
    let mut runs = scene.run(7);
    scene.is_leaving = true;
    scene.act(|context| moves.handle_leave(context, &mut runs));
    // A process that outlasts its grace period of 5 s is busy, and makes room for the next one.
    for (ms, stops) in [(0, 2), (5_000, 0), (14_999, 2), (15_000, 3)] {
        scene.now = Time::from_millis(ms);
        scene.act(|context| {
            moves.check_moves(context, &mut runs);
            while moves.may_move(context.config) {
                moves.move_next(context, &mut runs);
            }
        });
        let is_stop = |effect: &&Effect| matches!(effect, Effect::Emit(Output::Stop { .. }));
        assert_eq!(scene.effects.iter().filter(is_stop).count(), stops, "at {ms} ms");
    }
}

#[test]
fn second_member_contends_only_for_a_lease_and_only_after_its_wait() {
    let mut scene = Scene::new();
    let mut placer = Placer::default();
    let own = scene.owned_by(0);
    let other = scene.owned_by(1);
    let claims =
        |scene: &mut Scene, placer: &mut Placer, key| scene.claims(placer, &Runs::default(), key);
    assert!(claims(&mut scene, &mut placer, own) && !claims(&mut scene, &mut placer, other));
    assert_eq!(placer.contention().poll_timeout(), None);

    scene.make_exclusive();
    assert!(claims(&mut scene, &mut placer, own) && !claims(&mut scene, &mut placer, other));
    scene.now = Time::from_millis(100);
    assert_eq!(placer.contention().poll_timeout(), Some(scene.now));
    assert!(claims(&mut scene, &mut placer, other));
}

#[test]
fn second_member_never_restarts_a_lost_temporary_child() {
    for (restart, is_claimed) in [(Restart::Permanent, true), (Restart::Temporary, false)] {
        let mut scene = Scene::new();
        let other = scene.owned_by(1);
        let mut runs = Runs::default();
        scene.act(|context| runs.claim(context, other, 0));
        scene.claim_elsewhere(other, runs.instances()[1].claim.clone(), false);
        let spec = SpecEntry::new(ChildSpec { restart, ..ChildSpec::new("cart", "") }).encode();
        let me = member(0, 1);
        let generation = (other, Generation::default());
        scene.children.set_spec(&scene.config.rule, &me, &me, generation, Some(&spec));
        scene.make_exclusive();

        let mut placer = Placer::default();
        assert!(!scene.claims(&mut placer, &Runs::default(), other));
        scene.now = Time::from_millis(100);
        assert_eq!(scene.claims(&mut placer, &Runs::default(), other), is_claimed);
    }
}

#[test]
fn next_incarnation_waits_for_a_process_that_was_already_stopping() {
    let mut scene = Scene::new();
    let own = scene.owned_by(0);
    let mut runs = Runs::default();
    scene.act(|context| runs.claim(context, own, 0));
    scene.act(|context| runs.handle_process(context, 1, ProcessEvent::Started));
    scene.act(|context| runs.move_away(context, 1, None));
    scene.act(|context| runs.abandon(context));
    let mut placer = Placer::default();
    assert!(!scene.claims(&mut placer, &runs, own));
    let stopped = ProcessEvent::Stopped { state: None, is_state_lost: false };
    assert_eq!(runs.handle_previous_process(1, &stopped), Some(own));
    assert!(scene.claims(&mut placer, &runs, own));
}

#[test]
fn duplicate_does_not_move_before_its_conflict_is_resolved() {
    let mut scene = Scene::new();
    let mut runs = scene.run(2);
    let claimants = [0, 1].map(|node| Claimant {
        is_kept: false,
        is_inherited: false,
        standing: Standing::default(),
        rank: runs.instances()[1].claim.rank_inputs.rank(&member(node, 1)),
        running: true,
        value: Blob::default(),
    });
    let contested = ClaimKey::Child(key(1).0, key(1).1);
    scene.claim_index.set_child(&scene.config, &member(0, 1), &contested, claimants.into());
    scene.is_leaving = true;
    let mut moves = Moves::default();
    scene.act(|context| {
        moves.handle_leave(context, &mut runs);
        moves.check_moves(context, &mut runs);
        while moves.may_move(context.config) {
            moves.move_next(context, &mut runs);
        }
    });
    let is_running = |number| runs.instances()[number].phase == RunPhase::Running;
    assert_eq!([1, 2].map(is_running), [true, false]);
}

#[test]
fn duplicate_fetches_no_late_state() {
    for has_rival in [false, true] {
        let mut scene = Scene::new();
        let instance = scene.instance();
        scene.offer(2, true);
        scene.claim_elsewhere(key(1), instance.claim.clone(), has_rival);
        scene.act(|context| Fetches::default().check(context, &instance));
        assert_eq!(scene.effects.is_empty(), has_rival);
    }
}

/// The source still offers the state, and the winner would otherwise merge it a second time.
#[test]
fn winner_has_the_states_that_its_loser_had_received() {
    let mut scene = Scene::new();
    let mut runs = scene.run(1);
    scene.offer(2, true);
    let state = (member(2, 1).key(), 1);
    let mut claim = runs.instances()[1].claim.clone();
    claim.includes.edit(|includes| includes.push(state));
    scene.claim_elsewhere(key(1), claim, true);
    scene.act(|context| runs.handle_merged(context, 1));
    assert_eq!(*runs.instances()[1].claim.includes, [state]);
}

/// Journals arrive in any order, so the end can be deleted before the specification is.
#[test]
fn deleted_end_counts_as_long_as_the_specification_remains() {
    let mut scene = Scene::new();
    let end = EndedEntry {
        stamp: Stamp::from_u64(1),
        outcome: ChildOutcome::Terminated,
        process: None,
        previous: None,
    };
    let (rule, me) = (scene.config.rule.clone(), member(0, 1));
    let generation = (key(99), Generation::new(me.key(), Stamp::from_u64(1)));
    let spec = SpecEntry::new(ChildSpec::new("cart", "")).encode();
    scene.children.set_spec(&rule, &me, &me, generation, Some(&spec));
    for entry in [Some(end), None] {
        scene.children.set_end(&rule, &me, &member(1, 1), generation, entry);
        assert!(scene.children.child(&key(99)).unwrap().generations.have_ended());
    }
}

/// A pending handover keeps the cluster from counting as converged.
#[test]
fn fetch_ends_with_the_claim_on_its_child() {
    let mut scene = Scene::new();
    let mut runs = Runs::default();
    scene.offer(2, true);
    scene.act(|context| runs.claim(context, key(1), 0));
    assert_eq!(runs.pending_handovers(&scene.children), 1);
    scene.act(|context| runs.withdraw_request(context, 1));
    assert_eq!(runs.pending_handovers(&scene.children), 0);
}

/// Without an end record, the task would run again when the quorum returns.
#[test]
fn task_that_finishes_while_it_is_stopped_for_a_lost_quorum_ends() {
    let finished = ProcessEvent::Exited { failure: None };
    let stopped = ProcessEvent::Stopped { state: None, is_state_lost: false };
    for (event, has_ended) in [(finished, true), (stopped, false)] {
        let mut scene = Scene::new();
        let task = ChildSpec { restart: Restart::Transient, ..ChildSpec::new("cart", "") };
        let spec = SpecEntry::new(task).encode();
        let me = member(0, 1);
        let generation = Generation::default();
        scene.children.set_spec(&scene.config.rule, &me, &me, (key(1), generation), Some(&spec));
        let mut runs = scene.run(1);
        scene.act(|context| runs.halt(context, key(1).0));
        scene.act(|context| runs.handle_process(context, 1, event));

        let end = Key::Ended(key(1).0, key(1).1, generation).encode();
        let is_end = |effect: &Effect| matches!(effect, Effect::Put { key, .. } if *key == end);
        assert_eq!(scene.effects.iter().any(is_end), has_ended);
    }
}

/// Each node writes its revision to its own journal, where the earlier ones cannot be overwritten.
#[test]
fn last_replacement_of_the_arguments_counts_even_if_its_clock_is_behind() {
    let mut scene = Scene::new();
    let current = |scene: &Scene| {
        scene.children.child(&key(1)).unwrap().generations.current().unwrap().clone()
    };
    for (node, clock, args) in [(1, 9_000, "c"), (2, 5, "b"), (3, 5, "a")] {
        let entry = current(&scene).revise(Stamp::from_u64(clock), |it| it.spec.args = args.into());
        let entry = entry.encode();
        let generation = (key(1), Generation::default());
        let rule = &scene.config.rule;
        scene.children.set_spec(rule, &member(0, 1), &member(node, 1), generation, Some(&entry));
        assert_eq!(current(&scene).args(), Blob::from(args));
    }
}

#[test]
fn slow_fetch_is_aborted_only_after_the_failure_timeout() {
    let mut scene = Scene::new();
    let instance = Instance { phase: RunPhase::Fetching, ..scene.instance() };
    scene.claim_elsewhere(key(1), instance.claim.clone(), true);
    let timeout = scene.config.failure_timeout;
    for (silence, is_aborted) in [(timeout / 2, false), (timeout, true)] {
        let abort = scene.act(|context| abort(context, &instance, &member(0, 1), silence));
        assert_eq!(abort.is_some(), is_aborted, "after {silence:?}");
    }
}

#[test]
fn strategy_moves_no_child_to_a_closed_node() {
    let mut scene = Scene::new();
    let spec = ChildSpec { placement: Placement::Random, ..ChildSpec::new("cart", "") };
    let spec = SpecEntry::new(spec).encode();
    let me = member(0, 1);
    let generation = (key(1), Generation::default());
    scene.children.set_spec(&scene.config.rule, &me, &me, generation, Some(&spec));
    let target = |scene: &Scene| {
        let here = id(0);
        MovePlanner::new(&scene.children, &scene.candidates, &scene.config, Some(&here))
            .preferred_node(key(1), &here)
    };
    assert_eq!(target(&scene), Some(id(1)));
    scene.candidates.restrictions.cordons.insert(id(1), Cordon::Closed);
    assert_eq!(target(&scene), None);
}

/// A member keeps a second state if the child returns to it, and leaves before the first has moved.
#[test]
fn member_offers_further_states_of_a_child_up_to_the_limit() {
    let mut scene = Scene::new();
    let is_full =
        |scene: &Scene, node| scene.children.child(&key(1)).unwrap().is_full_for(&member(node, 1));
    (1..HANDOVERS_MAX).for_each(|node| scene.offer(node, true));
    assert!(!is_full(&scene, 1));
    scene.offer(HANDOVERS_MAX, true);
    assert!(is_full(&scene, 1) && !is_full(&scene, 0));
}

/// A parent that resumes from its own state waits for its nested children before it leaves.
#[test]
fn state_survives_a_start_that_fails_while_its_stop_is_deferred() {
    let mut scene = Scene::new();
    let mut runs = Runs::default();
    scene.act(|context| runs.claim(context, key(1), 0));
    runs.instances_mut().change(1, |instance| {
        instance.own_state = Some(Blob::from("state"));
        instance.deferred_stop = Some((Time::from_millis(5_000), StopReason::Leaving));
    });
    let failed = ProcessEvent::StartFailed { reason: "no database".into() };
    scene.act(|context| runs.handle_process(context, 1, failed));
    assert!(runs.kept().contains(key(1)));
    assert_eq!(runs.instances().len(), 0);
}
