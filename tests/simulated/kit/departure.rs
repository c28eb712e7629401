//! `children_recover()` finds a child that a failed request keeps from ending with its users.

use std::error::Error;

use ordu::{Context, Node, Restart};
use ordu_sim::{Client, Fake, Outsider, RandomFault, Simulation, children_recover};
use serde::{Deserialize, Serialize};
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

use crate::harness::assert_contains;
use crate::kit::SECOND;

type Outcome = Result<(), Box<dyn Error>>;

#[derive(Clone, Default, PartialEq)]
struct Storage;

/// Saves itself and ends when its last reader has gone.
#[derive(Serialize, Deserialize)]
struct Document {
    readers: u32,
    retries: bool,
}

#[ordu::child(kind = "document", env = Fake<Storage>)]
impl Document {
    fn new(retries: bool) -> Self {
        Self { readers: 0, retries }
    }

    fn open(&mut self) {
        self.readers += 1;
    }

    fn close(&mut self, cx: &mut Context<Self>) {
        self.readers -= 1;
        cx.send_after(SECOND, cx.handle().unload());
    }

    async fn unload(&self, cx: &mut Context<Self>) {
        if 0 < self.readers {
            return;
        }
        if matches!(timeout(SECOND, cx.env().call("save", |_| ())).await, Ok(Ok(()))) {
            cx.stop();
        } else if self.retries {
            cx.send_after(SECOND, cx.handle().unload());
        }
    }
}

async fn serve(client: Client, retries: bool) -> Outcome {
    let supervisor = client.node().supervisor();
    // One document has ended before the users leave, and one is meant to stay.
    let draft = supervisor.ensure::<Document>(client.id(), retries).await?;
    draft.as_handle().terminate().await?;
    supervisor.ensure::<Document>("template", retries).await?;
    let listener = TcpListener::bind("0.0.0.0:80").await?;
    loop {
        let (socket, _) = listener.accept().await?;
        tokio::spawn(hold_open(client.node().clone(), socket, retries));
    }
}

async fn hold_open(node: Node, mut socket: TcpStream, retries: bool) -> Option<()> {
    let supervisor = node.supervisor();
    let document = supervisor.ensure::<Document>("notes", retries).restart(Restart::Transient);
    let document = document.await.ok()?;
    document.open().await.ok()?;
    _ = socket.read_u8().await;
    document.close().await.ok()
}

async fn read(_: Outsider) -> Outcome {
    let _socket = TcpStream::connect("n1:80").await?;
    sleep(3_600 * SECOND).await;
    Ok(())
}

fn library(retries: bool) -> Simulation {
    let simulation = Simulation::new(2).child::<Document>(|testbed| testbed.fake::<Storage>());
    let simulation = simulation.on_start(async move |client| serve(client, retries).await);
    let simulation = simulation.users(2, read).faults([RandomFault::ServiceFaults]);
    simulation.duration(5 * SECOND).seeds(2).without_shrinking()
}

#[test]
fn child_that_stays_after_its_last_save_has_failed_is_found() {
    let report = library(false).check().unwrap_err().to_string();
    let parts =
        ["children_recover() fails", "child notes #1 on n", "still runs", "all users leave"];
    assert_contains(&report, &parts);

    library(true).run();
}

#[test]
fn child_may_stay_if_its_kind_is_excepted_or_services_never_fail() {
    library(false).expect(children_recover().except::<Document>()).run();
    library(false).faults([RandomFault::ClockErrors]).run();
}
