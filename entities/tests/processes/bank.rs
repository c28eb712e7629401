//! The bank of the simulation on both stores, also through a restore and a copy of its store.

use std::fs;
use std::future::ready;
use std::path::Path;

use ordu::admin::copy_store;
use ordu::store::Store;
use ordu_entity_tests::books::{Turnover, violations};
use ordu_shards::CallRole;
use ordu_store_postgres::Postgres;
use ordu_store_raft::Backup;

use crate::harness::{now, runtime};
use crate::node::Request;
use crate::{Fault, Run, SHARDS, assert_passed, clear, faults, run_all, tell};

const COPY_SHARDS: u32 = SHARDS - 2;

#[test]
fn accounts_settle_all() {
    check(true);
}

#[test]
fn accounts_settle_all_on_their_own_disks() {
    check(false);
}

fn check(has_server: bool) {
    let faults = [&[Fault::Restore, Fault::Copy], faults(has_server)].concat();
    let runs = run_all("run_bank", 100, has_server, &faults, |run, fault, seed| {
        let entries = run.record(fault, &Request::Rush).entries;
        assert_eq!(violations(&entries), [""; 0], "{fault:?}, seed {seed}");
        entries
    });
    for ((fault, size), runs) in &runs {
        let mut turnover = Turnover::default();
        runs.iter().flatten().for_each(|entries| turnover.add(entries));
        println!("{fault:?}, {size} nodes: {} runs, {turnover:?}", runs.iter().flatten().count());
    }
    assert_passed(runs);
}

impl Run<'_> {
    pub(super) fn restore(&self, hosts: &[usize]) {
        let began = now();
        let path = self.folder.join("backup");
        match self.server {
            Some(server) => drop(server.run("pg_dump", &["--format=custom", "--file=backup"])),
            None => tell(self.nodes.lock().unwrap().first(), &Request::BackUp(path.clone())),
        }
        self.pass(500..2_000);
        self.kill_during(hosts, || {
            *self.undone.lock().unwrap() = began..now();
            runtime(1).block_on(async {
                if let Some(server) = self.server {
                    clear(server);
                    server.run("pg_restore", &["--dbname=postgres", "--schema=public", "backup"]);
                    assert_backlog(&Postgres::new(server.url())).await;
                } else {
                    self.restore_disks(&path).await;
                }
            });
        });
    }

    pub(super) fn copy(&self, hosts: &[usize]) {
        let path = self.folder.join("copy");
        // No node runs, so the copy need not watch its source.
        let copy = async |from: &dyn Store, to: &dyn Store| {
            assert_backlog(from).await;
            copy_store(from, to, Some(COPY_SHARDS), |_| ready(())).await.unwrap();
        };
        let work = async {
            let target = Backup::create(&path).await.unwrap();
            if let Some(server) = self.server {
                copy(&Postgres::new(server.url()), &target).await;
                clear(server);
                copy(&target, &Postgres::new(server.url())).await;
                target.close().await;
            } else {
                let disks = Vec::from_iter(hosts.iter().map(|host| self.disk(*host)));
                let recovered = self.folder.join("recovered");
                Backup::recover(&disks, &recovered).await.unwrap();
                let source = Backup::open(&recovered).await.unwrap();
                copy(&source, &target).await;
                source.close().await;
                target.close().await;
                self.restore_disks(&path).await;
            }
        };
        *self.shards.lock().unwrap() = COPY_SHARDS;
        self.kill_during(hosts, || runtime(1).block_on(work));
    }

    async fn restore_disks(&self, path: &Path) {
        let backup = Backup::open(path).await.unwrap();
        assert_backlog(&backup).await;
        backup.close().await;
        (0..self.network.ips.len()).for_each(|host| fs::remove_dir_all(self.disk(host)).unwrap());
        Backup::restore(path, self.disk(0)).await.unwrap();
    }
}

/// Beside the records, only the rows of messages and jobs have a due time.
async fn assert_backlog(store: &dyn Store) {
    let mut waiting = 0;
    let mut after = None;
    loop {
        let mut page = store.export(after.as_ref(), 1_000).await.unwrap();
        waiting += page.iter().filter(|(id, _)| CallRole::of(&id.row).is_some()).count();
        let Some((last, _)) = page.pop() else { break };
        after = Some(last);
    }
    assert!(0 < waiting, "no message waits in the store");
}
