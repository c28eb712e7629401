//! Unchanged sockets feel each fault as they would on a real network, and never reach that one.

use std::error::Error;
use std::io::{self, ErrorKind};
use std::sync::Mutex;
use std::time::{Duration, Instant, SystemTime};

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use ordu_sim::{Class, Client, Cluster, Fault, Medium, N1, N2, N3, Network, Simulation, always};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::harness::assert_fails;
use crate::kit::SECOND;

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

async fn echo(_: Client) -> Outcome {
    let listener = TcpListener::bind("[::]:7").await?;
    loop {
        let (mut socket, _) = listener.accept().await?;
        tokio::spawn(async move {
            let (mut reader, mut writer) = socket.split();
            tokio::io::copy(&mut reader, &mut writer).await
        });
    }
}

/// Runs `script` on a cluster in which each node has an echo server.
fn with_echo(script: impl AsyncFn(Cluster) -> Outcome + Send + Sync + 'static) -> Simulation {
    Simulation::new(3).on_start(echo).seeds(4).script(async move |cluster| {
        cluster.sleep(SECOND).await;
        script(cluster).await
    })
}

/// Fails with `WouldBlock` after a second without an answer.
async fn ping(socket: &mut TcpStream) -> Result<(), ErrorKind> {
    let exchange = async {
        socket.write_u8(7).await?;
        socket.read_u8().await.map(|byte| assert_eq!(byte, 7))
    };
    let answered = timeout(SECOND, exchange).await.map_err(|_| ErrorKind::WouldBlock)?;
    answered.map_err(|error| error.kind())
}

async fn connect(address: &str) -> Result<TcpStream, ErrorKind> {
    let answered = timeout(5 * SECOND, TcpStream::connect(address)).await;
    answered.map_err(|_| ErrorKind::WouldBlock)?.map_err(|error| error.kind())
}

#[test]
fn large_stream_arrives_whole_and_ends_with_a_half_close() {
    let simulation = with_echo(async |_| {
        let sent = Vec::from_iter((0..2_000_000_u32).map(|place| (place % 251) as u8));
        let (mut reader, mut writer) = TcpStream::connect("n2:7").await?.into_split();
        assert_eq!(reader.peer_addr()?.to_string(), "10.0.0.2:7");
        let copy = sent.clone();
        tokio::spawn(async move { writer.write_all(&copy).await });
        let mut echoed = Vec::new();
        reader.read_to_end(&mut echoed).await?;
        assert!(echoed == sent, "{} bytes have returned", echoed.len());
        Ok(())
    });
    assert_eq!(simulation.seeds(1).run().failed_connections(), 0);
}

#[test]
fn writer_waits_for_a_reader_that_falls_behind() {
    let simulation = with_echo(async |_| {
        let mut socket = TcpStream::connect("n2:7").await?;
        let mut written = 0;
        while let Ok(count) = timeout(SECOND, socket.write(&[0; 10_000])).await {
            written += count?;
            assert!(written < 1 << 20, "nothing holds the writer back");
        }
        socket.read_exact(&mut vec![0; written]).await?;
        assert_eq!(ping(&mut socket).await, Ok(()));
        Ok(())
    });
    simulation.run();
}

#[test]
fn slow_network_delays_each_way() {
    let simulation = with_echo(async |cluster| {
        let mut socket = TcpStream::connect("n2:7").await?;
        cluster.inject(Fault::SetNetwork(Network { delay: SECOND / 4, ..Network::lan() }));
        let began = Instant::now();
        assert_eq!(ping(&mut socket).await, Ok(()));
        assert!(SECOND / 2 <= began.elapsed());
        Ok(())
    });
    simulation.run();
}

