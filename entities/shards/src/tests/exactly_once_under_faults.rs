//! Three nodes take two shards from each other, on a store that delays, repeats and fails. They
//! crash, suspect each other, and lose hints. Callers give up at any moment, operators pause and
//! repair stored calls, and half of the runs have tiny internal bounds.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::string::ToString;
use alloc::vec;
use alloc::vec::Vec;
use core::assert_matches;
use core::ops::Range;

use ordu_core::internal::Random;
use ordu_core::wire::encode;
use ordu_core::{Backoff, WallTime};
use proptest::prelude::*;

use crate::bounds::Bounds;
use crate::rows::SEND_IDS;
use crate::store::Shard;
use crate::tests::model::{Do, JobCode, StepCode, Transition, ask, carry, code, push, read, tell};
use crate::tests::world::{self, Fate, World, action, config, correct, key_of, keyed, ms};
use crate::{
    Action, CallRole, CallState, CallView, Control, Input, JobPolicy, Repair, Repeat, Report,
    Response,
};

const NODES: usize = 3;
const SHARDS: u32 = 2;
const KEYS: u64 = 3;
const TIMEOUT_MS: u64 = 3_000;

/// What a timer adds to the token of the call that has set it.
const FIRED: u64 = 1 << 32;

/// What a call with an idempotency key adds to that key, for its token.
const KEYED: u64 = 1 << 33;

/// What a message from outside adds to its token.
const SENT: u64 = 1 << 34;

/// The token of each other message, reply and outcome. The world knows them by their numbers.
const DELIVERED: u64 = 1 << 35;

/// Both are so small that they often run out.
const INBOX_BYTES: usize = 4_000;
const PERMITS: usize = 2;
/// The names of the timers that turns reset and cancel. The other timers are named after calls.
const SHARED_TIMERS: Range<u64> = 1_000..1_003;
const SLEEP_MS: u64 = 10_000;

#[derive(Clone, Debug)]
enum Step {
    /// One calling node makes a series of calls to one entity.
    Calls {
        key: u64,
        origin: u64,
        calls: Vec<Call>,
    },
    Pass(u64),
    Own {
        node: usize,
        shard: u32,
    },
    Release {
        node: usize,
        shard: u32,
        grace: u64,
    },
    /// This many of eight operations of the store have a fault.
    StoreFaults(u64),
    ClockAhead {
        node: usize,
        minutes: u64,
    },
    Crash(usize),
    Leave(usize),
    Isolate(usize),
    AnnounceMembers,
    Break(bool),
    StoreFull {
        node: usize,
        is_full: bool,
    },
    /// Repairs one of the calls that the store has.
    Repair(u64),
    PauseShard {
        key: u64,
        is_paused: bool,
    },
}

#[derive(Clone, Debug)]
struct Call {
    method: Method,
    takes_ms: u64,
    patience: Patience,
}

/// How long a caller waits for its response, in milliseconds.
#[derive(Clone, Copy, Debug)]
enum Patience {
    /// The next step does not wait for this call.
    Unlimited,
    /// The shard knows this deadline.
    TimesOut(u64),
    /// The call is dropped without notice, as when an HTTP client disconnects.
    Cancels(u64),
}

#[derive(Clone, Debug)]
enum Method {
    Read,
    /// Waits for new rows, as the subscriber of a log does.
    Follow,
    /// Like `Write` without extras. Neighbouring calls share their idempotency key.
    Keyed,
    /// Adds its token, and then does this.
    Write(Vec<Do>),
    Arm {
        delay: u64,
    },
    DeleteItself,
    /// Neighbouring calls share their idempotency key, if they have one.
    SendFromOutside {
        has_key: bool,
    },
    /// Sends, and starts or cancels jobs. No other call has its idempotency key.
    Store {
        commands: Vec<Do>,
        has_key: bool,
    },
    Other(Action),
}

fn duration() -> impl Strategy<Value = u64> {
    prop_oneof![3 => 0..3_u64, 3 => 0..60_u64, 1 => 0..2_500_u64]
}

