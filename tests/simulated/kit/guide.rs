//! The simulations that the README and the guide show, and their pictures.
//!
//! `ORDU_BLESS=1 cargo test -p ordu-simulated-tests pictures` draws the pictures again.

use std::collections::BTreeMap;
use std::time::Duration;

use ordu::Context;
use ordu_sim::{Fake, Simulation};
use serde::{Deserialize, Serialize};

const SECOND: Duration = Duration::from_secs(1);

#[derive(Default, Serialize, Deserialize, ordu::Merge)]
struct Lobby(ordu::merge::Set<String>);

#[ordu::child(kind = "lobby")]
impl Lobby {
    fn enter(&mut self, player: String) {
        self.0.insert(player);
    }

    fn players(&self) -> Vec<String> {
        self.0.iter().cloned().collect()
    }
}

#[test]
fn lobby_runs_on_both_sides_and_merges() {
    let simulation = Simulation::new(3).child::<Lobby>(|_| ()).script(async |cluster| {
        let [a, b, c] = cluster.nodes();
        let lobby = a.supervisor().ensure::<Lobby>("eu", ()).await?;
        cluster.sleep(2 * SECOND).await;

        cluster.partition(&[&a], &[&b, &c]);
        cluster.sleep(10 * SECOND).await;
        lobby.enter("ann".into()).await?;
        b.supervisor().get::<Lobby>("eu").enter("bob".into()).await?;
        assert_eq!(cluster.running("eu").len(), 2);

        cluster.heal();
        cluster.wait_converged().await;
        assert_eq!(lobby.players().await?, ["ann", "bob"]);
        Ok(())
    });
    simulation.run();
}

#[test]
fn lobby_survives_random_faults() {
    let simulation = Simulation::new(3).child::<Lobby>(|_| ()).client(SECOND, async |client| {
        let lobby = client.node().supervisor().ensure::<Lobby>("eu", ()).await?;
        // The id is new each time the client runs.
        Ok(lobby.enter(client.id()).await?)
    });
    simulation.run();
}

/// A mail service. It counts the copies of each statement.
#[derive(Clone, Default, PartialEq)]
struct Mail(BTreeMap<u32, u32>);

#[derive(Default, Serialize, Deserialize)]
struct Statements {
    is_sent: bool,
}

#[ordu::child(kind = "statements", env = Fake<Mail>)]
impl Statements {
    #[ordu(start)]
    fn start(&mut self, cx: &mut Context<Self>) {
        cx.send_every(10 * SECOND, cx.handle().tick());
    }

    async fn tick(&mut self, cx: &mut Context<Self>) {
        if !self.is_sent {
            // The closure is what the service does when the request reaches it.
            let request = cx.env().call("mail statement 7", |it| *it.0.entry(7).or_default() += 1);
            self.is_sent = request.await.is_ok();
        }
    }

    #[ordu(merge)]
    fn merge(&mut self, other: Self) {
        self.is_sent |= other.is_sent;
    }
}

/// Replaces a picture of the guide if `ORDU_BLESS` is set. Timings may change, so nothing compares.
fn publish(name: &str, picture: &str) {
    assert!(picture.contains(">merge<") && picture.contains(">runs twice<"), "{picture}");
    if std::env::var_os("ORDU_BLESS").is_some() {
        let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/src/images");
        std::fs::write(format!("{folder}/{name}.svg"), picture).unwrap();
    }
}

#[test]
fn pictures_show_a_duplicate() {
    let simulation = Simulation::new(3).child::<Statements>(|testbed| testbed.fake::<Mail>());
    let simulation = simulation.script(async |cluster| {
        let [a, b, c] = cluster.nodes();
        a.supervisor().ensure::<Statements>("statements", ()).await?;
        cluster.sleep(2 * SECOND).await;
        cluster.partition(&[&a], &[&b, &c]);
        cluster.sleep(19 * SECOND).await;
        Ok(())
    });
    let failure = simulation.check().expect_err("both copies mail the statement");
    println!("{failure}");
    publish("statements", failure.timeline().unwrap());

    // The replay of a seed writes its timeline even if it passes.
    let mut replay = std::process::Command::new(std::env::current_exe().unwrap());
    replay.args(["--exact", "kit::guide::lobby_runs_on_both_sides_and_merges"]);
    let output = String::from_utf8(replay.env("ORDU_SEED", "0").output().unwrap().stderr).unwrap();
    let path = output.lines().find_map(|line| line.strip_prefix("timeline: file://"));
    publish("partition", &std::fs::read_to_string(path.expect(&output)).unwrap());
}
