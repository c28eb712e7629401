//! A cluster over TCP, on the async runtime smol. Start three nodes, in three terminals:
//!
//! ```text
//! $ cargo run -p ordu-core --example smol -- a 127.0.0.1:4001
//! $ cargo run -p ordu-core --example smol -- b 127.0.0.1:4002 127.0.0.1:4001
//! $ cargo run -p ordu-core --example smol -- c 127.0.0.1:4003 127.0.0.1:4001
//! ```
//!
//! The arguments are the name of the node, its address, and the addresses of other members.
//! Connections are neither encrypted nor authenticated: use this example only in a network that you
//! trust.

#![allow(clippy::print_stdout, reason = "the example prints replies")]

mod member;

use std::collections::BTreeMap;
use std::error::Error;
use std::time::{Duration, Instant};
use std::{env, io};

use ordu_core::{Address, Config, NodeId, Time};
use smol::channel::{self, Receiver, Sender};
use smol::io::{AsyncReadExt as _, AsyncWriteExt as _};
use smol::net::{TcpListener, TcpStream};
use smol::{Timer, future};

use crate::member::Member;

/// Maximum packets in a queue. Further packets are lost.
const QUEUE_MAX: usize = 1_000;

fn main() -> Result<(), Box<dyn Error>> {
    smol::block_on(run())
}

async fn run() -> Result<(), Box<dyn Error>> {
    let mut words = env::args().skip(1);
    let (Some(id), Some(address)) = (words.next(), words.next()) else {
        return Err("usage: smol NAME ADDRESS [SEED]...".into());
    };
    let listener = TcpListener::bind(address).await?;
    let address = Address::new(listener.local_addr()?.to_string())?;
    println!("listening {address}");
    let mut config = Config::new(NodeId::new(id)?, address);
    config.seeds = words.map(Address::new).collect::<Result<_, _>>()?;

    let (sender, received) = channel::bounded(QUEUE_MAX);
    smol::spawn(accept(listener, sender)).detach();
    let (mut member, start) = (Member::new(config), Instant::now());
    let (mut packet, mut connections) = (Vec::new(), BTreeMap::<(Address, u64), _>::new());
    loop {
        for (to, session, packet) in member.handle(Time::ZERO + start.elapsed(), &packet) {
            // Each session has its own connection. The previous one may lead to a stopped process.
            connections.retain(|(address, other), _| *address != to || *other == session);
            let connection = connections.entry((to, session)).or_insert_with_key(|(to, _)| {
                let (queue, packets) = channel::bounded(QUEUE_MAX);
                (queue, smol::spawn(write(to.clone(), packets)))
            });
            // If the queue is full or the connection has failed, the packet is lost.
            let _ = connection.0.try_send(packet);
        }
        let next = start + member.next_timer().since(Time::ZERO);
        let timer = async {
            Timer::at(next).await;
            Vec::new()
        };
        packet = future::or(async { received.recv().await.unwrap_or_default() }, timer).await;
    }
}

/// Connects to a peer, and sends each packet with a length prefix.
async fn write(to: Address, packets: Receiver<Vec<u8>>) -> io::Result<()> {
    let mut stream = TcpStream::connect(to.as_str()).await?;
    stream.set_nodelay(true)?;
    while let Ok(packet) = packets.recv().await {
        let length = u32::try_from(packet.len()).map_err(io::Error::other)?;
        stream.write_all(&[&length.to_be_bytes()[..], &packet].concat()).await?;
    }
    Ok(())
}

async fn accept(listener: TcpListener, packets: Sender<Vec<u8>>) {
    loop {
        if let Ok((stream, _)) = listener.accept().await {
            smol::spawn(read(stream, packets.clone())).detach();
        } else {
            // The process may have too many open files.
            Timer::after(Duration::from_millis(100)).await;
        }
    }
}

/// Reads packets until the connection ends.
async fn read(mut stream: TcpStream, packets: Sender<Vec<u8>>) -> io::Result<()> {
    loop {
        let (mut length, mut packet) = ([0; 4], Vec::new());
        stream.read_exact(&mut length).await?;
        let length = u32::from_be_bytes(length).into();
        (&mut stream).take(length).read_to_end(&mut packet).await?;
        packets.send(packet).await.map_err(io::Error::other)?;
    }
}