#[test]
fn partition_makes_connections_hang_until_the_heal() {
    type Log = Mutex<Vec<Result<(), ErrorKind>>>;
    let watch = async |client: Client| {
        client.sleep(SECOND / 2).await;
        if client.host() != N1 {
            return Ok(());
        }
        let mut old = TcpStream::connect("n2:7").await?;
        client.sleep(SECOND).await;
        let in_partition = [ping(&mut old).await, connect("n2:7").await.map(drop)];
        let late = TcpStream::connect("n3:7").await.map(drop).map_err(|error| error.kind());
        let after_heal = [late, old.read_u8().await.map(drop).map_err(|error| error.kind())];
        client.shared::<Log>().lock().unwrap().extend(in_partition.into_iter().chain(after_heal));
        Ok(())
    };
    for medium in Medium::ALL {
        let simulation = with_echo(async |cluster| {
            cluster.partition(&[N1], &[N2, N3]);
            cluster.sleep(20 * SECOND).await;
            assert_eq!(*cluster.shared::<Log>().lock().unwrap(), []);
            cluster.heal();
            cluster.sleep(10 * SECOND).await;
            let silence = Err(ErrorKind::WouldBlock);
            assert_eq!(
                *cluster.shared::<Log>().lock().unwrap(),
                [silence, silence, Ok(()), Ok(())]
            );
            Ok(())
        });
        simulation.on_start(watch).medium(medium).run();
    }
}

#[test]
fn frozen_machine_is_silent_and_then_answers() {
    let simulation = with_echo(async |cluster| {
        let mut socket = TcpStream::connect("n2:7").await?;
        cluster.freeze(N2);
        assert_eq!(ping(&mut socket).await, Err(ErrorKind::WouldBlock));
        assert_eq!(connect("n2:7").await.err(), Some(ErrorKind::WouldBlock));
        cluster.thaw(N2);
        assert_eq!(socket.read_u8().await?, 7);
        Ok(())
    });
    simulation.run();
}

#[test]
fn kill_closes_and_resets_connections_and_a_restart_frees_the_port() {
    let simulation = with_echo(async |cluster| {
        let mut socket = TcpStream::connect("n2:7").await?;
        assert_eq!(ping(&mut socket).await, Ok(()));
        cluster.kill(N2);
        assert_eq!(ping(&mut socket).await, Err(ErrorKind::UnexpectedEof));
        cluster.sleep(SECOND).await;
        assert_eq!(ping(&mut socket).await, Err(ErrorKind::ConnectionReset));
        assert_eq!(connect("n2:7").await.err(), Some(ErrorKind::ConnectionRefused));

        cluster.restart(N2).await;
        cluster.deploy(N3, 1).await;
        cluster.sleep(SECOND).await;
        for address in ["n2:7", "n3:7"] {
            assert_eq!(ping(&mut TcpStream::connect(address).await?).await, Ok(()));
        }
        Ok(())
    });
    simulation.run();
}

#[test]
fn power_loss_leaves_an_idle_connection_open_unless_it_has_a_keepalive() {
    let simulation = with_echo(async |cluster| {
        let mut idle = TcpStream::connect("n2:7").await?;
        let probing = TcpSocket::new_v4()?;
        probing.set_keepalive(true)?;
        let mut probing = probing.connect("10.0.0.2:7".parse()?).await?;
        cluster.inject(Fault::CrashSilently(N2));
        cluster.sleep(SECOND).await;
        cluster.inject(Fault::Boot(N2));
        // Linux sends its first probe after two hours.
        let error = probing.read_u8().await.expect_err("nobody writes");
        assert_eq!(error.kind(), ErrorKind::ConnectionReset);
        assert!(timeout(SECOND, idle.read_u8()).await.is_err());
        assert_eq!(ping(&mut idle).await, Err(ErrorKind::ConnectionReset));
        Ok(())
    });
    let hours = Duration::from_secs(7_200);
    simulation
        .duration(hours)
        .tokio_tick(SECOND / 2)
        .without(ordu_sim::deterministic())
        .seeds(1)
        .run();
}

