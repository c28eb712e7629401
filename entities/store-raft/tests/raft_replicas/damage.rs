//! Random damage to the files of running replicas. `ORDU_DAMAGES` sets how many are tried.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use ordu::internal::store::{Due, DueQuery, Embedded, Read, Row, RowId, RowRange, Selection};
use ordu::store::{Store, StoreError, StoreErrorKind};
use ordu::{Blob, Node, WallTime};
use ordu_store_raft::{Backup, Raft};
use tempfile::TempDir;
use tokio::time::sleep;

use crate::cluster::{Counter, KEYS, NAMES, Network, add, degradation};
use crate::raw::{
    Random, Writer, closed, copy_with, export, files, id, persist, setting, shard, size, tables,
};

const ENTITIES: u8 = 8;
const ROWS: u8 = 24;

/// Larger files are old segments, which only hold the ballast. All trials share them.
const DAMAGED_BYTES_MAX: u64 = 1 << 20;

type Content = BTreeMap<RowId, Row>;

/// Replaces or removes one row in `version`, so that older files have outdated rows.
async fn write_version(raft: &Raft, version: u8, content: &mut Content) {
    let mut writer = Writer::open(raft).await;
    for entity in 0..ENTITIES {
        let mut writes = Vec::new();
        for number in (0..ROWS).step_by(version.into()) {
            let id = if number == 0 { id(entity, "") } else { id(entity, [number]) };
            let is_removed = 2 < version && number == 2 * version;
            let due =
                (number == 1).then(|| Due { queue: 1, at: WallTime::from_millis(entity.into()) });
            let bytes = [entity, number, version].repeat(150).into();
            let row = (!is_removed).then_some(Row { bytes, due, is_listed: number == 0 });
            match &row {
                Some(row) => content.insert(id.clone(), row.clone()),
                None => content.remove(&id),
            };
            writes.push((id, row));
        }
        writer.commit(writes).await;
    }
}

/// Fills the log with removals of absent rows, until each replica has made a checkpoint.
async fn force_checkpoint(raft: &Raft, root: &Path) {
    let before = ["a", "b", "c"].map(|name| (name, tables(&root.join(name))));
    let mut writer = Writer::open(raft).await;
    let ballast = |number: u32| (id(ENTITIES, number.to_be_bytes().repeat(256)), None);
    for _ in 0..15 {
        writer.commit((0..1_000).map(ballast).collect()).await;
    }
    while before.iter().any(|(name, old)| tables(&root.join(name)) == *old) {
        sleep(Duration::from_millis(50)).await;
    }
}

async fn start(network: &Network, root: &Path, name: &str) -> (Node, Raft) {
    let raft = Raft::new(root.join(name)).replicas(NAMES[..3].to_vec());
    let builder = network.builder(name, &["a", "b"], raft.clone()).entity::<Counter>(());
    (builder.start().await.unwrap(), raft)
}

async fn stop(root: &Path, nodes: &[(Node, Raft)]) {
    for (node, _) in nodes {
        node.abort().await;
        closed(&root.join(node.id().as_str())).await;
    }
}

/// Three stopped replicas with rows in two checkpoints and in the log. `c` lacks the last entries.
struct Template {
    root: TempDir,
    content: Content,
}

impl Template {
    async fn new() -> Self {
        let root = TempDir::new().unwrap();
        let network = Network::at(1);
        let mut nodes = Vec::new();
        for name in &NAMES[..3] {
            nodes.push(start(&network, root.path(), name).await);
        }
        let (node, raft) = &nodes[0];
        let mut content = Content::new();
        for version in 1..=2 {
            add(node, version.into()).await;
            write_version(raft, version, &mut content).await;
            force_checkpoint(raft, root.path()).await;
        }
        stop(root.path(), &nodes).await;

        // A start begins a new segment.
        let network = Network::at(1);
        let nodes =
            [start(&network, root.path(), "a").await, start(&network, root.path(), "b").await];
        add(&nodes[0].0, 3).await;
        write_version(&nodes[0].1, 3, &mut content).await;
        stop(root.path(), &nodes).await;
        Self { root, content }
    }

    /// Starts `a` and `b` on copies, with empty caches. Returns them with the leader first.
    async fn start(&self, network: &Network, root: &Path) -> (Vec<(Node, Raft)>, Content) {
        copy_with(self.root.path(), root, |file, new| {
            if DAMAGED_BYTES_MAX < size(file) {
                fs::hard_link(file, new).unwrap();
            } else {
                fs::copy(file, new).unwrap();
            }
        });
        let mut nodes = vec![start(network, root, "a").await, start(network, root, "b").await];
        let mut content = self.content.clone();
        write_version(&nodes[0].1, 5, &mut content).await;
        let leader = persist(async || nodes[0].1.status().await).await.leader;
        nodes.sort_by_key(|(node, _)| *node.id() != leader);
        (nodes, content)
    }
}

