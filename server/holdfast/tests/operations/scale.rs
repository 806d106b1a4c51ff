//! Measures the console with 1,000,000 keys and 300 keyspaces. docs/console.md has the command and the figures.

use std::time::{Duration, Instant};

use holdfast_client::{Client, Put};
use rand::RngExt;
use tokio::{task::JoinSet, time::sleep};

use crate::{
    browser::Browser,
    dev::{Dev, Running},
    harness::{PATIENCE, run_alone, until},
};

const KEYS: u64 = 1_000_000;
const KEYSPACES: usize = 300;
const WRITERS: usize = 64;
const ROUNDS: usize = 5;

/// Each question, the clicks that answer it from another page, and a text of the complete answer.
const QUESTIONS: &[(&str, &[&str], &str)] = &[
    (
        "what fills the space",
        &["Keyspaces", "default"],
        "Keys and values before compression",
    ),
    ("which node is slow", &["Nodes"], "node-3"),
    ("which keyspace is hot", &["Keyspaces"], "Hottest\nteam-7"),
    (
        "what happened at a given time",
        &["Events", "Show"],
        "Events\nTime",
    ),
    ("who is connected", &["Clients"], "team-7"),
    (
        "is every replica current",
        &["Map"],
        "every voter is current",
    ),
    (
        "what would this zone's loss break",
        &["Map", "What if zone-a is lost?"],
        "would stop",
    ),
    ("is the last backup good", &["Backups"], "has a good backup"),
    ("the first keys", &["Keys"], "of 1,000,000 keys"),
];

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

async fn fill(dev: &Dev, client: &Client) {
    let names: Vec<_> = (1..KEYSPACES).map(|it| format!("team-{it}")).collect();
    let settings = "--owner team@example.com --availability 99.9 --latency p99=50ms";
    dev.ctl(&format!("keyspace create {} {settings}", names.join(" ")))
        .await;
    for name in &names {
        client
            .keyspace(name)
            .unwrap()
            .put("key", "value")
            .await
            .unwrap();
    }
    let mut writers = JoinSet::new();
    for writer in 0..8 {
        let client = client.with_timeout(PATIENCE);
        writers.spawn(async move {
            for first in (writer * 100..KEYS).step_by(800) {
                let put = |it: u64| {
                    let kind = ["pods", "pods", "events", "secrets"][it as usize % 4];
                    let mut value = vec![0; 256];
                    rand::rng().fill(&mut value[..]);
                    Put::new(
                        format!("/registry/{kind}/namespace-{}/{it}", it % 1_000),
                        value,
                    )
                };
                client
                    .txn()
                    .and_then((first..first + 100).map(put))
                    .await
                    .unwrap();
            }
        });
    }
    writers.join_all().await;
}

fn write(dev: &Dev, writers: usize) -> Running {
    let flags = format!(
        "--concurrency {writers} --duration 1h --keys 1000 --value-size 16 --prefix {writers}/"
    );
    let mut bench = dev.command(&format!("holdfastctl --keyspace team-7 bench put {flags}"));
    Running::start(&mut bench, &dev.dir.path().join("bench.log"))
}

async fn writes(client: &Client) -> i64 {
    let answer = client.keyspace("team-7").unwrap().get("key").await;
    answer.unwrap().header.unwrap().revision
}

async fn answer(browser: &Browser, clicks: &[&str], text: &str) -> f64 {
    browser.click("Drills").await;
    browser.sees("main", "No drill has run").await;
    let began = Instant::now();
    for click in clicks {
        if *click == "Show" {
            let now = "new Date(Date.now() - new Date().getTimezoneOffset() * 6e4).toISOString().slice(0, 16)";
            (browser.evaluate(&format!(
                "document.querySelector('main input').value = {now}"
            )))
            .await;
        }
        browser.click(click).await;
    }
    browser.sees("main", text).await;
    began.elapsed().as_secs_f64()
}

