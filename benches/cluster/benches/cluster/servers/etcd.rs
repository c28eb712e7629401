//! A put to etcd behind axum. It speaks gRPC, because the gateway for JSON would slow etcd down.
//! The usual client needs `protoc`, and a put has only two fields.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Path, State};
use axum::http::Request;
use axum::routing::post;
use bytes::Bytes;
use h2::client::SendRequest;
use tokio::net::TcpStream;
use tokio::time::sleep;

use super::{STATE_BYTES, text};

/// With its default window, h2 closes the connection if many small answers arrive at once.
const WINDOW_BYTES: u32 = 1 << 20;

type Member = SendRequest<Bytes>;

/// Each call goes to a random member, as the calls to Ordu go to all nodes.
pub(super) async fn router(addresses: &[String]) -> Router {
    let mut members = Vec::new();
    for address in addresses {
        members.push(loop {
            match connect(address).await {
                Ok(member) => break member,
                Err(_) => sleep(Duration::from_millis(100)).await,
            }
        });
    }
    let value = Arc::<str>::from(text(STATE_BYTES));
    let write = move |State(members): State<Arc<[Member]>>, Path(key): Path<String>| async move {
        let member = members[fastrand::usize(..members.len())].clone();
        put(member, &key, &value).await.unwrap();
    };
    Router::new().route("/counters/{key}", post(write)).with_state(members.into())
}

/// Fails until the member accepts a put.
async fn connect(address: &str) -> Result<Member, Box<dyn Error>> {
    let socket = TcpStream::connect(address).await?;
    socket.set_nodelay(true)?;
    let mut settings = h2::client::Builder::new();
    let handshake = settings.initial_connection_window_size(WINDOW_BYTES).handshake(socket);
    let (member, connection) = handshake.await?;
    tokio::spawn(connection);
    put(member.clone(), "ready", "").await?;
    Ok(member)
}

async fn put(member: Member, key: &str, value: &str) -> Result<(), Box<dyn Error>> {
    let message = [field(1, key), field(2, value)].concat();
    let frame = [&[0], &(message.len() as u32).to_be_bytes()[..], &message].concat();
    let request = Request::post("http://etcd/etcdserverpb.KV/Put")
        .header("content-type", "application/grpc")
        .header("te", "trailers");
    let (response, mut body) = member.ready().await?.send_request(request.body(())?, false)?;
    body.send_data(frame.into(), true)?;

    let mut answer = response.await?.into_body();
    while let Some(chunk) = answer.data().await {
        answer.flow_control().release_capacity(chunk?.len())?;
    }
    let trailers = answer.trailers().await?.unwrap_or_default();
    if trailers.get("grpc-status").is_none_or(|status| status != "0") {
        return Err(format!("etcd has refused a put: {trailers:?}").into());
    }
    Ok(())
}

/// Encodes a field of bytes in Protocol Buffers.
fn field(number: u8, content: &str) -> Vec<u8> {
    let mut bytes = vec![number << 3 | 2];
    let mut length = content.len();
    while 0x80 <= length {
        bytes.push(length as u8 | 0x80);
        length >>= 7;
    }
    bytes.push(length as u8);
    bytes.extend(content.as_bytes());
    bytes
}
