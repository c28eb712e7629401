//! A report and its timeline show the culprit, and its command replays the shortest run.

use std::collections::BTreeSet;
use std::process::Command;

use ordu::Context;
use ordu_sim::{Fake, Medium, N1, N2, RandomFault, SEED_VARIABLE};
use serde::{Deserialize, Serialize};

use crate::kit::children::{Mail, Statements, office, partition};
use crate::kit::scripts::{Lobby, lobbies};
use crate::kit::{SECOND, assert_contains, first_seed, under};

#[test]
fn report_tells_two_processes_apart_and_folds_their_polls() {
    let report = under(office::<Statements>(), partition()).check().unwrap_err().to_string();
    let callers =
        report.lines().filter_map(|line| line.split_once(" s  ")?.1.split_once(" calls Mail"));
    assert_eq!(BTreeSet::from_iter(callers.map(|(caller, _)| caller)).len(), 2, "{report}");
    let parts = [
        "child statements #2 on n",
        "starts in place of a process that seems lost",
        "stops, because it has lost a conflict",
        "merges the state {is_sent: true} of #",
        "more times until",
    ];
    assert_contains(&report, &parts);
    assert!(report.lines().count() < 40, "{report}");
}

#[test]
fn report_and_timeline_leave_out_fifty_bystanders() {
    let simulation =
        office::<Statements>().child::<Lobby>(|_| ()).client(SECOND / 10, async |client| {
            let name = format!("lobby/{}", client.below(50));
            client.node().supervisor().ensure::<Lobby>(name, ()).await?.enter(client.id()).await?;
            Ok(())
        });
    let simulation = under(simulation.duration(30 * SECOND), partition());
    let failure = simulation.without_shrinking().check().unwrap_err();
    let (report, timeline) = (failure.to_string(), failure.timeline().unwrap());
    assert_eq!(report.matches("Mail is changed by: mail statement 7").count(), 2, "{report}");
    assert!(!report.contains("lobby/") && !timeline.contains("lobby/"), "{report}");
    let parts =
        [">statements #1<", ">statements #2<", ">cut off from n2, n3<", ">50 more not shown<"];
    assert_contains(timeline, &parts);
    assert_contains(timeline, &[">failover<", ">merge<", ">runs twice<", ">the check fails at "]);
}

#[test]
fn passing_run_has_a_timeline_with_its_moves() {
    let path = format!("{}/timelines/deploy.svg", env!("CARGO_TARGET_TMPDIR"));
    let simulation = lobbies(7).script(async |cluster| {
        for number in 0..50 {
            let lobby =
                cluster.node(N1).supervisor().ensure::<Lobby>(format!("lobby/{number}"), ());
            lobby.await?.enter("ann".into()).await?;
        }
        for host in cluster.hosts() {
            cluster.sleep(3 * SECOND).await;
            cluster.deploy(host, 1).await;
        }
        cluster.freeze(N2);
        cluster.sleep(2 * SECOND).await;
        Ok(())
    });
    simulation.timeline(&path).run();
    let timeline = std::fs::read_to_string(path).unwrap();
    let title = format!(">Seed {} passes<", first_seed());
    assert_contains(&timeline, &[&title, ">move<", ">46 more not shown<", ">frozen<"]);
    assert!(!timeline.contains("<script") && !timeline.contains("href"));
}

/// Forgets in a crash that it has greeted.
#[derive(Default, Serialize, Deserialize)]
struct Greeter(bool);

#[ordu::child(kind = "greeter", env = Fake<Mail>)]
impl Greeter {
    #[ordu(start)]
    fn start(&mut self, cx: &mut Context<Self>) {
        cx.send_every(SECOND, cx.handle().greet());
    }

    async fn greet(&mut self, cx: &mut Context<Self>) {
        if !std::mem::replace(&mut self.0, true) {
            println!("printed by a process");
            tracing::info!(target: "shop", "logged by a process");
            _ = cx.env().call("greet", |mail| mail.add("hello")).await;
        }
    }

    fn ping(&self) {}
}

const MEDIUM_VARIABLE: &str = "MEDIUM";

#[test]
#[ignore = "`replay_runs_the_shortest_schedule_once_and_repeats_the_report` runs it"]
fn failing_simulation() {
    let Ok(medium) = std::env::var(MEDIUM_VARIABLE) else { return };
    let medium = Medium::ALL.into_iter().find(|it| format!("{it:?}") == medium).unwrap();
    let simulation = office::<Greeter>().client(2 * SECOND, async |client| {
        Ok(client.node().supervisor().get::<Greeter>("statements").ping().await?)
    });
    let simulation = simulation.medium(medium).faults([RandomFault::Crashes]);
    let failure =
        simulation.duration(20 * SECOND).tokio_tick(10 * SECOND).seeds(20).check().unwrap_err();
    println!("<report>{failure}\n{}</report>", failure.timeline().unwrap());
}

/// Returns the output of `failing_simulation` before its report, and that report.
fn run_in_a_process(medium: Medium, seed: Option<&str>) -> (String, String) {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", "kit::reports::failing_simulation", "--ignored", "--nocapture"]);
    command.env_clear().env(MEDIUM_VARIABLE, format!("{medium:?}"));
    let output = command.envs(seed.map(|seed| (SEED_VARIABLE, seed))).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let output = String::from_utf8(output.stdout).unwrap();
    let (log, rest) = output.split_once("<report>").unwrap();
    (log.to_owned(), rest.split_once("</report>").unwrap().0.to_owned())
}

#[test]
fn replay_runs_the_shortest_schedule_once_and_repeats_the_report() {
    for medium in Medium::ALL {
        let (_, report) = run_in_a_process(medium, None);
        assert_contains(&report, &["The shortest schedule found"]);
        let seed = report.split_once("ORDU_SEED=").unwrap().1.split_once(' ').unwrap().0;
        let (log, again) = run_in_a_process(medium, Some(seed));
        assert_eq!(again, report);
        assert_eq!(log.matches("printed by a process").count(), 2, "{log}");
        let lines = Vec::from_iter(log.lines().filter(|line| line.contains("logged by a process")));
        assert_eq!(lines.len(), 2, "{log}");
        for line in &lines {
            let (time, rest) = line.split_once(" s  ").unwrap();
            let time = time.rsplit(' ').next().unwrap();
            let is_its_event = |event: &str| {
                event.contains(&format!(" {time} s  "))
                    && event.contains(&format!("on {}", &rest[..2]))
            };
            assert!(report.lines().any(is_its_event), "{line}\n{report}");
        }

        // A seed alone has to search again, but logs only the shortest run.
        let (log, again) = run_in_a_process(medium, seed.split('/').next());
        assert_eq!((again, log.matches("logged by a process").count()), (report, 2));
    }
}