/// Returns an order for a stored call. Its turn can go on in the same way, up to `depth`.
fn order(depth: u32) -> BoxedStrategy<Do> {
    let extras = [Do::Break, Do::ErrIfBroken, Do::Sleep, Do::ReadRows, Do::Delete];
    let mut extras = extras.map(|extra| vec![extra]).to_vec();
    extras.push(vec![Do::IgnoreError, Do::Err]);
    let further = if depth == 0 {
        Just(Vec::new()).boxed()
    } else {
        prop::collection::vec(order(depth - 1), 0..2).boxed()
    };
    let turn = (further, prop::sample::subsequence(extras, 0..=1), 0..40_u64);
    let turn = turn.prop_map(|(further, extras, takes_ms)| {
        code([vec![Do::Push(DELIVERED)], further, extras.concat()].concat()).taking(takes_ms)
    });
    let turn = turn.boxed();
    let limits = (prop::option::of(0..3_u32), prop::option::weighted(0.2, 0..20_000_u64));
    let policy = limits.prop_map(|(max_attempts, deadline)| JobPolicy {
        max_attempts,
        backoff: Backoff { min: ms(50), max: ms(2_000) },
        deadline: deadline.map(WallTime::from_millis),
        grace: ms(200),
        ..JobPolicy::default()
    });
    let step = prop_oneof![
        2 => duration().prop_map(StepCode::Work),
        3 => (0..KEYS, turn.clone()).prop_map(|(key, turn)| StepCode::Write(key, turn)),
        1 => (0..KEYS).prop_map(|key| StepCode::Write(key, code([Do::Push(DELIVERED), Do::Err]))),
    ];
    let steps = (prop::collection::vec(step, 0..4), prop::bool::weighted(0.2));
    let job = (duration(), 0..3_u32, policy, turn.clone(), steps);
    let job =
        job.prop_map(|(takes_ms, failures, policy, on_outcome, (steps, is_silent))| JobCode {
            takes_ms,
            failures,
            policy,
            on_outcome,
            is_deadly: false,
            steps,
            has_no_reply_method: is_silent,
        });
    let start = (0..3_u64, job).prop_map(|(name, job)| Do::Start(name, job));
    let timer = (SHARED_TIMERS, duration(), turn.clone());
    let periodic = (SHARED_TIMERS, duration(), 1..3_u64).prop_map(|(name, delay, seconds)| {
        let work = code([Do::Count, Do::ErrIfBroken]).taking(5);
        Do::ArmRepeating(name, delay, Repeat::Every(ms(seconds * 1_000)), work)
    });
    let declined = |(key, reply)| ask(key, code([Do::Push(DELIVERED), Do::Err]), reply);
    prop_oneof![
        4 => (0..KEYS, turn.clone()).prop_map(|(key, turn)| tell(key, turn)),
        2 => timer.prop_map(|(name, delay, turn)| Do::Arm(name, delay, turn)),
        1 => periodic,
        1 => SHARED_TIMERS.prop_map(Do::Disarm),
        1 => (0..KEYS, turn.clone()).prop_map(declined),
        2 => (0..KEYS, turn.clone(), turn).prop_map(|(key, turn, reply)| ask(key, turn, reply)),
        3 => start,
        1 => (0..3_u64).prop_map(Do::Cancel),
    ]
    .boxed()
}

