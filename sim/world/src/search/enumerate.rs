//! Lists the plans with every fault at each message of a protocol.

use crate::base::network::tampering::{Tamper, TamperedMessage};
use crate::plan::{Plan, Profile, Protocol};
use crate::run::run;

/// The time for the faults to take effect, in milliseconds.
const AFTER_MS: u64 = 12_000;

impl Protocol {
    /// Returns every plan with a fault at one message, and with `pairs` also every plan with faults
    /// at two.
    ///
    /// Runs the protocol once to count its messages.
    pub fn plans(self, seed: u64, pairs: bool) -> Vec<Plan> {
        let base = self.plan(seed);
        let messages = run(&base).tally.messages;
        let each = |message| Tamper::ALL.map(|how| TamperedMessage { message, how });
        let singles: Vec<TamperedMessage> = (0..messages).flat_map(each).collect();
        let mut plans: Vec<Plan> = singles.iter().map(|&one| tampered(&base, vec![one])).collect();
        if pairs {
            for (place, &first) in singles.iter().enumerate() {
                let later = singles[place + 1..].iter().filter(|next| next.message > first.message);
                plans.extend(later.map(|&second| tampered(&base, vec![first, second])));
            }
        }
        plans
    }
}

fn tampered(base: &Plan, tampers: Vec<TamperedMessage>) -> Plan {
    let ends_ms = base.ends_ms + AFTER_MS;
    Plan { profile: Profile::Full, tampers, ends_ms, ..base.clone() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::verdict::Verdict;

    #[test]
    fn protocol_plans_are_complete_and_valid() {
        for protocol in Protocol::ALL {
            assert_eq!(protocol.to_string().parse(), Ok(protocol));
            let singles = protocol.plans(0, false);
            let pairs = protocol.plans(0, true);
            assert!(singles.len() >= 6 * 4, "{protocol} has {} plans", singles.len());
            let messages = singles.len() / 6;
            let both = 36 * messages * (messages - 1) / 2;
            assert_eq!(pairs.len(), singles.len() + both, "{protocol}");
            assert!(singles.iter().all(|plan| plan.check().is_ok()));
        }
    }

    #[test]
    fn single_child_moves() {
        let (_, world) = crate::run::run_watched(&Protocol::OneMove.plan(0), None);
        assert_eq!(world.runs()[0].host, ordu_sim::N3);
    }

    #[test]
    fn message_faults_take_effect() {
        let plans = Protocol::Start.plans(0, false);
        let of = |how| plans.iter().find(|plan| plan.tampers[0].how == how).unwrap();
        let incarnations = |how| run(of(how)).tally.incarnations;
        assert_eq!(incarnations(Tamper::Lose), 3);
        assert_eq!(incarnations(Tamper::KillSender), 4, "the sender restarts at the end");
        assert_eq!(incarnations(Tamper::KillReceiver), 4);
        assert!(run(of(Tamper::Cut)).tally.downs == 0, "the third node still reaches both");
        assert_eq!(run(of(Tamper::Repeat)).verdict, Verdict::Passed);
    }
}
