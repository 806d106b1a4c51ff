//! An HTTP/1.1 client that exposes each chunk of a response.

use std::{collections::BTreeMap, io, net::SocketAddr};

use serde_json::Value;
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::TcpStream,
    time::timeout,
};

use crate::harness::{Node, PATIENCE};

/// One connection, which is used for any number of requests.
pub struct Http {
    socket: BufReader<TcpStream>,
    /// Extra header lines that are sent with every request.
    pub extra: &'static str,
    /// Headers of the last response.
    pub headers: BTreeMap<String, String>,
}

impl Http {
    pub async fn connect(node: &Node) -> Self {
        Self::to(node.config.node.client_addr).await.unwrap()
    }

    pub async fn to(address: SocketAddr) -> io::Result<Self> {
        Ok(Self {
            socket: BufReader::new(TcpStream::connect(address).await?),
            extra: "",
            headers: BTreeMap::new(),
        })
    }

    pub async fn write(&mut self, text: &str) {
        self.socket.write_all(text.as_bytes()).await.unwrap();
    }

    /// Sends a request and returns the status. The body is not read yet.
    pub async fn send(&mut self, method: &str, path: &str, body: &str) -> u16 {
        let (extra, length) = (self.extra, body.len());
        let head = format!("{method} {path} HTTP/1.1\r\n{extra}Content-Length: {length}\r\n\r\n");
        self.write(&(head + body)).await;
        self.head().await
    }

    pub async fn head(&mut self) -> u16 {
        let status = self.line().await[9..12].parse().unwrap();
        self.headers.clear();
        while let Some((name, value)) = self.line().await.split_once(':') {
            self.headers
                .insert(name.to_lowercase(), value.trim().to_owned());
        }
        status
    }

    async fn line(&mut self) -> String {
        let mut line = String::new();
        let read = timeout(PATIENCE, self.socket.read_line(&mut line)).await;
        assert!(read.unwrap().unwrap() > 0, "the connection was closed");
        line.trim_end().to_owned()
    }

    async fn bytes(&mut self, length: usize) -> String {
        let mut bytes = vec![0; length];
        let read = timeout(PATIENCE, self.socket.read_exact(&mut bytes)).await;
        read.unwrap().unwrap();
        String::from_utf8(bytes).unwrap()
    }

    /// Returns the next chunk of a chunked response, or `None` at its end.
    pub async fn chunk(&mut self) -> Option<String> {
        let length = usize::from_str_radix(&self.line().await, 16).unwrap();
        let chunk = self.bytes(length).await;
        assert_eq!(self.line().await, "");
        (length > 0).then_some(chunk)
    }

    pub async fn body(&mut self) -> String {
        if let Some(length) = self.headers.get("content-length") {
            return self.bytes(length.parse().unwrap()).await;
        }
        let mut body = String::new();
        while let Some(chunk) = self.chunk().await {
            body += &chunk;
        }
        body
    }

    pub async fn get(&mut self, path: &str) -> (u16, String) {
        (self.send("GET", path, "").await, self.body().await)
    }

    pub async fn post(&mut self, path: &str, body: &str) -> (u16, Value) {
        let status = self.send("POST", path, body).await;
        (status, serde_json::from_str(&self.body().await).unwrap())
    }

    /// Posts JSON, asserts status 200, and returns the response.
    pub async fn ok(&mut self, path: &str, body: Value) -> Value {
        let (status, response) = self.post(path, &body.to_string()).await;
        assert_eq!(status, 200, "{path}: {response}");
        response
    }
}