#[test]
fn each_machine_has_its_own_ports_and_loopback() {
    let simulation = with_echo(async |_| {
        let local = TcpListener::bind("localhost:0").await?;
        let address = local.local_addr()?;
        let client = TcpStream::connect(address).await?;
        assert_eq!(local.accept().await?.1, client.local_addr()?);
        let errors = [
            TcpListener::bind(address).await.map(drop),
            TcpListener::bind("10.0.0.1:80").await.map(drop),
            TcpStream::connect("localhost:7").await.map(drop),
            TcpStream::connect(("n1", address.port())).await.map(drop),
            TcpStream::connect("192.0.2.1:7").await.map(drop),
        ];
        let expected = [
            ErrorKind::AddrInUse,
            ErrorKind::AddrNotAvailable,
            ErrorKind::ConnectionRefused,
            ErrorKind::ConnectionRefused,
            ErrorKind::NetworkUnreachable,
        ];
        assert_eq!(errors.map(|result| result.unwrap_err().kind()), expected);
        Ok(())
    });
    simulation.run();
}

#[test]
fn report_names_a_host_that_does_not_exist() {
    let simulation = with_echo(async |_| Ok(TcpStream::connect("api.test:80").await.map(drop)?));
    assert_fails(simulation, Class::Safety, "the script asks for api.test, but no machine");
}

#[test]
fn kill_of_a_frozen_machine_with_a_task_does_not_abort() {
    let simulation = with_echo(async |cluster| {
        let _socket = TcpStream::connect("n2:7").await?;
        cluster.freeze(N2);
        cluster.sleep(SECOND).await;
        cluster.kill(N2);
        Ok(())
    });
    simulation.run();
}

#[test]
fn blocking_work_follows_the_seed_and_the_virtual_clock() {
    static IDS: Mutex<Vec<uuid::Uuid>> = Mutex::new(Vec::new());
    let simulation = Simulation::new(2).seeds(1).script(async |cluster| {
        cluster.sleep(600 * SECOND).await;
        for _ in 0..2 {
            let before = (Instant::now(), SystemTime::now());
            let work = || (uuid::Uuid::new_v4(), Instant::now(), SystemTime::now());
            let (id, instant, wall) = spawn_blocking(work).await?;
            assert!(instant.duration_since(before.0).max(before.0 - instant) < SECOND / 100);
            assert!(
                wall.duration_since(before.1).unwrap_or_else(|it| it.duration()) < SECOND / 100
            );
            IDS.lock().unwrap().push(id);
        }
        let (_sender, receiver) = std::sync::mpsc::channel::<()>();
        assert!(spawn_blocking(move || receiver.recv_timeout(3_600 * SECOND)).await?.is_err());
        Ok(())
    });
    simulation.tokio_tick(SECOND).run();
    let ids = IDS.lock().unwrap();
    assert!(ids[0] != ids[1] && ids[..2] == ids[2..], "the seed has run twice: {ids:?}");
}

#[test]
fn merge_after_blocking_work_is_not_judged() {
    #[derive(Default, serde::Serialize, serde::Deserialize)]
    struct Record(u8);

    #[ordu::child(kind = "record")]
    impl Record {
        async fn raise(&mut self, to: u8) {
            self.0 = self.0.max(spawn_blocking(move || to).await.unwrap());
        }

        #[ordu(merge)]
        fn merge(&mut self, other: Self) {
            self.0 = self.0.max(other.0);
        }
    }

    let simulation = Simulation::new(3).child::<Record>(|_| ()).script(async |cluster| {
        let [a, b, c] = cluster.nodes();
        let record = a.supervisor().ensure::<Record>("record", ()).await?;
        cluster.sleep(2 * SECOND).await;
        cluster.partition(&[&a], &[&b, &c]);
        cluster.sleep(10 * SECOND).await;
        record.raise(1).await?;
        Ok(b.supervisor().get::<Record>("record").raise(2).await?)
    });
    assert!(0 < simulation.seeds(1).run().unjudged_merges());
}

