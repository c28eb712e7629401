//! Runs the conformance suite over real TCP. `obligations.rs` runs it on virtual time.

mod planted;

use std::thread;

use embedding::shell::Shell;
use embedding::{on_smol, on_threads, random_seed};
use ordu_conformance::{ContractViolation, check_tcp};
use ordu_core::driver::Access;

use crate::planted::mistakes::{MISTAKES, Mistake};
use crate::planted::suite_app::{SuiteApp, access};

#[test]
fn shell_on_threads_keeps_the_contract() -> Result<(), ContractViolation> {
    check_tcp(|config, listener, app| {
        let shell = Shell::new(config, access(), random_seed(), SuiteApp(app))
            .expect("the configuration is valid");
        let node = on_threads::Node::spawn(shell, listener);
        move |request, caller| node.request(request, caller)
    })
}

#[test]
fn shell_on_smol_keeps_the_contract() -> Result<(), ContractViolation> {
    check_tcp(|config, listener, app| {
        let shell = Shell::new(config, access(), random_seed(), SuiteApp(app))
            .expect("the configuration is valid");
        let node = on_smol::Node::spawn(shell, listener.try_into().unwrap());
        move |request, caller| node.request(request, caller)
    })
}

#[test]
fn each_mistake_on_threads_fails_with_its_obligation() {
    let check = |mistake: Mistake| {
        check_tcp(|config, listener, app| {
            // If all these clusters encrypted their long messages at once, their ticks would be
            // late.
            let access = Access::unauthenticated("test");
            let shell = planted::shell::Shell::new(
                mistake.plant(config),
                access,
                random_seed(),
                SuiteApp(app),
            )
            .unwrap();
            let node = planted::on_threads::Node::spawn(shell, listener);
            move |request, caller| node.request(request, caller)
        })
    };
    // The suite mostly waits, so all mistakes can run at once.
    thread::scope(|scope| {
        for (mistake, obligation) in MISTAKES {
            scope.spawn(move || {
                let missed = check(mistake).expect_err(&format!("{mistake:?} must fail"));
                eprintln!("{mistake:?}: {missed}");
                assert_eq!(missed.obligation(), obligation, "{mistake:?}");
            });
        }
    });
}
