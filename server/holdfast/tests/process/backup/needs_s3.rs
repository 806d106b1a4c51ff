//! Continuous backup to a real S3 server: SeaweedFS, on loopback only and without telemetry.

use std::{
    fs::{self, File},
    path::Path,
    process::Stdio,
};

use rand::rngs::StdRng;
use serde_json::json;
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::TcpStream,
    process::{Child, Command},
};

use super::{archive::check_continuous_backup, tool::S3_KEYS};
use crate::harness::{PATIENCE, Workdir, free_ports, run, until};

const PORT_FLAGS: [&str; 8] = [
    "s3.port",
    "filer.port",
    "s3.port.grpc",
    "filer.port.grpc",
    "master.port",
    "master.port.grpc",
    "volume.port",
    "volume.port.grpc",
];

/// Returns the status line. SeaweedFS may keep the connection open for two minutes after its answer.
async fn request(port: u16, line: &str) -> Result<String, String> {
    let exchange = async {
        let mut socket = TcpStream::connect(("127.0.0.1", port)).await?;
        let request = format!("{line} HTTP/1.0\r\nContent-Length: 0\r\n\r\n");
        socket.write_all(request.as_bytes()).await?;
        let mut response = String::new();
        BufReader::new(socket).read_line(&mut response).await?;
        std::io::Result::Ok(response)
    };
    exchange.await.map_err(|error| error.to_string())
}

/// Starts a server that has the bucket `backups`. Returns it with its port.
async fn start_s3(rng: &mut StdRng, dir: &Path) -> (Child, u16) {
    let identities = json!({ "identities": [{
        "name": "test",
        "credentials": [{ "accessKey": S3_KEYS[0].1, "secretKey": S3_KEYS[1].1 }],
        "actions": ["Read", "Write", "List"],
    }]});
    fs::write(dir.join("s3.json"), identities.to_string()).unwrap();
    let ports = free_ports(rng, PORT_FLAGS.len());
    let port_flags = PORT_FLAGS.iter().zip(&ports);
    let mut weed = Command::new("weed");
    weed.args(["server", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-dir=."])
        .args(["-master.telemetry=false", "-master.peers=none"])
        .args(["-master.volumeSizeLimitMB=64", "-volume.max=32"])
        .args(["-s3", "-s3.config=s3.json", "-s3.port.iceberg=0"])
        .args(["-s3.localSocket=s3.sock", "-filer.localSocket=filer.sock"])
        .args(port_flags.map(|(flag, port)| format!("-{flag}={port}")))
        .current_dir(dir)
        .env_clear()
        .env("PATH", std::env::var_os("PATH").unwrap())
        .stdout(Stdio::null())
        .stderr(File::create(dir.join("weed.log")).unwrap())
        .kill_on_drop(true);
    let server = weed.spawn().expect("weed is in PATH");
    until("the S3 server answers", PATIENCE, async || {
        request(ports[0], "GET /status").await
    })
    .await;
    // SeaweedFS treats a directory below `/buckets` in its file service as a bucket.
    let created = request(ports[1], "POST /buckets/backups/").await.unwrap();
    assert!(created.contains(" 201 "), "{created}");
    (server, ports[0])
}

#[test]
#[ignore = "needs weed in PATH"]
fn continuous_backup_works_on_s3() {
    run(async |rng| {
        let dir = Workdir::new();
        let (mut server, port) = start_s3(rng, dir.path()).await;
        let to = format!("s3://backups/one/cluster?endpoint=http://127.0.0.1:{port}");
        // Use 11 MiB, because an object above 10 MiB needs a multipart upload.
        check_continuous_backup(rng, &to, 11).await;
        server.kill().await.unwrap();
    });
}
