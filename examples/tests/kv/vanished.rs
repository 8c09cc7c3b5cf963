//! A client that disappears in the middle of a request does not keep its permit.

use std::time::Duration;

use reqwest::StatusCode;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::front::{Front, REQUESTS};

/// A request with only two of its five body bytes. The rest is never sent.
const HALF: &[u8] = b"PUT /kv/k HTTP/1.1\r\nhost: kv\r\ncontent-length: 5\r\n\r\nva";

#[tokio::test]
async fn an_unfinished_upload_times_out_and_releases_its_permit() {
    let front = Front::start(&[], 200).await.with_leaders().await;
    let address = front.url.strip_prefix("http://").unwrap();
    let mut vanished = Vec::new();
    for _ in 0..REQUESTS {
        let mut client = TcpStream::connect(address).await.unwrap();
        client.write_all(HALF).await.unwrap();
        vanished.push(client);
    }
    for mut client in vanished {
        let mut answer = String::new();
        let told = client.read_to_string(&mut answer);
        timeout(Duration::from_secs(30), told)
            .await
            .unwrap()
            .unwrap();
        assert!(answer.starts_with("HTTP/1.1 408 "), "{answer}");
    }
    let read = front.get("/kv/k?consistency=local").await;
    assert_eq!(read.status(), StatusCode::NOT_FOUND, "a permit is free");
    front.stop().await;
}