fn step() -> impl Strategy<Value = Step> {
    let extras = [
        Do::Send,
        Do::Call,
        Do::ReadRows,
        Do::ReplyAtLength,
        Do::ReplyLater,
        Do::Sleep,
        Do::Fail,
        Do::Err,
    ];
    let edit = Action::Edit(encode(&code([])).into());
    let others = [Action::Delete, Action::Exists, edit, Action::Delete];
    let commands = (prop::collection::vec(order(1), 1..5), any::<bool>());
    let method = prop_oneof![
        6 => Just(Method::Read),
        3 => Just(Method::Follow),
        3 => (1..4_u64).prop_map(|id| Method::Write(vec![Do::Drop { id }])),
        4 => Just(Method::Keyed),
        8 => prop::sample::subsequence(extras.to_vec(), 0..=2).prop_map(Method::Write),
        2 => prop_oneof![duration(), 0..90_000_u64].prop_map(|delay| Method::Arm { delay }),
        3 => Just(Method::Write(vec![Do::ReadRows, Do::Count])),
        1 => Just(Method::DeleteItself),
        6 => any::<bool>().prop_map(|has_key| Method::SendFromOutside { has_key }),
        10 => commands.prop_map(|(commands, has_key)| Method::Store { commands, has_key }),
        1 => any::<bool>().prop_map(|is_paused| Method::Other(Action::SetPaused(is_paused))),
        2 => prop::sample::select(others.to_vec()).prop_map(Method::Other),
    ];
    let patience = prop_oneof![
        4 => Just(Patience::Unlimited),
        1 => duration().prop_map(Patience::TimesOut),
        1 => duration().prop_map(Patience::Cancels),
    ];
    let origin = prop_oneof![2 => Just(1), 1 => 2..5_u64];
    let call = (method, duration(), patience);
    let call = call.prop_map(|(method, takes_ms, patience)| Call { method, takes_ms, patience });
    let calls = (0..KEYS, origin, prop::collection::vec(call, 1..4));
    let pause = (0..KEYS, prop::bool::weighted(0.3));
    let incident = prop_oneof![
        2 => (0..NODES).prop_map(Step::Crash),
        1 => (0..NODES).prop_map(Step::Leave),
        2 => (0..NODES).prop_map(Step::Isolate),
        4 => Just(Step::AnnounceMembers),
        3 => any::<bool>().prop_map(Step::Break),
        2 => (0..NODES, any::<bool>())
            .prop_map(|(node, is_full)| Step::StoreFull { node, is_full }),
        2 => pause.prop_map(|(key, is_paused)| Step::PauseShard { key, is_paused }),
    ];
    let release = (0..NODES, 0..SHARDS, duration());
    prop_oneof![
        8 => calls.prop_map(|(key, origin, calls)| Step::Calls { key, origin, calls }),
        8 => duration().prop_map(Step::Pass),
        2 => (0..NODES, 0..SHARDS).prop_map(|(node, shard)| Step::Own { node, shard }),
        1 => release.prop_map(|(node, shard, grace)| Step::Release { node, shard, grace }),
        1 => (0..=8_u64).prop_map(Step::StoreFaults),
        1 => (0..NODES, 0..30_u64).prop_map(|(node, minutes)| Step::ClockAhead { node, minutes }),
        2 => incident,
        2 => any::<u64>().prop_map(Step::Repair),
    ]
}

fn shard(number: u32) -> Shard {
    Shard::new("k0", number, SHARDS)
}

fn set_faults(world: &mut World, faults: u64) {
    let mut random = Random::new(world.random.draw());
    world.fate = Box::new(move |_| {
        let longest = [20, 300, 5_000][random.below(3) as usize];
        let delay = random.below(longest);
        match random.below(5) {
            _ if faults <= random.below(8) => Fate::Answer(random.below(5), random.below(5)),
            0 => Fate::Answer(delay, 0),
            1 => Fate::Answer(0, delay),
            2 => Fate::Refuse(0),
            3 => Fate::LoseReply(delay),
            _ => Fate::Repeat(delay),
        }
    });
    let mut random = Random::new(world.random.draw());
    world.hint_delays = Box::new(move || {
        if faults <= random.below(8) {
            return vec![random.below(5)];
        }
        (0..random.below(3)).map(|_| random.below(3_000)).collect()
    });
    world.loses_verdicts = 0 < faults;
}

/// An impatient caller returns when it has given up, so that its next call follows at once.
fn make_call(world: &mut World, key: u64, call: &Call) {
    if let Patience::TimesOut(millis) = call.patience {
        world.timeout = millis;
    }
    begin_call(world, key, &call.method, call.takes_ms);
    world.timeout = TIMEOUT_MS;
    if let Patience::TimesOut(millis) | Patience::Cancels(millis) = call.patience {
        world.pass(millis);
        world.give_up(world.calls.len() - 1);
    }
}

