//! A client that sends exactly the given bytes, so that tests can forge any header.

use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::cluster::TIMEOUT;

pub(crate) const JSON: &str = "Content-Type: application/json";

pub(crate) struct Http {
    pub(crate) url: String,
}

#[derive(Debug)]
pub(crate) struct Response {
    pub(crate) status: u16,
    /// The status line and the headers, in lower case.
    pub(crate) head: String,
    pub(crate) body: String,
}

impl Response {
    pub(crate) fn json<T: DeserializeOwned>(&self) -> T {
        assert_eq!(self.status, 200, "{self:?}");
        serde_json::from_str(&self.body).expect("the body fits the model")
    }

    /// Returns the status and the code of an error, such as `404 not_found`.
    pub(crate) fn error(&self) -> String {
        let error: Value = serde_json::from_str(&self.body).expect("errors are JSON");
        assert!(error["message"].is_string(), "{self:?}");
        format!("{} {}", self.status, error["code"].as_str().expect("errors have a code"))
    }
}

impl Http {
    pub(crate) async fn get(&self, path: &str) -> Response {
        self.send("GET", path, &[], "").await
    }

    pub(crate) async fn act(&self, action: Value) -> Response {
        self.send("POST", "api/action", &[JSON], &action.to_string()).await
    }

    pub(crate) async fn send(
        &self,
        method: &str,
        path: &str,
        headers: &[&str],
        body: &str,
    ) -> Response {
        let (mut response, mut reader) = self.open(method, path, headers, body).await;
        let read = timeout(TIMEOUT, reader.read_to_string(&mut response.body)).await;
        // The server resets the connection if it has not read the whole request.
        drop(read.expect("the response ends"));
        response
    }

    /// Sends a request, and reads the head of the response. HTTP/1.0 has no chunks to decode.
    pub(crate) async fn open(
        &self,
        method: &str,
        path: &str,
        headers: &[&str],
        body: &str,
    ) -> (Response, BufReader<TcpStream>) {
        let (host, prefix) = self.url["http://".len()..].split_once('/').expect("a path follows");
        let mut request = format!("{method} /{prefix}{path} HTTP/1.0\r\n");
        if !headers.iter().any(|header| header.starts_with("Host")) {
            request += &format!("Host: {host}\r\n");
        }
        request.extend(headers.iter().map(|header| format!("{header}\r\n")));
        request += &format!("Content-Length: {}\r\n\r\n{body}", body.len());
        let mut reader = BufReader::new(TcpStream::connect(host).await.expect("it listens"));
        reader.write_all(request.as_bytes()).await.expect("the server reads");
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            let read = timeout(TIMEOUT, reader.read_line(&mut head)).await;
            assert_ne!(read.expect("the server answers").expect("the head is text"), 0, "{head}");
        }
        let status = head[9..12].parse().expect("the first line has a status");
        (Response { status, head: head.to_lowercase(), body: String::new() }, reader)
    }
}
