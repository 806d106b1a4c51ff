//! The files of `deploy/monitoring` in a real Prometheus and Alertmanager.

use std::{fs, process::Command};

use holdfast_testing::{ports::free_ports, wait::holds_in};
use serde_json::Value;
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::TcpListener,
    time::timeout,
};

use super::dev::{Dev, Running, local, output};
use crate::{
    harness::{PATIENCE, repository, run, until},
    http::client::Http,
};

fn shipped(name: &str) -> String {
    fs::read_to_string(repository().join("deploy/monitoring").join(name)).unwrap()
}

/// Answers notifications until one has this path, alert and status. Returns the alert.
async fn notification(hook: &TcpListener, path: &str, name: &str, status: &str) -> Value {
    loop {
        let accepted = timeout(PATIENCE, hook.accept()).await;
        let mut socket = BufReader::new(accepted.expect(name).unwrap().0);
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            assert!(socket.read_line(&mut head).await.unwrap() > 0);
        }
        let length = head
            .lines()
            .find_map(|it| it.strip_prefix("Content-Length: "));
        let mut body = vec![0; length.unwrap().parse().unwrap()];
        socket.read_exact(&mut body).await.unwrap();
        socket
            .write_all(b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 0\r\n\r\n")
            .await
            .unwrap();
        let body: Value = serde_json::from_slice(&body).unwrap();
        let alert = &body["alerts"][0];
        if head.contains(path) && alert["labels"]["alertname"] == name && alert["status"] == status
        {
            return alert.clone();
        }
    }
}

async fn has_data(port: u16, query: &str) -> Result<(), String> {
    let mut http = Http::to(local(port)).await.map_err(|it| it.to_string())?;
    http.extra = "Host: localhost\r\n";
    let encoded: String = query.bytes().map(|byte| format!("%{byte:02x}")).collect();
    let (_, body) = http.get(&format!("/api/v1/query?query={encoded}")).await;
    let values = body.matches(r#""value":"#).count();
    holds_in(values > body.matches("NaN").count(), body)
}

#[test]
#[ignore = "needs Prometheus and Alertmanager in PATH"]
fn a_killed_zone_reaches_the_owner_and_the_dashboard_has_data() {
    run(async |_| {
        let dev = Dev::start("--restart-delay 100ms -- --backup-to {dir}/backups").await;
        dev.ctl("keyspace create orders --owner shop@example.com --availability 99")
            .await;
        let (dir, port) = (dev.dir.path(), free_ports(2));
        let hook = TcpListener::bind(local(0)).await.unwrap();
        let hook_url = format!("http://{}", hook.local_addr().unwrap());
        let routes = shipped("alertmanager.yml")
            .replace("https://chat.example.com", &hook_url)
            .replace("group_wait: 30s", "group_wait: 1s")
            .replace("group_interval: 5m", "group_interval: 1s");
        fs::write(
            dir.join("routes.yml"),
            format!("global: {{pagerduty_url: '{hook_url}/pager'}}\n{routes}"),
        )
        .unwrap();
        fs::write(dir.join("rules.yml"), shipped("rules.yml")).unwrap();
        let config = format!(
            "global: {{scrape_interval: 1s, evaluation_interval: 1s, external_labels: {{holdfast_docs: 'https://docs.example.com'}}}}\n\
             rule_files: [rules.yml]\n\
             alerting: {{alertmanagers: [{{static_configs: [{{targets: ['{}']}}]}}]}}\n\
             scrape_configs: [{{job_name: holdfast, static_configs: [{{targets: {:?}}}]}}]\n",
            local(port + 1),
            dev.endpoints()
        );
        fs::write(dir.join("prometheus.yml"), config).unwrap();
        let start = |name: &str, port: u16, flags: &[&str]| {
            let mut command = Command::new(name);
            command
                .current_dir(dir)
                .args(flags)
                .arg(format!("--web.listen-address={}", local(port)));
            Running::start(&mut command, &dir.join(format!("{name}.log")))
        };
        let flags = [
            "--config.file=routes.yml",
            "--storage.path=alerts",
            "--cluster.listen-address=",
        ];
        let _alertmanager = start("prometheus-alertmanager", port + 1, &flags);
        let _prometheus = start(
            "prometheus",
            port,
            &["--config.file=prometheus.yml", "--storage.tsdb.path=series"],
        );

        let orders = dev.client().await.keyspace("orders").unwrap();
        let dashboard: Value = serde_json::from_str(&shipped("dashboard.json")).unwrap();
        let panels = dashboard["panels"].as_array().unwrap().iter();
        let targets: Vec<_> = panels
            .filter_map(|it| it["targets"].as_array())
            .flatten()
            .collect();
        assert!(targets.len() > 15);
        for target in targets {
            let query = target["expr"].as_str().unwrap().replace("$job", "holdfast");
            let query = query
                .replace("$keyspace", ".*")
                .replace("$__rate_interval", "1m");
            until(&query, PATIENCE, async || {
                orders.put("key", "value").await.unwrap();
                has_data(port, &query).await
            })
            .await;
        }
        assert!(has_data(port, "ALERTS{alertstate='firing'}").await.is_err());

        dev.kill(1);
        let alert = notification(&hook, "/hooks/shop", "HoldfastKeyspaceAtRisk", "firing").await;
        assert_eq!(alert["labels"]["owner"], "shop@example.com");
        assert_eq!(alert["labels"]["keyspace"], "orders");
        let runbook = "https://docs.example.com/troubleshooting.md#holdfastkeyspaceatrisk";
        assert_eq!(alert["annotations"]["runbook_url"], runbook);
        let zone =
            "ALERTS{alertname='HoldfastZoneLost', alertstate='firing', member_zone='zone-a'}";
        until(zone, PATIENCE, async || has_data(port, zone).await).await;
        dev.restart_killed();
        notification(&hook, "/hooks/shop", "HoldfastKeyspaceAtRisk", "resolved").await;
    });
}

#[test]
#[ignore = "needs promtool in PATH"]
fn the_rules_pass_their_tests_and_each_has_a_test_and_a_runbook() {
    run(async |_| {
        let mut promtool = Command::new("promtool");
        promtool
            .args(["test", "rules"])
            .arg(repository().join("deploy/monitoring/rules.test.yml"));
        let (code, text) = output(promtool).await;
        assert_eq!(code, 0, "{text}");
        let runbooks = fs::read_to_string(repository().join("docs/troubleshooting.md")).unwrap();
        let (rules, tests) = (shipped("rules.yml"), shipped("rules.test.yml"));
        assert_eq!(
            rules.matches("- alert: ").count(),
            runbooks.matches("\n### Holdfast").count()
        );
        for rule in rules.split("- alert: ").skip(1) {
            let name = rule.lines().next().unwrap();
            assert!(
                rule.contains(&format!("/troubleshooting.md#{}'", name.to_lowercase())),
                "{name}"
            );
            assert!(
                runbooks.contains(&format!("\n### {name}\n")) && tests.contains(name),
                "{name}"
            );
        }
    });
}