/// Each call has its index as its token.
fn begin_call(world: &mut World, key: u64, method: &Method, takes_ms: u64) {
    let token = world.calls.len() as u64;
    let code = match method {
        Method::Read => read(),
        Method::Follow => {
            return world.follow_with_retries(key, action(&code([Do::Follow(1_000)])));
        }
        Method::Keyed => {
            return world.begin_with_retries(key, keyed(&push(KEYED + token / 4), token / 4));
        }
        Method::Write(extras) => code([&[Do::Push(token)], &extras[..]].concat()),
        Method::Arm { delay } => {
            code([Do::Push(token), Do::Arm(token, *delay, push(FIRED + token))])
        }
        Method::DeleteItself => code([Do::Delete]),
        Method::SendFromOutside { has_key } => {
            let token = outside_token(token, *has_key);
            let name = token.to_string();
            let action = world.sending(&push(token), has_key.then_some(&name));
            return world.begin_with_retries(key, action);
        }
        Method::Store { commands, has_key: true } => {
            let code = code(commands.clone()).taking(takes_ms);
            return world.begin_with_retries(key, keyed(&code, KEYED + token));
        }
        Method::Store { commands, has_key: false } => {
            code([&[Do::Push(token)], &commands[..]].concat())
        }
        Method::Other(action) => return world.begin_with_retries(key, action.clone()),
    };
    world.begin_with_retries(key, action(&code.taking(takes_ms)));
}

fn outside_token(call: u64, has_key: bool) -> u64 {
    SENT + if has_key { KEYED + call / 4 } else { call }
}

fn correction(call: &CallView) -> Repair {
    let is_job = call.role == CallRole::Job;
    correct(if is_job { encode(&JobCode::default()) } else { encode(&code([Do::Count])) }.into())
}

/// Returns the entity of a random stored call, and a request that repairs the call.
fn repair(world: &World, seed: u64) -> Option<(u64, Action)> {
    let mut random = Random::new(seed);
    let count = world.store.views().count().max(1);
    let call = world.store.views().nth(random.below(count as u64) as usize)?;
    let repair = match random.below(3) {
        0 => Repair::Restart,
        1 => correction(&call),
        _ => Repair::Discard,
    };
    Some((key_of(&call), Action::Repair(call.id, repair)))
}

/// Deals with the calls that would never end by themselves. Only health may reveal a paused one.
fn operate(world: &mut World) {
    // The write of a job may try to start a job with the same name, which waits for that write.
    let is_circular = |call: &CallView| {
        5 < call.attempts && call.last_error.as_ref().is_some_and(|text| text.contains("not ended"))
    };
    for call in &world.report().stuck {
        let repair = match call.role {
            CallRole::Message if is_circular(call) => Repair::Discard,
            _ if call.state != CallState::Paused => continue,
            CallRole::Ask => correction(call),
            CallRole::Job if call.name.contains("failed") => Repair::Discard,
            CallRole::Job | CallRole::Timer | CallRole::Message => Repair::Restart,
        };
        world.repair(call, repair);
    }
}

/// Ends the faults, and gives all shards to the first node. It keeps the epochs that it has,
/// because a new one would hide a leak or a lost wake-up.
fn recover(world: &mut World, leaving: &[usize]) {
    leaving.iter().for_each(|node| world.crash(*node));
    world.announce_members();
    world.is_broken = false;
    set_faults(world, 0);
    world.pass(10_000);
    for number in 0..SHARDS {
        (1..NODES).for_each(|node| world.release(node, &shard(number), 5_000));
        if world.owners(&shard(number)).iter().all(|(node, _)| *node != 0) {
            world.own(0, &shard(number));
        }
    }
    world.ahead[0] = ms(32 * 60_000);
    world.pass(12_000);
    for key in 0..KEYS {
        // A resumption scans all queues again, which would also hide a lost wake-up.
        if world.report().paused.is_empty() {
            break;
        }
        let call = world.begin_control(key, Control::SetPaused(false));
        assert_matches!(world.wait(call), Response::Exists(_));
        assert_matches!(world.ask(key, Action::SetPaused(false)), Response::Exists(_));
    }
    world.settle_with(operate);
    for key in 0..KEYS {
        let disarm = code(Vec::from_iter(SHARED_TIMERS.map(Do::Disarm)));
        assert_matches!(world.call(key, &disarm), Response::Reply(_));
    }
    world.pass(SLEEP_MS + 2_000);
}

