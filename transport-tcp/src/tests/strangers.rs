//! A member on a slow link connects while strangers compete for the handshakes of its seed.

use std::assert_matches;
use std::ops::Range;
use std::time::Duration;

use ordu_core::transport::{RejectionKind, Transport, TransportEvent};
use ordu_core::{Address, Secret};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::scene::Mode::{self, Noise, Tls};
use super::scene::Outcome::Rejected;
use super::scene::{HOST, Scene, TARGET, bind, node};
use crate::net::Net;
use crate::testing::{VirtualNet, pass, soon};

/// The default failure timeout, after which a new node would start its own cluster.
const TIMEOUT: Duration = Duration::from_secs(3);

struct Strangers {
    /// The hosts of the strangers. The member runs on [`HOST`].
    hosts: Range<u8>,
    /// How many bytes of a valid first message each stranger sends.
    bytes: usize,
    /// Whether a stranger connects again when the target closes its connection.
    reconnects: bool,
}

impl Strangers {
    async fn start(&self, scene: &Scene) -> JoinSet<()> {
        let mut hello = scene.recorded().await.remove(0);
        hello.truncate(self.bytes);
        pass(250).await;
        let mut tasks = JoinSet::new();
        for host in self.hosts.clone().cycle().take(100) {
            let net = scene.net.host(host);
            let address = scene.target.local_address();
            let hello = hello.clone();
            let reconnects = self.reconnects;
            tasks.spawn(async move {
                loop {
                    let mut stream = net.connect(address.as_str()).await.unwrap();
                    drop(stream.write_all(&hello).await);
                    drop(stream.read_to_end(&mut Vec::new()).await);
                    if !reconnects {
                        return;
                    }
                    pass(1).await;
                }
            });
        }
        tasks
    }

    async fn assert_member_connects(&self, mode: Mode) {
        Scene::run(mode, Rejected(RejectionKind::TimedOut), async |scene: &mut Scene| {
            let _strangers = self.start(scene).await;
            pass(20).await;
            let credentials = scene.credentials("honest-new", &[0]);
            let member = bind(scene.net.host(4), "honest-new", credentials).await;
            member.dial(&slow_link(scene).await);
            let connected = TransportEvent::Connected { peer: node(TARGET) };
            assert_eq!(timeout(TIMEOUT, member.next()).await, Ok(Some(connected)), "{mode:?}");
        })
        .await;
    }
}

/// Returns an address that leads from [`HOST`] to the target. The first answer takes 200 ms.
async fn slow_link(scene: &Scene) -> Address {
    let net = scene.net.host(HOST);
    let (listener, address) = net.bind(net.address()).await.unwrap();
    let target = scene.target.local_address();
    tokio::spawn(async move {
        while let Ok((mut near, _)) = net.accept(&listener).await {
            let mut hello = Vec::with_capacity(4 << 10);
            near.read_buf(&mut hello).await.unwrap();
            let mut far = net.connect(target.as_str()).await.unwrap();
            drop(far.write_all(&hello).await);
            pass(200).await;
            drop(copy_bidirectional(&mut near, &mut far).await);
        }
    });
    Address::new(address.to_string()).unwrap()
}

#[tokio::test(start_paused = true)]
async fn member_passes_strangers_without_a_first_message() {
    for mode in [Noise, Tls] {
        for hosts in [HOST..HOST + 1, 100..200] {
            for bytes in [0, 20] {
                let strangers = Strangers { hosts: hosts.clone(), bytes, reconnects: true };
                strangers.assert_member_connects(mode).await;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn member_passes_strangers_that_stall_after_their_first_message() {
    for mode in [Noise, Tls] {
        for hosts in [HOST..HOST + 1, 100..200] {
            let strangers = Strangers { hosts, bytes: usize::MAX, reconnects: false };
            strangers.assert_member_connects(mode).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn member_passes_63_other_hosts_that_repeat_their_first_message() {
    for mode in [Noise, Tls] {
        let strangers = Strangers { hosts: 100..163, bytes: usize::MAX, reconnects: true };
        strangers.assert_member_connects(mode).await;
    }
}

/// A listener usually fails because the process has no more file descriptors.
#[tokio::test(start_paused = true)]
async fn failing_listener_closes_the_connections_of_strangers() {
    let net = VirtualNet::new();
    let secret = Secret::from_bytes(Vec::from_iter(0..32)).unwrap();
    let target = bind(net.host(1), TARGET, secret.into()).await;
    let mut stranger = net.connect(target.local_address().as_str()).await.unwrap();
    assert!(soon(stranger.read(&mut [0])).await.is_none());
    net.listeners.lock().unwrap().clear();
    assert_matches!(soon(stranger.read(&mut [0])).await, Some(Ok(0)));
}
