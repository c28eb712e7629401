//! Bare tokio: tasks with a channel as their mailbox, and length-delimited frames over TCP. This is
//! the limit for all projects that run on tokio.

use std::io::Result;
use std::net::Ipv4Addr;
use std::sync::Arc;

use ordu_bench::Work;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader, BufWriter};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc, oneshot};

/// The capacity of a mailbox, as in Ordu.
const MAILBOX: usize = 1_024;

/// A number, and the channel for the reply if the sender waits for one.
type Message = (u64, Option<oneshot::Sender<u64>>);

type Connection = (BufReader<OwnedReadHalf>, BufWriter<OwnedWriteHalf>);

/// A process in this program, and one in the server.
pub(crate) struct Processes {
    local: mpsc::Sender<Message>,
    /// Forwards messages to the process in the server.
    remote: mpsc::Sender<Message>,
    port: u16,
}

impl Processes {
    /// Connects to the server at `port`.
    pub(crate) async fn connect(port: u16) -> Self {
        let (local, mut inbox) = mpsc::channel::<Message>(MAILBOX);
        tokio::spawn(async move {
            let mut sum = 0;
            while let Some((number, reply)) = inbox.recv().await {
                sum += number;
                if let Some(reply) = reply {
                    reply.send(sum).expect("the caller waits");
                }
            }
        });
        Self { local, remote: forward(connect(port).await), port }
    }

    pub(crate) async fn round(&self, work: Work) -> Option<f64> {
        let Self { local, remote, port } = self;
        Some(match work {
            Work::CallByName => return None,
            Work::LocalCall | Work::LocalCalls => {
                work.round(|times| call(local.clone(), times)).await
            }
            Work::RemoteCall => work.round(|times| call_directly(*port, times)).await,
            Work::RemoteCalls => work.round(|times| call(remote.clone(), times)).await,
            Work::RemoteSends => work.round(|times| send(remote.clone(), times)).await,
            Work::Starts | Work::StartsOnThreeNodes => work.round(start).await,
        })
    }
}

async fn call(to: mpsc::Sender<Message>, times: usize) {
    for _ in 0..times {
        let (caller, reply) = oneshot::channel();
        to.send((0, Some(caller))).await.expect("the process runs");
        reply.await.expect("the process replies");
    }
}

async fn send(to: mpsc::Sender<Message>, times: usize) {
    for _ in 0..times {
        to.send((1, None)).await.expect("the process runs");
    }
    call(to, 1).await;
}

/// Calls the server without any other task between the caller and the socket.
async fn call_directly(port: u16, times: usize) {
    let (mut reader, mut writer) = connect(port).await;
    for _ in 0..times {
        write(&mut writer, 0).await.expect("the server runs");
        writer.flush().await.expect("the server runs");
        read(&mut reader).await.expect("the server replies");
    }
}

/// Starts tasks with a mailbox, and waits until all of them run.
async fn start(times: usize) {
    let running = Arc::new(Semaphore::new(0));
    let mut mailboxes = Vec::new();
    for _ in 0..times {
        let (mailbox, mut inbox) = mpsc::channel::<Message>(MAILBOX);
        let running = Arc::clone(&running);
        tokio::spawn(async move {
            running.add_permits(1);
            while inbox.recv().await.is_some() {}
        });
        mailboxes.push(mailbox);
    }
    for _ in 0..times {
        running.acquire().await.expect("the semaphore is open").forget();
    }
    // A task ends when its mailbox is dropped, which does not belong to the measurement.
    std::mem::forget(mailboxes);
}

/// Forwards messages over one connection. Messages that are ready at the same time are written
/// together.
fn forward((mut reader, mut writer): Connection) -> mpsc::Sender<Message> {
    let (mailbox, mut inbox) = mpsc::channel::<Message>(MAILBOX);
    let (callers, mut waiting) = mpsc::unbounded_channel::<oneshot::Sender<u64>>();
    tokio::spawn(async move {
        let mut batch = Vec::new();
        while 0 < inbox.recv_many(&mut batch, MAILBOX).await {
            for (number, caller) in batch.drain(..) {
                if let Some(caller) = caller {
                    callers.send(caller).expect("the other task runs");
                }
                write(&mut writer, number).await.expect("the server runs");
            }
            writer.flush().await.expect("the server runs");
        }
    });
    // The replies arrive in the order of the calls.
    tokio::spawn(async move {
        while let Ok(sum) = read(&mut reader).await {
            let caller = waiting.recv().await.expect("each reply belongs to a call");
            caller.send(sum).expect("the caller waits");
        }
    });
    mailbox
}

/// Starts the server. Returns its port.
pub(crate) async fn listen() -> u16 {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await;
    let listener = listener.expect("loopback has free ports");
    let port = listener.local_addr().expect("the listener is bound").port();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(answer(buffered(stream)));
        }
    });
    port
}

/// Adds up the numbers that arrive, and answers each 0 with the sum.
async fn answer((mut reader, mut writer): Connection) -> Result<()> {
    let mut sum = 0;
    loop {
        if reader.buffer().is_empty() {
            writer.flush().await?;
        }
        let number = read(&mut reader).await?;
        sum += number;
        if number == 0 {
            write(&mut writer, sum).await?;
        }
    }
}

async fn connect(port: u16) -> Connection {
    let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await;
    buffered(stream.expect("the server listens"))
}

fn buffered(stream: TcpStream) -> Connection {
    stream.set_nodelay(true).expect("the stream is connected");
    let (reader, writer) = stream.into_split();
    (BufReader::new(reader), BufWriter::new(writer))
}

/// Writes a frame: its length, and a number.
async fn write(writer: &mut BufWriter<OwnedWriteHalf>, number: u64) -> Result<()> {
    writer.write_u32(8).await?;
    writer.write_u64(number).await
}

async fn read(reader: &mut BufReader<OwnedReadHalf>) -> Result<u64> {
    let mut frame = vec![0; reader.read_u32().await? as usize];
    reader.read_exact(&mut frame).await?;
    Ok(u64::from_be_bytes(frame.try_into().expect("a frame has eight bytes")))
}