#[test]
fn replay_of_blocking_work_prints_no_warning() {
    let mut test = std::process::Command::new(std::env::current_exe().unwrap());
    test.args(["merge_after_blocking_work_is_not_judged", "--nocapture"]);
    let output = test.output().unwrap();
    let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(printed.contains("1 passed") && !printed.contains("system thread"), "{printed}");
}

#[test]
fn panic_of_blocking_work_fails_the_run() {
    let simulation = Simulation::new(2).script(async |_| {
        drop(spawn_blocking(|| panic!("in the pool")).await);
        Ok(())
    });
    assert_fails(simulation, Class::Panic, "in the pool");
}

#[test]
fn nothing_reaches_a_real_socket() {
    let real = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    real.set_nonblocking(true).unwrap();
    let address = real.local_addr().unwrap();
    let blocking = move || std::net::TcpStream::connect(address).map(drop);
    let script = |script: fn(std::net::SocketAddr) -> io::Result<()>| {
        Simulation::new(2).script(async move |_| {
            _ = script(address);
            Ok(())
        })
    };

    let simulation = Simulation::new(2).seeds(1).script(async move |_| {
        assert_eq!(connect(&address.to_string()).await.err(), Some(ErrorKind::ConnectionRefused));
        Ok(())
    });
    simulation.run();
    let in_pool = Simulation::new(2).script(async move |_| {
        _ = spawn_blocking(blocking).await;
        Ok(())
    });
    let in_check = always("no socket", move |_| {
        _ = blocking();
        Ok(())
    });
    let in_check = Simulation::new(2).script(async |_| Ok(())).expect(in_check);
    assert_fails(in_check, Class::Safety, "an expectation runs on no machine");
    for (simulation, words) in [
        (script(|address| std::net::TcpStream::connect(address).map(drop)), "no blocking sockets"),
        (in_pool, "no blocking sockets"),
        (script(|_| std::net::UdpSocket::bind("127.0.0.1:0").map(drop)), "no UDP"),
        (script(|_| std::net::TcpListener::bind("0.0.0.0:80")?.accept().map(drop)), "no blocking"),
        (script(|_| std::net::TcpListener::bind("0.0.0.0:80")?.try_clone().map(drop)), "duplicate"),
        (script(|_| tokio::net::UnixStream::pair().map(drop)), "cannot wait for a pipe"),
        (
            script(|address| {
                let thread = std::thread::Builder::new();
                thread.spawn(move || std::net::TcpStream::connect(address)).map(drop)
            }),
            "no threads of your own",
        ),
    ] {
        assert_fails(simulation, Class::Panic, words);
    }
    assert_eq!(real.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
}

#[tokio::test]
async fn other_tests_keep_their_real_sockets_during_a_simulation() {
    let (began, has_begun) = oneshot::channel();
    let (ended, may_end) = std::sync::mpsc::channel::<()>();
    let began = Mutex::new(Some(began));
    let may_end = Mutex::new(may_end);
    let simulation = with_echo(async move |_| {
        let _socket = TcpStream::connect("n2:7").await?;
        began.lock().unwrap().take().map(|began| began.send(()));
        _ = may_end.lock().unwrap().recv();
        Ok(())
    });
    let simulation = std::thread::spawn(move || simulation.seeds(1).run());
    has_begun.await.unwrap();

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let mut client = TcpStream::connect(("localhost", port)).await.unwrap();
    client.write_u8(7).await.unwrap();
    assert_eq!(listener.accept().await.unwrap().0.read_u8().await.unwrap(), 7);
    drop(ended);
    simulation.join().unwrap();
}

#[test]
fn loop_that_waits_for_a_port_of_its_own_machine_lets_time_pass() {
    let simulation = Simulation::new(2).on_start(async |client| {
        tokio::spawn(async {
            tokio::time::sleep(SECOND).await;
            let listener = TcpListener::bind("127.0.0.1:8080").await?;
            listener.accept().await?;
            std::future::pending::<io::Result<()>>().await
        });
        while TcpStream::connect("127.0.0.1:8080").await.is_err() {}
        *client.shared::<Mutex<usize>>().lock().unwrap() += 1;
        Ok(())
    });
    let simulation = simulation.seeds(1).script(async |cluster| {
        cluster.sleep(2 * SECOND).await;
        assert_eq!(*cluster.shared::<Mutex<usize>>().lock().unwrap(), 2);
        Ok(())
    });
    simulation.run();
}

#[test]
fn panic_of_a_destructor_at_a_kill_is_reported() {
    struct Guard;

    impl Drop for Guard {
        fn drop(&mut self) {
            panic!("nobody listens");
        }
    }

    let simulation = Simulation::new(2).on_start(async |_| {
        let _guard = Guard;
        std::future::pending().await
    });
    let simulation = simulation.seeds(1).script(async |cluster| {
        cluster.sleep(SECOND).await;
        cluster.kill(N2);
        cluster.sleep(SECOND).await;
        Ok(())
    });
    assert_fails(simulation, Class::Panic, "nobody listens");
}

#[test]
fn thread_within_blocking_work_is_refused() {
    let simulation = Simulation::new(2).seeds(1).script(async |_| {
        _ = spawn_blocking(|| std::thread::spawn(|| ()).join()).await;
        Ok(())
    });
    assert_fails(simulation, Class::Panic, "no threads of your own");
}

#[test]
fn segments_of_many_connections_arrive_at_any_nanosecond() {
    let simulation = Simulation::new(2).on_start(echo).users(8, async |user| {
        let mut socket = TcpStream::connect("n1:7").await?;
        for _ in 0..20 {
            socket.write_u8(7).await?;
            tokio::time::sleep(Duration::from_millis(user.below(50))).await;
        }
        socket.read_exact(&mut [0; 20]).await?;
        Ok(())
    });
    assert!(100 < simulation.faults([]).seeds(16).run().connections());
}

#[test]
fn connections_of_a_killed_machine_end_in_the_order_of_the_seed() {
    let simulation = with_echo(async |cluster| {
        let mut ends = FuturesUnordered::new();
        for number in 0..9 {
            let mut socket = TcpStream::connect("n2:7").await?;
            assert_eq!(ping(&mut socket).await, Ok(()));
            ends.push(async move { socket.read_u8().await.map_err(|_| number) });
        }
        cluster.kill(N2);
        while let Some(end) = ends.next().await {
            cluster.note(format_args!("connection {end:?} ends"));
        }
        Ok(())
    });
    simulation.run();
}

#[test]
fn frozen_machine_dies_the_same_way_whatever_ids_its_tokio_tasks_have() {
    type Order = Mutex<Vec<u8>>;
    static ORDERS: Mutex<Vec<Vec<u8>>> = Mutex::new(Vec::new());

    struct Guard(Client, u8);

    impl Drop for Guard {
        fn drop(&mut self) {
            self.0.shared::<Order>().lock().unwrap().push(self.1);
        }
    }

    let mut simulation = Simulation::new(2).seeds(1).script(async |cluster| {
        cluster.sleep(SECOND).await;
        cluster.freeze(N2);
        cluster.sleep(SECOND).await;
        cluster.kill(N2);
        cluster.sleep(SECOND).await;
        ORDERS.lock().unwrap().push(cluster.shared::<Order>().lock().unwrap().clone());
        Ok(())
    });
    for number in 0..8 {
        // The end of a tokio task wakes this code, as the end of a subscription wakes its node.
        simulation = simulation.on_start(async move |client| {
            let _guard = Guard(client, number);
            Ok(tokio::spawn(std::future::pending::<()>()).await?)
        });
    }
    // All runtimes of a program take the ids of their tasks from one counter.
    let other_runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    for _ in 0..4 {
        simulation.clone().run();
        other_runtime.spawn(async {});
    }
    let orders = ORDERS.lock().unwrap();
    assert_eq!(orders[0].len(), 8);
    assert!(orders.iter().all(|order| *order == orders[0]), "{orders:?}");
}
