//! A node whose environment names another S3 store than that of its peers makes the backup unhealthy.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use holdfast_testing::wait::holds_in;
use rand::rngs::StdRng;
use tokio::{
    io::{self, AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
    task::JoinSet,
};

use super::tool::{S3_KEYS, command_of, put, try_ctl};
use crate::harness::{Cluster, PATIENCE, run, until};

type Objects = Arc<Mutex<BTreeMap<String, Vec<u8>>>>;

/// An S3 store in memory, with the bucket `b`. It serves while its tasks live.
struct Store {
    url: String,
    objects: Objects,
    _tasks: JoinSet<()>,
}

impl Store {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let (objects, mut tasks) = (Objects::default(), JoinSet::new());
        let served = objects.clone();
        tasks.spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                tokio::spawn(serve(socket, served.clone()));
            }
        });
        Self {
            url,
            objects,
            _tasks: tasks,
        }
    }

    fn start_node(&self, cluster: &mut Cluster, id: u64) {
        cluster.node_mut(id).start_as(|command| {
            let command = command.env_clear().envs(S3_KEYS);
            command.env("AWS_ENDPOINT_URL", &self.url);
        });
    }
}

fn listing(objects: &BTreeMap<String, Vec<u8>>, query: &str) -> String {
    let query = query.replace("%2F", "/");
    let value = |name: &str| query.split('&').find_map(|it| it.strip_prefix(name));
    let (prefix, after) = (value("prefix=").unwrap_or(""), value("start-after="));
    let mut rows = Vec::new();
    for (key, bytes) in objects.iter().filter(|it| Some(&**it.0) > after) {
        let Some(rest) = key.strip_prefix(prefix) else {
            continue;
        };
        rows.push(match rest.split_once('/').filter(|_| value("delimiter=").is_some()) {
            Some((folder, _)) => {
                format!("<CommonPrefixes><Prefix>{prefix}{folder}/</Prefix></CommonPrefixes>")
            }
            None => format!(
                "<Contents><Key>{key}</Key><Size>{}</Size><LastModified>2026-01-01T00:00:00Z</LastModified></Contents>",
                bytes.len()
            ),
        });
    }
    rows.dedup();
    format!("<ListBucketResult>{}</ListBucketResult>", rows.concat())
}

/// Answers one request, and closes the connection.
async fn serve(socket: TcpStream, objects: Objects) -> io::Result<()> {
    let (mut socket, mut head) = (BufReader::new(socket), String::new());
    while !head.ends_with("\r\n\r\n") {
        if socket.read_line(&mut head).await? == 0 {
            return Ok(());
        }
    }
    let header = |name: &str| head.lines().find_map(|it| it.strip_prefix(name));
    let mut sent = vec![0; header("content-length: ").map_or(0, |it| it.parse().unwrap())];
    socket.read_exact(&mut sent).await?;
    let target = head.split(' ').nth(1).unwrap();
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let key = path.trim_start_matches("/b/");
    let (mut status, mut body) = {
        let mut objects = objects.lock().unwrap();
        let is_put = head.starts_with("PUT");
        match objects.get(key).cloned() {
            Some(_) if is_put && header("if-none-match: ").is_some() => (412, Vec::new()),
            _ if is_put => {
                objects.insert(key.to_owned(), sent);
                (200, Vec::new())
            }
            Some(bytes) => (200, bytes),
            None if query.contains("list-type") => (200, listing(&objects, query).into_bytes()),
            None => (404, Vec::new()),
        }
    };
    let mut range = String::new();
    if let Some(asked) = header("range: bytes=").filter(|_| status == 200) {
        let (first, last) = asked.split_once('-').unwrap();
        let first: usize = first.parse().unwrap();
        let last = (body.len() - 1).min(last.parse().unwrap());
        range = format!("content-range: bytes {first}-{last}/{}\r\n", body.len());
        (status, body) = (206, body[first..=last].to_vec());
    }
    let length = body.len();
    let answer = format!(
        "HTTP/1.1 {status} -\r\nconnection: close\r\netag: \"1\"\r\nlast-modified: Thu, 01 Jan 2026 00:00:00 GMT\r\n\
         {range}content-length: {length}\r\n\r\n"
    );
    socket
        .write_all(&[answer.into_bytes(), body].concat())
        .await
}

async fn check(cluster: &Cluster) -> (bool, String) {
    let output = command_of(cluster, "status --check")
        .output()
        .await
        .unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.success(), text)
}

async fn until_healthy(cluster: &Cluster) {
    until("the cluster is healthy", 3 * PATIENCE, async || {
        let (passes, text) = check(cluster).await;
        holds_in(passes, text)
    })
    .await;
}

/// Restarts node 3 with another store, which is empty or a copy of the real one. Checks the finding, and its end.
async fn assert_reported(rng: &mut StdRng, is_copy: bool, finding: &str) {
    let (real, other) = (Store::start().await, Store::start().await);
    let mut cluster = Cluster::down(rng, |it| it.backup.to = "s3://b/x".into());
    (1..=3).for_each(|id| real.start_node(&mut cluster, id));
    until_healthy(&cluster).await;
    put(&cluster.client(1).await, "before", "1").await;
    let verify = format!("backup verify --from s3://b/x?endpoint={}", real.url);
    try_ctl(&cluster, &verify).await.unwrap();

    cluster.node_mut(3).term().await;
    if is_copy {
        let objects = real.objects.lock().unwrap().clone();
        *other.objects.lock().unwrap() = objects;
    }
    other.start_node(&mut cluster, 3);
    put(&cluster.client(1).await, "after", "1").await;
    until("the other store is reported", 3 * PATIENCE, async || {
        let (passes, text) = check(&cluster).await;
        holds_in(!passes && text.contains(finding), text)
    })
    .await;

    cluster.node_mut(3).term().await;
    real.start_node(&mut cluster, 3);
    until_healthy(&cluster).await;
    try_ctl(&cluster, &verify).await.unwrap();
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn an_empty_store_is_reported() {
        run(async |rng| assert_reported(rng, false, "different archives").await);
    }

    #[test]
    #[ignore = "waits for a check that comes twice a minute"]
    fn a_copy_of_the_store_is_reported() {
        run(async |rng| assert_reported(rng, true, "although the leader has archived it").await);
    }
}
