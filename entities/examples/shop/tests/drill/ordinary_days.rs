//! The shop with its default settings, and nothing worse than deploys and restarts.

use std::time::Instant;
use std::{env, fs};

use ordu_launcher::Signal::Terminate;
use serde_json::Value;

use crate::{ALL, CARTS, PROGRAM, SECOND, Shop, assert_level};

/// Every third minute begins with a deploy. The others must log nothing, and end without an alert.
/// Memory and disk take half an hour to reach their bounds, so only a run of an hour checks those.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "it reads /proc")]
fn ordinary_days_need_no_operator() {
    let minutes: usize = env::var("ORDU_DRILL_MINUTES").map_or(60, |text| text.parse().unwrap());
    let mut shop = Shop::with_settings(PROGRAM.into(), None, true);
    shop.articles = 10 * CARTS;
    let began = Instant::now();
    shop.restart(Terminate, &ALL);
    assert!(began.elapsed() < 10 * SECOND, "a restart of all takes {:?}", began.elapsed());

    let mut usages = Vec::new();
    let mut noise = String::new();
    for minute in 0..minutes {
        let is_deploy = minute % 3 == 0;
        // A restart hides a leak, so the first process runs through the last two thirds.
        let nodes = &ALL[usize::from(minutes / 3 <= minute)..];
        let log_before = fs::read_to_string(shop.log_file()).unwrap();
        let (usage, failed) = shop.spend_minute(&format!("minute {}", minute + 1), || {
            for node in nodes.iter().filter(|_| is_deploy) {
                let _closed = shop.in_service[*node].write();
                shop.restart(Terminate, &[*node]);
            }
        });
        usages.push(usage);
        assert_eq!(failed, 0);
        let log = fs::read_to_string(shop.log_file()).unwrap().split_off(log_before.len());
        eprintln!("   {} log lines", log.lines().count());
        if !is_deploy {
            noise += &log;
        }
        let health = shop.get(0, "ordu/api/health").unwrap();
        let health: Value = serde_json::from_str(&health).unwrap();
        assert_eq!(health["problems"], Value::Array(Vec::new()));
    }
    if 60 <= minutes {
        assert_level(&usages);
    }
    assert!(noise.is_empty(), "a healthy cluster has logged:\n{noise}");
}
