//! Three nodes take two shards from each other, on a store that delays, repeats and fails.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use proptest::collection::vec;
use proptest::prelude::*;

use crate::entity::store::Shard;
use crate::entity::tests::model::{Do, Transition, code, push, read};
use crate::entity::tests::world::{Fate, World, action, config, keyed, ms};
use crate::entity::{Action, Input, Report, Response};
use crate::types::Random;

const NODES: usize = 3;
const SHARDS: u32 = 2;
const KEYS: u64 = 3;

/// What a timer adds to the token of the call that has set it.
const FIRED: u64 = 1 << 32;

/// What a call with an idempotency key adds to that key, for its token.
const KEYED: u64 = 1 << 33;

#[derive(Clone, Debug)]
enum Step {
    Call {
        key: u64,
        method: Method,
        takes_ms: u64,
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
    /// So many of eight operations of the store have a fault.
    StoreFaults(u64),
    ClockAhead {
        node: usize,
        minutes: u64,
    },
}

#[derive(Clone, Debug)]
enum Method {
    Read,
    /// Like `Write` without extras. Neighbouring calls share their idempotency key.
    Keyed,
    /// Adds its token, and then does this.
    Write(Vec<Do>),
    Arm {
        delay: u64,
    },
    DeleteItself,
    Other(Action),
}

fn duration() -> impl Strategy<Value = u64> {
    prop_oneof![3 => 0..3_u64, 3 => 0..60_u64, 1 => 0..2_500_u64]
}

fn step() -> impl Strategy<Value = Step> {
    let extras = [Do::Send, Do::Call, Do::ReadRows, Do::ReplyLater, Do::Sleep, Do::Fail];
    let others = [Action::Delete, Action::Exists, Action::Inspect];
    let method = prop_oneof![
        6 => Just(Method::Read),
        4 => Just(Method::Keyed),
        8 => prop::sample::subsequence(extras.to_vec(), 0..=2).prop_map(Method::Write),
        2 => prop_oneof![duration(), 0..90_000_u64].prop_map(|delay| Method::Arm { delay }),
        1 => Just(Method::DeleteItself),
        2 => prop::sample::select(others.to_vec()).prop_map(Method::Other),
    ];
    let call = (0..KEYS, method, duration());
    let release = (0..NODES, 0..SHARDS, duration());
    prop_oneof![
        12 => call.prop_map(|(key, method, takes_ms)| Step::Call { key, method, takes_ms }),
        8 => duration().prop_map(Step::Pass),
        2 => (0..NODES, 0..SHARDS).prop_map(|(node, shard)| Step::Own { node, shard }),
        1 => release.prop_map(|(node, shard, grace)| Step::Release { node, shard, grace }),
        1 => (0..=8_u64).prop_map(Step::StoreFaults),
        1 => (0..NODES, 0..30_u64).prop_map(|(node, minutes)| Step::ClockAhead { node, minutes }),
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
            3 => Fate::LoseAnswer(delay),
            _ => Fate::Repeat(delay),
        }
    });
}

/// Each call has its index as its token.
fn begin_call(world: &mut World, key: u64, method: &Method, takes_ms: u64) {
    let token = world.calls.len() as u64;
    let code = match method {
        Method::Read => read(),
        Method::Keyed => {
            return world.begin_with_retries(key, keyed(&push(KEYED + token / 4), token / 4));
        }
        Method::Write(extras) => code([&[Do::Push(token)], &extras[..]].concat()),
        Method::Arm { delay } => {
            code([Do::Push(token), Do::Arm(token, *delay, push(FIRED + token))])
        }
        Method::DeleteItself => code([Do::Delete]),
        Method::Other(action) => return world.begin_with_retries(key, action.clone()),
    };
    world.begin_with_retries(key, action(&code.taking(takes_ms)));
}

/// Ends the faults, and gives all shards to the first node.
fn recover(world: &mut World) {
    set_faults(world, 0);
    world.pass(10_000);
    for number in 0..SHARDS {
        (1..NODES).for_each(|node| world.release(node, &shard(number), 5_000));
        world.own(0, &shard(number));
    }
    world.ahead[0] = ms(32 * 60_000);
    world.pass(20_000);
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
        let only_reads =
            matches!(method, Method::Read | Method::Other(Action::Exists | Action::Inspect));
        let allowed = match &call.error {
            _ if only_reads => 0..=0,
            None => 1..=1,
            Some(error) if error.is_safe_to_retry() => 0..=0,
            Some(_) => 0..=1,
        };
        assert!(allowed.contains(&effects), "call {index}: {effects} effects, {:?}", call.error);

        let tokens = world.store.tokens(&call.entity);
        let count = |wanted| tokens.iter().filter(|token| **token == wanted).count();
        if let Method::Arm { .. } = method {
            assert_eq!(count(index as u64), count(FIRED + index as u64), "timer {index}");
        }
    }
    assert_eq!(BTreeSet::from_iter(&world.sent).len(), world.sent.len(), "a send repeats");
}

proptest! {
    #[test]
    fn calls_are_linearizable_and_take_effect_once(
        steps in vec(step(), 1..120),
        seed: u64,
        has_stop_hook: bool,
        max_awake_bytes in prop::sample::select(&[0, 2_000, 1 << 20][..]),
    ) {
        let mut config = config(1);
        config.max_awake_bytes = max_awake_bytes;
        config.mailbox_capacity = 6;
        config.kinds[0].has_stop_hook = has_stop_hook;
        config.kinds[0].turn_timeout = ms(2_000);
        config.kinds[0].max_concurrent_timers = 2;
        let mut world = World::new(&config, NODES, SHARDS);
        world.random = Random::new(seed);
        world.timeout = 3_000;
        world.send_ms = 20;
        world.stop_hook = push(u64::MAX).taking(3);
        set_faults(&mut world, 1);
        let mut methods = Vec::new();
        for step in steps {
            match step {
                Step::Call { key, method, takes_ms } => {
                    begin_call(&mut world, key, &method, takes_ms);
                    methods.push(method);
                }
                Step::Pass(millis) => world.pass(millis),
                Step::Own { node, shard: number } => world.own(node, &shard(number)),
                Step::Release { node, shard: number, grace } => {
                    world.release(node, &shard(number), grace);
                }
                Step::StoreFaults(faults) => set_faults(&mut world, faults),
                Step::ClockAhead { node, minutes } => world.ahead[node] = ms(minutes * 60_000),
            }
        }
        recover(&mut world);
        check_calls(&world, &methods);
        for key in 0..KEYS {
            assert!(matches!(world.call(key, &push(0)), Response::Reply(_)));
        }
        for key in 0..KEYS {
            world.ask(key, Action::Delete);
        }
        world.pass(1_000);
        assert!(world.store.rows.keys().all(|(_, row)| row[0] == 1), "only keys outlast a deletion");
        (0..NODES).for_each(|node| world.input(node, Input::Stop));
        world.pass(2_000);
        assert_eq!(world.alive, 0, "a value or an effect was dropped within the machine");
        assert_eq!(world.report(), Report::default());
    }
}