/// Checks that a node still has all its places, and all its memory for messages.
fn check_budgets(world: &mut World, node: usize) {
    world.move_to(node, &world.shard());
    let job = JobCode { takes_ms: 1_000, ..JobCode::default() };
    let mut steps = Vec::from_iter((0..=PERMITS as u64).map(|name| Do::Start(name, job.clone())));
    // It leaves less room than the smallest message needs.
    steps.push(tell(0, code([carry(INBOX_BYTES - 700)])));
    world.pass(100);
    assert_matches!(world.call(0, &code(steps)), Response::Reply(_));
    assert_eq!(world.running_jobs(), PERMITS);
    world.settle();
}

/// Returns whether `twin` sends the same message as `call`, and an operator may have changed that.
fn is_repaired_twin(world: &World, call: &world::Call, twin: &world::Call) -> bool {
    let Action::Send { call: message, .. } = &twin.request.action else { return false };
    twin.entity == call.entity
        && twin.request.action.message() == call.request.action.message()
        && world.store.calls.is_repaired_message(message)
}

fn check_calls(world: &World, methods: &[Method]) {
    for (index, (call, method)) in world.calls.iter().zip(methods).enumerate() {
        assert_eq!(call.waits_on, None, "call {index} has no response");
        let history = world.store.history(&call.entity);
        let mut effects = history.iter().filter(|turn| turn.call == Some(index)).count();
        if let Method::Keyed = method {
            let action_of = |turn: &Transition| Some(&world.calls[turn.call?].request.action);
            let twins = history.iter().filter(|turn| action_of(turn) == Some(&call.request.action));
            let all = twins.count();
            assert!(all <= 1, "the key of call {index} has {all} effects");
            effects = if call.error.is_none() { all } else { effects };
        }
        if let Method::SendFromOutside { has_key } = method {
            let token = outside_token(index as u64, *has_key);
            let is_new = |turn: &&Transition| {
                let has_grown =
                    turn.before.as_ref().is_some_and(|before| before.len() < turn.after.len());
                has_grown && turn.traffic.handled.is_some() && turn.after.last() == Some(&token)
            };
            let all = history.iter().filter(is_new).count();
            assert!(all <= 1, "message {index} has {all} effects");
            if world.calls.iter().any(|twin| is_repaired_twin(world, call, twin)) {
                continue;
            }
            effects = if call.error.is_some() && *has_key { 0 } else { all };
        }
        let runs_no_turn = matches!(method, Method::Other(action) if *action != Action::Delete);
        let only_reads = runs_no_turn || matches!(method, Method::Read | Method::Follow);
        let allowed = match &call.error {
            _ if only_reads => 0..=0,
            None => 1..=1,
            Some(error) if error.is_safe_to_retry() => 0..=0,
            Some(_) => 0..=1,
        };
        assert!(allowed.contains(&effects), "call {index}: {effects} effects, {:?}", call.error);

        let tokens = world.store.tokens(&call.entity);
        let count = |wanted| tokens.iter().filter(|token| **token == wanted).count();
        if let Method::Arm { .. } = method
            && !world.store.calls.is_repaired(&call.entity, &index.to_string())
        {
            assert_eq!(count(index as u64), count(FIRED + index as u64), "timer {index}");
        }
    }
    assert_eq!(BTreeSet::from_iter(&world.sent).len(), world.sent.len(), "a send repeats");
}

