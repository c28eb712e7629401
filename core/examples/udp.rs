//! A cluster over UDP, on one thread. Start three nodes, in three terminals:
//!
//! ```text
//! $ cargo run -p ordu-core --example udp -- a 127.0.0.1:4001
//! $ cargo run -p ordu-core --example udp -- b 127.0.0.1:4002 127.0.0.1:4001
//! $ cargo run -p ordu-core --example udp -- c 127.0.0.1:4003 127.0.0.1:4001
//! ```
//!
//! The arguments are the name of the node, its address, and the addresses of other members.
//! Packets are neither encrypted nor authenticated: use this example only in a network that you
//! trust.

#![allow(clippy::print_stdout, reason = "the example prints replies")]

mod member;

use std::env;
use std::error::Error;
use std::net::UdpSocket;
use std::time::{Duration, Instant};

use ordu_core::{Address, Config, NodeId, Time};

use crate::member::Member;

fn main() -> Result<(), Box<dyn Error>> {
    let mut words = env::args().skip(1);
    let (Some(id), Some(address)) = (words.next(), words.next()) else {
        return Err("usage: udp NAME ADDRESS [SEED]...".into());
    };
    let socket = UdpSocket::bind(address)?;
    let address = Address::new(socket.local_addr()?.to_string())?;
    println!("listening {address}");
    let mut config = Config::new(NodeId::new(id)?, address);
    config.seeds = words.map(Address::new).collect::<Result<_, _>>()?;
    // Systems limit the length of a packet, some of them to 9 KiB.
    config.delta_bytes_max = 4 << 10;

    let (mut member, start) = (Member::new(config), Instant::now());
    let (mut buffer, mut length) = (vec![0; 64 << 10], 0);
    loop {
        let now = Time::ZERO + start.elapsed();
        for (to, _, packet) in member.handle(now, &buffer[..length]) {
            // If the send fails, the packet is lost.
            let _ = socket.send_to(&packet, to.as_str());
        }
        let timeout = member.next_timer().since(Time::ZERO + start.elapsed());
        // The socket does not accept a timeout of zero.
        socket.set_read_timeout(Some(timeout.max(Duration::from_millis(1))))?;
        // An error means a timeout or, on some systems, that a peer has stopped.
        length = socket.recv_from(&mut buffer).map_or(0, |(length, _)| length);
    }
}
