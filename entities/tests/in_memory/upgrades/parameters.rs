//! An entity never runs a call without an argument that has a value.

use std::time::Duration;

use ordu::{Node, Turn};
use serde::{Deserialize, Serialize};

use crate::harness::{Rig, pass, started};

#[derive(Default, Serialize, Deserialize)]
struct OldAccount(i64);

#[ordu::entity(kind = "account")]
impl OldAccount {
    fn withdraw(&mut self, amount: i64) {
        self.0 -= amount;
    }

    fn balance(&self) -> i64 {
        self.0
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Account(i64);

#[ordu::entity(kind = "account")]
impl Account {
    #[ordu(ignorable = ["source"])]
    fn withdraw(&mut self, amount: i64, #[serde(default)] dry_run: bool, _source: Option<String>) {
        if !dry_run {
            self.0 -= amount;
        }
    }

    fn withdraw_later(&mut self, amount: i64, dry_run: bool, cx: &mut Turn<Self>) {
        let call = cx.handle().withdraw(amount, dry_run, Some("timer".into()));
        cx.set_timer(&amount.to_string(), Duration::from_secs(60), call);
    }

    fn balance(&self) -> i64 {
        self.0
    }
}

async fn old(rig: &Rig) -> Node {
    started(rig.store_node("old").entity::<OldAccount>(())).await
}

#[tokio::test(start_paused = true)]
async fn old_code_refuses_a_call_with_a_value_that_it_would_drop() {
    let rig = Rig::new();
    let _old = old(&rig).await;
    let new = started(rig.store_node("new").seeds(["old"])).await;
    let account = new.entity::<Account>("ann");
    let harmless = account.withdraw(1, false, Some("web".into()));
    assert!(harmless.is_deployed());
    harmless.await.unwrap();

    let dry_run = account.withdraw(100, true, None);
    assert!(!dry_run.is_deployed());
    let error = dry_run.await.unwrap_err();
    assert!(error.is_safe_to_retry() && error.to_string().contains("`dry_run`"), "{error}");
    assert_eq!(account.balance().await, Ok(-1));
}

#[tokio::test(start_paused = true)]
async fn after_a_rollback_only_the_timer_with_such_a_value_waits() {
    let rig = Rig::new();
    let new = started(rig.store_node("new").entity::<Account>(())).await;
    new.entity::<Account>("ann").withdraw_later(1, false).await.unwrap();
    new.entity::<Account>("ann").withdraw_later(100, true).await.unwrap();
    new.leave().await.unwrap();

    let old = old(&rig).await;
    pass(120).await;
    assert_eq!(old.entity::<OldAccount>("ann").balance().await, Ok(-1));
    let calls = old.admin().entities("account").read("ann").await.unwrap().calls;
    assert_eq!(Vec::from_iter(calls.iter().map(|call| &call.name)), ["100"]);
}
