//! `streams_recover()` finds connections and subscribers that stay silent, and spares quiet ones.

use std::error::Error;

use ordu::{Context, Node};
use ordu_sim::{Class, Client, Cluster, N1, N2, N3, Outsider, Simulation};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::harness::{assert_contains, assert_fails};
use crate::kit::SECOND;

type Outcome = Result<(), Box<dyn Error>>;

/// Forwards the group `news` to each connection. `survives_gap` is the fix of a common bug.
async fn forward(client: Client, survives_gap: bool) -> Outcome {
    let listener = TcpListener::bind("0.0.0.0:80").await?;
    loop {
        let (socket, _) = listener.accept().await?;
        tokio::spawn(feed(client.node().clone(), socket, survives_gap));
    }
}

async fn feed(node: Node, mut socket: TcpStream, survives_gap: bool) -> Option<()> {
    let mut news = node.groups().subscribe::<u8>("news").await.ok()?;
    loop {
        match news.next().await? {
            Ok(value) => socket.write_u8(value).await.ok()?,
            Err(_) if survives_gap => {}
            Err(_) => break,
        }
    }
    drop(news);
    // The other half of the connection goes on.
    socket.read_u8().await.ok().map(drop)
}

async fn listen(_: Outsider) -> Outcome {
    let mut socket = TcpStream::connect("n1:80").await?;
    loop {
        socket.read_u8().await?;
    }
}

async fn partition(cluster: Cluster) -> Outcome {
    cluster.sleep(5 * SECOND).await;
    cluster.partition(&[N1], &[N2, N3]);
    cluster.sleep(10 * SECOND).await;
    Ok(())
}

/// The clients publish to `group`.
fn newsroom(group: &'static str) -> Simulation {
    let simulation = Simulation::new(3).client(SECOND / 2, async move |client| {
        Ok(client.node().groups().publish_at_most_once(group, &7_u8).await.map(drop)?)
    });
    simulation.duration(20 * SECOND).script(partition).seeds(4).without_shrinking()
}

#[test]
fn connection_whose_feed_ends_at_a_gap_stays_silent() {
    let service = |group, survives_gap| {
        newsroom(group)
            .on_start(async move |client| forward(client, survives_gap).await)
            .users(2, listen)
    };
    let failure = service("news", false).check().unwrap_err();
    let parts = [
        "streams_recover() fails",
        "user u1 is connected to n1:80, but has got nothing since",
        "user u1 connects to n1:80",
        "n1 reads a gap in group news",
        "n1 ends a subscription to group news",
        "publishes to group news",
    ];
    assert_contains(&failure.to_string(), &parts);
    assert_contains(failure.timeline().unwrap(), &[">user u1<", ">group news<", ">gap<"]);

    service("news", true).run();
    // Nobody publishes any news, so these users are silent without faults too.
    service("weather", false).seeds(1).run();
}

#[test]
fn subscription_that_nobody_reads_any_more_is_found() {
    let service = |reads: bool| {
        newsroom("news").on_start(async move |client| {
            let mut news = client.node().groups().subscribe::<u8>("news").await?;
            while reads && news.next().await.is_some_and(|value| value.is_ok()) {}
            std::future::pending().await
        })
    };
    assert_fails(service(true), Class::Liveness, "has read nothing from group news");
    // This subscription only keeps its node in the group.
    service(false).seeds(1).run();
}

#[derive(Default, Serialize, Deserialize)]
struct Archive {
    subscribes_at_each_start: bool,
}

#[ordu::child(kind = "archive")]
impl Archive {
    fn new(subscribes_at_each_start: bool, cx: &mut Context<Self>) -> Self {
        if !subscribes_at_each_start {
            subscribe(cx);
        }
        Self { subscribes_at_each_start }
    }

    #[ordu(start)]
    fn start(&mut self, cx: &mut Context<Self>) {
        if self.subscribes_at_each_start {
            subscribe(cx);
        }
    }
}

fn subscribe(cx: &mut Context<Archive>) {
    let groups = cx.node().groups();
    cx.spawn(async move {
        let Ok(mut news) = groups.subscribe::<u8>("news").await else { return };
        while news.next().await.is_some() {}
    });
}

#[test]
fn child_that_loses_its_subscription_in_a_move_is_found() {
    let service = |is_fixed: bool| {
        let simulation = newsroom("news").child::<Archive>(|_| ()).on_start(async move |client| {
            Ok(client.node().supervisor().ensure::<Archive>("archive", is_fixed).await.map(drop)?)
        });
        simulation.script(async |cluster| {
            cluster.sleep(5 * SECOND).await;
            cluster.deploy(cluster.running("archive")[0], 1).await;
            Ok(())
        })
    };
    assert_fails(service(false), Class::Liveness, "which ended with its earlier process");
    service(true).run();
}

/// Reads the number of a room, and then sends the user a byte for each byte of another user there.
async fn chat(node: Node, mut socket: TcpStream, survives_gap: bool) -> Option<()> {
    let room = format!("room {}", socket.read_u8().await.ok()?);
    let own = socket.peer_addr().ok()?.to_string();
    let mut speakers = node.groups().subscribe::<String>(&room).await.ok()?;
    let mut forwards = true;
    loop {
        tokio::select! {
            biased;
            byte = socket.read_u8() => {
                byte.ok()?;
                _ = node.groups().publish_at_most_once(&room, &own).await;
            }
            speaker = speakers.next() => match speaker? {
                Ok(speaker) if forwards && speaker != own => socket.write_u8(0).await.ok()?,
                Ok(_) => {}
                Err(_) => forwards = survives_gap,
            },
        }
    }
}

/// Stays in one of two rooms, and speaks once a second.
async fn visit(user: Outsider) -> Outcome {
    let mut socket =
        TcpStream::connect(if user.name() == "u1" { "n1:80" } else { "n2:80" }).await?;
    socket.write_u8(user.below(2) as u8).await?;
    let (mut reader, mut writer) = socket.split();
    let mut turns = tokio::time::interval(SECOND);
    loop {
        tokio::select! {
            biased;
            byte = reader.read_u8() => byte.map(drop)?,
            _ = turns.tick() => writer.write_u8(0).await?,
        }
    }
}

#[test]
fn user_who_reconnects_to_an_empty_room_may_stay_silent() {
    let service = |survives_gap| {
        let simulation = Simulation::new(3).users(2, visit).on_start(async move |client| {
            let listener = TcpListener::bind("0.0.0.0:80").await?;
            loop {
                let (socket, _) = listener.accept().await?;
                tokio::spawn(chat(client.node().clone(), socket, survives_gap));
            }
        });
        simulation.tokio_tick(SECOND / 10).seeds(96).without_shrinking().script(async |cluster| {
            cluster.sleep(5 * SECOND).await;
            // The user of n1 chooses a room again.
            cluster.restart(N1).await;
            partition(cluster).await
        })
    };
    service(true).run();
    assert_fails(service(false), Class::Liveness, "streams_recover() fails");
}
