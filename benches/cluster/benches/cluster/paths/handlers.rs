//! What a request handler does: find a child, and call it.

use ordu::Blob;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Mutex;

use crate::paths::{Cell, LONG, cluster, mean_seconds, name, populate};
use crate::table::{Aim, Unit, print_row, take_turns};

pub(super) async fn ensure() {
    for count in [100, 100_000] {
        let [node] = cluster().await;
        drop(populate(&node, count, 0).await);
        let supervisor = node.supervisor();
        let names = Vec::from_iter((0..count).map(|step| name(step * 7_919 % count)));
        // The first call that finds a child asks the state machine.
        for name in &names {
            supervisor.ensure::<Cell>(name, 0).await.unwrap();
        }
        let call = async |ensures: bool, step: usize| {
            let name = &names[step % count];
            let cell = match ensures {
                true => supervisor.ensure::<Cell>(name, 0).await.unwrap(),
                false => supervisor.get::<Cell>(name),
            };
            cell.add(1).await.unwrap();
        };
        let turn = async |ensures: &bool| mean_seconds(async |it| call(*ensures, it).await).await;
        let [own, floor] = take_turns(&[true, false], turn).await;
        let row = format!("`ensure` and a call among {count} children, against `get` and a call");
        print_row(&row, Unit::Seconds, [&own, &floor], Aim::RatioAtMost(1.3));
        node.abort().await;
    }
}

pub(super) async fn blobs() {
    let [here, there] = cluster().await;
    let cell = here.supervisor().ensure::<Cell>("far", 0).needs_node(there.id().clone());
    let cell = cell.await.unwrap();
    for bytes in [10_000, 1_000_000] {
        let blob = Blob::from(vec![7; bytes]);
        let socket = Mutex::new(connect_to_sink(bytes).await);
        let send = async |is_ordu: bool| {
            if is_ordu {
                cell.measure(blob.clone()).timeout(LONG).await.unwrap();
            } else {
                let mut socket = socket.lock().await;
                socket.write_all(&blob).await.unwrap();
                socket.read_u8().await.unwrap();
            }
        };
        let turn = async |is_ordu: &bool| mean_seconds(async |_| send(*is_ordu).await).await;
        let [own, floor] = take_turns(&[true, false], turn).await;
        let row = format!("a remote call with {bytes} bytes, against TCP without encryption");
        print_row(&row, Unit::Seconds, [&own, &floor], Aim::None);
    }
}

/// Connects to a server that answers each `bytes` with one byte.
async fn connect_to_sink(bytes: usize) -> TcpStream {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    client.set_nodelay(true).unwrap();
    let (mut server, _) = listener.accept().await.unwrap();
    tokio::spawn(async move {
        let mut buffer = vec![0; bytes];
        while server.read_exact(&mut buffer).await.is_ok() && server.write_u8(0).await.is_ok() {}
    });
    client
}