/// CPU seconds of all nodes.
fn cpu(dev: &Dev) -> f64 {
    let ticks = (1..=3).map(|node| {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", dev.process_of(node))).unwrap();
        stat.split(' ')
            .skip(13)
            .take(2)
            .map(|it| it.parse::<f64>().unwrap())
            .sum::<f64>()
    });
    ticks.sum::<f64>() / 100.0
}

#[test]
#[ignore = "a measurement; it needs chromium and a release build"]
fn measure_the_console() {
    run_alone(async |_| {
        let dev = Dev::start("-- --backup-to {dir}/backups").await;
        let client = dev.client().await;
        fill(&dev, &client).await;
        until("all backups", 5 * PATIENCE, async || {
            let keyspaces = client.activity().await.unwrap().keyspaces.into_iter();
            let mut states = keyspaces.map(|it| it.state.unwrap_or_default());
            let behind = states.find(|it| {
                it.backup
                    .as_ref()
                    .is_none_or(|backup| backup.revision < it.revision)
            });
            sleep(Duration::from_secs(1)).await;
            behind.map_or(Ok(()), |it| Err(format!("{it:?}")))
        })
        .await;
        let (browser, console) = (
            Browser::start(dev.dir.path()).await,
            format!("http://{}/console/", dev.address(1)),
        );
        let hot = client.keyspace("team-7").unwrap();
        let light_load = tokio::spawn(async move {
            while hot.put("key", "value").await.is_ok() {
                sleep(Duration::from_millis(20)).await;
            }
        });
        browser.open(&console).await;
        println!("| question | clicks | first | median |");
        for (question, clicks, text) in QUESTIONS {
            let mut times = Vec::new();
            for _ in 0..ROUNDS {
                times.push(answer(&browser, clicks, text).await);
            }
            browser.screenshot(&format!("scale-{question}")).await;
            println!(
                "| {question} | {} | {:.2} s | {:.2} s |",
                clicks.len(),
                times[0],
                median(times.clone())
            );
        }
        light_load.abort();

        // Short turns in alternation, because the speed of a shared machine drifts.
        let mut writers = None;
        for (load, rounds) in [("idle", ROUNDS), ("under load", 4 * ROUNDS + 1)] {
            let mut turns = [(); 3].map(|()| (Vec::new(), Vec::new()));
            for _ in 0..rounds {
                for (page, (rates, cores)) in ["", "#/", "#/keyspaces"].iter().zip(&mut turns) {
                    browser
                        .open(&if page.is_empty() {
                            "about:blank".to_owned()
                        } else {
                            format!("{console}{page}")
                        })
                        .await;
                    sleep(Duration::from_millis(700)).await;
                    let before = (writes(&client).await, Instant::now(), cpu(&dev));
                    sleep(Duration::from_secs(2)).await;
                    let written = writes(&client).await - before.0;
                    let seconds = before.1.elapsed().as_secs_f64();
                    rates.push(written as f64 / seconds);
                    cores.push((cpu(&dev) - before.2) / seconds);
                }
            }
            for (page, (rates, cores)) in ["no console", "map", "keyspaces"].iter().zip(turns) {
                println!(
                    "{load}, {page}: {:.0} puts/s, nodes use {:.3} cores",
                    median(rates),
                    median(cores)
                );
            }
            writers.get_or_insert_with(|| write(&dev, WRITERS));
        }
        drop(writers);

        // Node 1 serves the page.
        for (node, zone) in [(3, "zone-c"), (1, "zone-a")] {
            browser.open(&format!("{console}#/")).await;
            browser.sees("main", "every voter is current").await;
            let began = Instant::now();
            dev.kill(node);
            browser
                .sees(&format!("[aria-label={zone}] h2"), "lost")
                .await;
            println!(
                "{zone} shows as lost after {:.2} s",
                began.elapsed().as_secs_f64()
            );
            browser.sees("main", "keyspaces at risk").await;
            browser.screenshot(&format!("scale-lost-{zone}")).await;
            dev.restart_killed();
        }
    });
}