/// Deletes all entities and stops all nodes.
fn check_nothing_is_left(world: &mut World) {
    for key in 0..KEYS {
        assert_matches!(world.call(key, &push(0)), Response::Reply(_));
    }
    for key in 0..KEYS {
        world.ask(key, Action::Delete);
    }
    // With tiny pages, the cleanup takes a commit for each row.
    let mut before = usize::MAX;
    while world.store.rows.len() < before {
        before = world.store.rows.len();
        world.pass(1_000);
    }
    let mut rows = world.store.rows.keys();
    assert!(
        rows.all(|(_, row)| matches!(row[0], 1 | SEND_IDS | 9)),
        "only keys, ids and replies outlast a deletion"
    );
    assert_eq!(world.report().pinned_rows, 0);
    (0..NODES).for_each(|node| world.input(node, Input::Stop));
    world.pass(2_000);
    assert_eq!(world.alive, 0, "a value or an effect was dropped within the machine");
    let report = world.report();
    assert_eq!(report, Report { totals: report.totals, ..Report::default() });
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(ordu_fixtures::cases(256)))]

    #[test]
    fn calls_are_linearizable_and_take_effect_once(
        steps in prop::collection::vec(step(), 1..120),
        seed: u64,
        has_stop_hook: bool,
        bounds in prop::option::of(any::<u64>().no_shrink().prop_map(Bounds::tiny_with_limits)),
        max_awake_bytes in prop::sample::select(&[0, 2_000, 1 << 20][..]),
    ) {
        let mut config = config(1);
        config.bounds = bounds.unwrap_or_default();
        config.max_awake_bytes = max_awake_bytes;
        config.mailbox_capacity = 6;
        config.kinds[0].has_stop_hook = has_stop_hook;
        config.kinds[0].turn_timeout = ms(2_000);
        config.kinds[0].sleep_after = ms(SLEEP_MS);
        config.kinds[0].max_concurrent_timers = 2;
        config.kinds[0].max_concurrent_jobs = PERMITS;
        config.max_inbox_bytes = INBOX_BYTES;
        let mut world = World::new(&config, NODES, SHARDS);
        world.random = Random::new(seed);
        world.timeout = TIMEOUT_MS;
        world.send_ms = 20;
        world.stop_hook = push(u64::MAX).taking(3);
        set_faults(&mut world, 1);
        let mut methods = Vec::new();
        let mut leaving = Vec::new();
        for step in steps {
            match step {
                Step::Calls { key, origin, calls } => {
                    world.origin = origin;
                    for call in calls {
                        make_call(&mut world, key, &call);
                        methods.push(call.method);
                    }
                }
                Step::Pass(millis) => world.pass(millis),
                Step::Own { node, shard: number } => world.own(node, &shard(number)),
                Step::Release { node, shard: number, grace } => {
                    world.release(node, &shard(number), grace);
                }
                Step::StoreFaults(faults) => set_faults(&mut world, faults),
                Step::ClockAhead { node, minutes } => world.ahead[node] = ms(minutes * 60_000),
                Step::Crash(node) => world.crash(node),
                Step::Leave(node) => {
                    world.input(node, Input::Leave);
                    leaving.push(node);
                }
                Step::Isolate(node) => world.isolate(node),
                Step::AnnounceMembers => world.announce_members(),
                Step::Break(is_broken) => world.is_broken = is_broken,
                Step::StoreFull { node, is_full } => world.input(node, Input::StoreFull(is_full)),
                Step::PauseShard { key, is_paused } => {
                    world.begin_control(key, Control::SetPaused(is_paused));
                    methods.push(Method::Other(Action::Exists));
                }
                Step::Repair(seed) => {
                    if let Some((key, action)) = repair(&world, seed) {
                        world.begin_with_retries(key, action.clone());
                        methods.push(Method::Other(action));
                    }
                }
            }
        }
        (0..NODES).for_each(|node| world.input(node, Input::StoreFull(false)));
        recover(&mut world, &leaving);
        check_calls(&world, &methods);
        let report = world.report();
        assert_eq!((report.stuck, report.pinned_rows), (Vec::new(), 0));
        (0..NODES).rev().for_each(|node| check_budgets(&mut world, node));
        check_nothing_is_left(&mut world);
    }
}