/// Chooses a file with rows, a segment, or one of the small files.
fn choose_file(directory: &Path, random: &mut Random) -> PathBuf {
    let mut all = files(directory);
    all.retain(|file| (1..=DAMAGED_BYTES_MAX).contains(&size(file)));
    let tables = tables(directory);
    let is_segment = |file: &PathBuf| file.to_string_lossy().contains("segment-");
    match random.below(4) {
        0 => all.retain(is_segment),
        1 => all.retain(|file| !is_segment(file) && !tables.contains(file)),
        _ => all.retain(|file| tables.contains(file)),
    }
    all.swap_remove(random.below(all.len() as u64) as usize)
}

/// Returns what was done. It spares the zeros at the end of a segment, which mean nothing.
fn damage(path: &Path, random: &mut Random) -> std::io::Result<String> {
    let bytes = fs::read(path)?;
    let length = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0) as u64 + 1;
    let at = random.below(length);
    let mut file = fs::File::options().write(true).open(path)?;
    let what = match random.below(3) {
        0 => {
            file.seek(SeekFrom::Start(at))?;
            file.write_all(&[bytes[at as usize] ^ (1 << random.below(8))])?;
            "a flipped bit"
        }
        1 => {
            let block = [512, 4_096][random.below(2) as usize];
            let start = file.seek(SeekFrom::Start(at / block * block))?;
            file.write_all(&vec![0; block.min(bytes.len() as u64 - start) as usize])?;
            "a zeroed block"
        }
        _ => {
            file.set_len(at)?;
            "a truncation"
        }
    };
    Ok(format!("{what} at {at} of {}", path.display()))
}

/// Reads all rows in each way. An error is allowed, but no other result than `content`.
async fn check(store: &dyn Store, content: &Content, what: &str) -> Result<(), StoreError> {
    for entity in 0..ENTITIES {
        let key = id(entity, "").key;
        let own = content.iter().filter(|(id, _)| id.key == key);
        let rows = Vec::from_iter(own.map(|(id, row)| (id.row.clone(), row.bytes.clone())));
        let read = |rows| Read { shard: shard(), key: key.clone(), rows };
        let range = RowRange { start: Blob::default(), end: [ROWS].into() };
        let falling =
            store.read(&[read(Selection::Range { range, is_reversed: true, limit: 99 })]).await?;
        assert!(falling[0].rows.iter().rev().eq(&rows), "a range is wrong after {what}");
        let singles = Vec::from_iter(rows.iter().map(|(row, _)| read(Selection::One(row.clone()))));
        let singles = store.read(&singles).await?.into_iter().flat_map(|page| page.rows);
        assert!(singles.eq(rows), "a row is wrong after {what}");
    }
    let until = Due { queue: 1, at: WallTime::from_millis(99) };
    let due = store.due(&[DueQuery { shard: shard(), after: None, until, limit: 99 }]).await?;
    assert_eq!(due[0].len(), ENTITIES.into(), "a timer is lost after {what}");
    for (kind, count) in [("raw", ENTITIES.into()), ("counter", KEYS as usize)] {
        assert_eq!(store.scan(kind, None, 99).await?.len(), count, "{kind} is wrong after {what}");
    }
    assert!(export(store).await? == *content, "the export is wrong after {what}");
    Ok(())
}

async fn check_backup(path: &Path, content: &Content, what: &str) {
    let backup = Backup::open(path).await.unwrap();
    check(&backup, content, &format!("{what}, in {}", path.display())).await.unwrap();
    backup.close().await;
}

fn set_aside(directory: &Path) -> Option<PathBuf> {
    let mut entries = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    entries.find(|path| path.join("store").exists())
}

#[derive(Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Outcome {
    NoticedWhileRunning,
    NoticedAfterwards,
    /// No sound value has depended on the damaged bytes.
    Harmless,
}

