//! User conflict rules: valid rules select the winner, and invalid rules are detected.

use std::cmp::Ordering;

use ordu_core::resolution::{ConflictRule, Contender, Precedence, Rule};

use crate::*;

const NAME: &str = "game/7";
const LONG: Duration = secs(30);

type Compare = fn(&Contender<'_>, &Contender<'_>) -> Ordering;

struct UserRule(Compare);

impl ConflictRule for UserRule {
    fn name(&self) -> &str {
        "user/1"
    }

    fn compare(&self, a: &Contender<'_>, b: &Contender<'_>) -> Ordering {
        self.0(a, b)
    }
}

const MOST_SEATS: UserRule = UserRule(|a, b| b.precedence.cmp(a.precedence));
const FEWEST_SEATS: UserRule = UserRule(|a, b| a.precedence.cmp(b.precedence));

/// Prefers the process that took over from a node that was declared dead.
const LATEST_TAKEOVER: UserRule = UserRule(|a, b| b.takeovers.cmp(&a.takeovers));

/// An invalid rule: each contender loses to the other.
const CONTRADICTORY: UserRule = UserRule(|_, _| Ordering::Greater);

/// Each side of the split prefers its own game, so neither of the two games stops.
#[test]
fn node_dependent_rule_is_detected() {
    for seed in seeds(10) {
        let builder = World::builder(seed, 3).configure(|host, config| {
            config.rule = Rule::from(if host == N3 { FEWEST_SEATS } else { MOST_SEATS });
        });
        assert_panics("S11: ", || _ = winning_seats_after_split(builder));
    }
}

fn game_host(world: &World) -> Host {
    home(world, ChildId::of_name(&name(NAME)))
}

/// Starts two games of one name on the sides of a split, the smaller one first. Returns the number
/// of seats of the winner.
fn winning_seats_after_split(builder: WorldBuilder) -> u8 {
    let mut world = builder.joined();
    world.partition(&[N1, N2], &[N3]);
    let game = |seats: u8| {
        let precedence =
            Precedence::new([seats].as_slice()).expect("one byte is a valid precedence");
        ChildSpec { precedence, ..named("ok", NAME) }
    };
    world.run_for(LONG);
    let small = world.start_child(N3, game(2)).expect("the game starts").process;
    world.run_for(secs(1));
    let large = world.start_child(N1, game(8)).expect("the game starts").process;
    world.run_for(secs(1));

    world.heal();
    world.run_for(LONG);
    world.run_until_converged(LONG);
    game_host(&world);
    match (world.runs_process(&small), world.runs_process(&large)) {
        (true, false) => 2,
        (false, true) => 8,
        both => panic!("expected one running game, found {both:?}"),
    }
}

#[test]
fn rule_selects_game_with_most_seats() {
    for seed in seeds(10) {
        let seats = |rule| winning_seats_after_split(World::builder(seed, 3).conflict_rule(rule));
        assert_eq!(seats(Rule::oldest()), 2, "seed {seed}");
        assert_eq!(seats(Rule::newest()), 8, "seed {seed}");
        assert_eq!(seats(Rule::from(MOST_SEATS)), 8, "seed {seed}");
        assert_eq!(seats(Rule::from(CONTRADICTORY)), 2, "seed {seed}");
    }
}

#[test]
fn rule_can_prefer_the_takeover() {
    for seed in seeds(10) {
        for (rule, stays) in [(Rule::oldest(), true), (Rule::from(LATEST_TAKEOVER), false)] {
            let mut world = World::builder(seed, 3).conflict_rule(rule).joined();
            world.start_child(N1, named("ok", NAME)).unwrap();
            world.run_until_converged(LONG);
            let alone = game_host(&world);
            isolate(&mut world, alone);
            world.run_for(LONG);

            world.heal();
            world.run_for(LONG);
            world.run_until_converged(LONG);
            assert_eq!(game_host(&world) == alone, stays);
        }
    }
}