async fn trial(template: &Template, seed: u64) -> Outcome {
    let mut random = Random::new(seed);
    let root = TempDir::new().unwrap();
    let root = root.path();
    let network = Network::at(1);
    let (mut nodes, content) = template.start(&network, root).await;
    let victim = usize::from(random.below(5) == 0);
    let victim_name = nodes[victim].0.id().to_string();
    let what = loop {
        // The replica can remove the file first.
        if let Ok(what) = damage(&choose_file(&root.join(&victim_name), &mut random), &mut random) {
            break format!("{what} (seed {seed})");
        }
    };

    // `c` gets entries of the log, and `d` a snapshot. Any of the three uses can come first.
    nodes.push(start(&network, root, "c").await);
    nodes.push(start(&network, root, "d").await);
    let (node, raft) = &nodes[1 - victim];
    let first = random.below(3);
    for step in first..first + 3 {
        match step % 3 {
            0 => persist(async || check(raft, &content, &what).await).await,
            1 => drop(persist(async || raft.backup(root.join("backup")).await).await),
            _ => persist(async || raft.add_replica("d").await).await,
        }
    }
    for key in 0..KEYS {
        let count =
            node.entity::<Counter>(key.to_string()).count().timeout(Duration::from_secs(60));
        assert_eq!(count.await, Ok(3), "after {what}");
    }
    nodes[2].0.wait_ready().timeout(Duration::from_secs(60)).await.unwrap();
    let has_noticed = nodes[victim].1.problems().iter().any(|text| text.contains("damaged"));
    stop(root, &nodes).await;

    check_backup(&root.join("backup"), &content, &what).await;
    let mut outcome = Outcome::Harmless;
    // Each of these has confirmed all writes. So it must have them, or report the damage.
    for name in ["c", "d", &victim_name] {
        let path = root.join(format!("recovered {name}"));
        // A refill may have been under way, so look at the files that it has replaced.
        let directory = set_aside(&root.join(name)).unwrap_or(root.join(name));
        match Backup::recover(&[directory], &path).await {
            Ok(_) => check_backup(&path, &content, &what).await,
            Err(error) => {
                let is_damage = error.kind() == StoreErrorKind::Damaged;
                assert!(is_damage && name == victim_name, "{error} after {what}");
                outcome = Outcome::NoticedAfterwards;
            }
        }
    }
    if has_noticed { Outcome::NoticedWhileRunning } else { outcome }
}

/// The leader loses half of each file with rows.
async fn damaged_leader_is_refilled(template: &Template) {
    let root = TempDir::new().unwrap();
    let network = Network::at(1);
    let (mut nodes, content) = template.start(&network, root.path()).await;
    for table in tables(&root.path().join(nodes[0].0.id().as_str())) {
        let middle = size(&table) / 2;
        fs::File::options().write(true).open(table).unwrap().set_len(middle).unwrap();
    }
    assert!(check(&nodes[1].1, &content, "the cut").await.is_err(), "one replica is no majority");
    let health = degradation(&nodes[0].0).await;
    assert!(health.contains("it is damaged"), "{health}");

    nodes.push(start(&network, root.path(), "c").await);
    persist(async || check(&nodes[0].1, &content, "the cut").await).await;
    add(&nodes[0].0, 4).await;
    // If it has reopened its files in the meantime, the erasure finds the damage again.
    let directory = root.path().join(nodes[0].0.id().as_str());
    let erase = async || nodes[1].1.erase().await;
    let old_files = persist(async || {
        let error = erase().await.expect_err("the damaged files keep their data");
        set_aside(&directory).ok_or(error)
    })
    .await;
    persist(async || nodes[1].1.add_replica(nodes[0].0.id().as_str()).await).await;
    assert!(erase().await.is_err());
    fs::remove_dir_all(old_files).unwrap();
    persist(erase).await;
    stop(root.path(), &nodes).await;
}

#[tokio::test]
async fn damage_spreads_no_wrong_value() {
    let template = Template::new().await;
    damaged_leader_is_refilled(&template).await;
    let first = setting("ORDU_SEED_BASE", 0);
    let seeds = stream::iter(first..first + setting("ORDU_DAMAGES", 4));
    let mut trials = seeds.map(|seed| trial(&template, seed)).buffer_unordered(2);
    let mut counts = BTreeMap::<Outcome, u32>::new();
    while let Some(outcome) = trials.next().await {
        *counts.entry(outcome).or_default() += 1;
    }
    eprintln!("{counts:?}");
}

#[tokio::test]
async fn only_replica_serves_its_sound_rows_after_an_erasure_has_found_damage() {
    let root = TempDir::new().unwrap();
    let raft = Raft::new(&root);
    let _node = Network::at(1).builder("a", &[], raft.clone()).start().await.unwrap();
    let mut writer = Writer::open(&raft).await;
    let row = Some(Row::plain([7; 100_000].into()));
    writer.commit(vec![(id(0, ""), row.clone()), (id(1, ""), row)]).await;
    persist(async || raft.erase().await).await;
    let table = tables(root.path()).pop().unwrap();
    let mut file = fs::File::options().write(true).open(table).unwrap();
    file.seek(SeekFrom::Start(150_000)).and_then(|_| file.write_all(b"damage")).unwrap();

    let is_explained = |error: &StoreError| error.to_string().contains("keep damaged files");
    persist(async || {
        let error = raft.erase().await.unwrap_err();
        if is_explained(&error) { Ok(()) } else { Err(error) }
    })
    .await;
    assert!(raft.problems().iter().any(|text| text.contains("serves its intact rows")));
    let read = [Read::record(shard(), id(0, "").key)];
    assert_eq!(persist(async || raft.read(&read).await).await[0].rows.len(), 1);
}
