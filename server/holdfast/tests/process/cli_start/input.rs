//! Settings as people write them: alternative spellings, misnamed environment variables, and habits from etcd.

use std::{fs, path::Path};

use super::*;

/// Returns the configuration and the warnings of a successful check.
fn accepted(output: &Output) -> (Config, String) {
    assert!(output.status.success(), "{output:?}");
    let warnings = String::from_utf8_lossy(&output.stderr).into_owned();
    (Config::from_toml(&stdout(output)).unwrap(), warnings)
}

fn flags(line: &str) -> Output {
    start_check(&line.split_whitespace().collect::<Vec<_>>())
}

fn variable(name: &str, value: &str) -> (Config, String) {
    accepted(&holdfast_with(
        &[&["start", "--check"], &REQUIRED[..]].concat(),
        &[(name, value)],
    ))
}

/// Checks a file in `dir`, with `dir/user` as the home directory.
fn file_in(dir: &Path, contents: impl AsRef<[u8]>) -> Output {
    fs::write(dir.join("node.toml"), contents).unwrap();
    let _shared = MACHINE.read();
    holdfast_command()
        .args(["start", "--check", "--config", "node.toml"])
        .current_dir(dir)
        .env_clear()
        .env("HOME", dir.join("user"))
        .output()
        .unwrap()
}

fn file(contents: impl AsRef<[u8]>) -> Output {
    file_in(tempfile::tempdir().unwrap().path(), contents)
}

const NODE: &str = "[node]\nid = 1\nzone = 'zone-a'\ndata_dir = 'data'\n";

#[test]
fn a_file_is_read_as_editors_save_it() {
    let text = format!("\u{feff}{}", NODE.replace('\n', "\r\n"));
    let bytes: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    assert_eq!(accepted(&file(bytes)), accepted(&file(NODE)));
    refused(
        &file(NODE.replace('\'', "’")),
        &["node.toml", "line 3", "must be quoted"],
    );
}

#[test]
fn every_number_may_be_quoted_and_choices_ignore_case() {
    let plain = flags("--peer-route 2=http://127.0.0.1:7380 --log-format JSON");
    let respell = |line: &str| match line.split_once(" = ") {
        Some((name, value)) if value.parse::<u64>().is_ok() => format!("{name} = \"{value}\"\n"),
        Some((name @ ("format" | "engine"), value)) => {
            format!("{name} = {}\n", value.to_uppercase())
        }
        _ => format!("{line}\n"),
    };
    let text: String = stdout(&plain).lines().map(respell).collect();
    assert!(
        text.contains("id = \"1\"") && text.contains("JSON"),
        "{text}"
    );
    assert_eq!(accepted(&file(text)), accepted(&plain));
}

#[test]
fn a_tilde_is_the_home_directory_unless_the_literal_path_holds_data() {
    let dir = tempfile::tempdir().unwrap();
    let check = |path: &str| {
        let text = NODE.replace("'data'", &format!("'{path}'"));
        let (config, warnings) = accepted(&file_in(dir.path(), text));
        (config.node.data_dir, warnings)
    };
    assert_eq!(
        check("~/holdfast"),
        (dir.path().join("user/holdfast"), String::new())
    );
    fs::create_dir_all(dir.path().join("~/holdfast/log")).unwrap();
    for (given, used, warning) in [
        ("~/holdfast", "./~/holdfast".into(), "already holds data"),
        (
            "~/other",
            dir.path().join("user/other"),
            "not the folder named `~`",
        ),
        ("$HOME/other", "$HOME/other".into(), "exactly as written"),
    ] {
        let (path, warnings) = check(given);
        assert_eq!(path, used);
        assert!(warnings.contains(warning), "{warnings}");
    }
}

#[test]
fn client_addresses_may_be_names_and_lists() {
    for output in [
        file(format!(
            "{NODE}client_addr = ['localhost:2379', '192.0.2.1:2379']"
        )),
        file(format!(
            "{NODE}client_addr = 'localhost:2379, 192.0.2.1:2379, 127.0.0.1:2379'"
        )),
        flags("--client-addr localhost:2379 --client-addr http://192.0.2.1:2379/"),
    ] {
        let node = accepted(&output).0.node;
        assert_eq!(
            format!("{:?}", node.client_addrs()),
            "[127.0.0.1:2379, 192.0.2.1:2379]"
        );
        assert_eq!(node.advertise_client_url, "http://192.0.2.1:2379");
    }
    let named = flags(
        "--peer-addr localhost:2380 --initial-cluster 1=zone-a=http://localhost:2380=http://localhost:2379",
    );
    assert_eq!(
        accepted(&named).0.node.advertise_peer_url,
        "http://localhost:2380"
    );
    refused(
        &flags("--client-addr localhost:2379,localhost:2380"),
        &["different ports"],
    );
}

#[test]
fn a_misnamed_variable_is_refused_with_the_right_name() {
    for (name, advice) in [
        ("HOLDFAST_INITIAL_CLUSTER", "use HOLDFAST_CLUSTER_MEMBERS"),
        ("HOLDFAST_DATA_DIR", "use HOLDFAST_NODE_DATA_DIR"),
        (
            "HOLDFAST_NODE_LOG_BYTES_MAX",
            "use HOLDFAST_STORAGE_LOG_BYTES_MAX",
        ),
        (
            "HOLDFAST_TRUSTED_CA_FILE",
            "use HOLDFAST_TLS_TRUSTED_CA_FILE",
        ),
        ("ETCD_CERT_FILE", "use HOLDFAST_TLS_CERT_FILE"),
        ("HOLDFAST_NODE_IDD", "see `holdfast start --help`"),
    ] {
        let args = [&["start", "--check"], &REQUIRED[..]].concat();
        refused(&holdfast_with(&args, &[(name, "x")]), &[name, advice]);
    }
    let warnings = variable("ETCD_LISTEN_CLIENT_URLS", "x").1;
    assert!(
        warnings.contains("is ignored: use HOLDFAST_NODE_CLIENT_ADDR"),
        "{warnings}"
    );
    // These environment variables belong to holdfastctl and to Kubernetes, not to the server.
    for name in [
        "HOLDFAST_ZONE",
        "HOLDFAST_ENDPOINTS",
        "HOLDFAST_SERVICE_HOST",
    ] {
        assert_eq!(variable(name, "x").1, "");
    }
    refused(
        &holdfast_with(&["start", "--check"], &[("HOLDFAST_ZONE", "a")]),
        &["use HOLDFAST_NODE_ZONE"],
    );
}

#[test]
fn similar_zones_and_an_oversized_cache_get_a_warning() {
    for (line, warning) in [
        (
            "--initial-cluster 1=zone-a=http://127.0.0.1:2380=http://127.0.0.1:2379,\
             2=Zone-A=http://127.0.0.1:2390=http://127.0.0.1:2389",
            "zones Zone-A and zone-a differ only in spelling",
        ),
        #[cfg(target_os = "linux")]
        ("--cache-bytes 900TiB", "storage.cache_bytes (900 TiB)"),
    ] {
        let warnings = accepted(&flags(line)).1;
        assert!(warnings.contains(warning), "{warnings}");
    }
}

#[test]
fn short_raft_timers_still_work_when_only_some_are_set() {
    let (config, warnings) = accepted(&flags(
        "--election-timeout-min-ms 150 --election-timeout-max-ms 300",
    ));
    assert_eq!(
        (
            config.raft.heartbeat_interval_ms,
            config.raft.election_timeout_max_ms
        ),
        (40, 300)
    );
    assert!(warnings.contains("deprecated"), "{warnings}");
}

#[test]
fn etcd_flags_with_the_same_meaning_are_accepted() {
    let etcd = flags(
        "--listen-client-urls http://0.0.0.0:3379 --advertise-client-urls http://192.0.2.1:3379 \
         --listen-peer-urls http://0.0.0.0:3380 --initial-advertise-peer-urls http://192.0.2.1:3380 \
         --initial-cluster-token one --heartbeat-interval 100 --max-request-bytes 2097152 \
         --max-txn-ops 7 --initial-cluster-state new --experimental-watch-progress-notify-interval=1s",
    );
    let ours = flags(
        "--client-addr 0.0.0.0:3379 --advertise-client-url http://192.0.2.1:3379 \
         --peer-addr 0.0.0.0:3380 --advertise-peer-url http://192.0.2.1:3380 \
         --cluster-name one --heartbeat-interval-ms 100 --request-bytes-max 2MiB --txn-ops-max 7 \
         --watch-progress-notify-interval 1s",
    );
    assert_eq!(accepted(&etcd), accepted(&ours));
}

#[test]
fn other_etcd_flags_are_refused_with_tips() {
    refused(
        &flags("--discovery-srv x --snapshot-count=5 --auto-tls"),
        &["--join", "--log-entries-max", "holdfastctl cert"],
    );
    for (line, tip) in [
        (
            "--initial-cluster s1=http://127.0.0.1:2380",
            "etcd's NAME=PEER_URL",
        ),
        ("--initial-cluster-state existing", "use --join"),
        ("--listen-client-urls https://127.0.0.1:2379", "TLS"),
        ("--advertise-client-urls http://a:1,http://b:1", "one URL"),
    ] {
        refused(&flags(line), &[tip]);
    }
    refused(&holdfast(&["--data-dir", "data"]), &["`holdfast start`"]);
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn an_empty_variable_counts_as_not_set() {
        let unset = accepted(&flags(""));
        for name in SETTINGS
            .iter()
            .map(|setting| setting.variable())
            .chain(["HOLDFAST_CONFIG".to_owned()])
        {
            let (config, warnings) = variable(&name, "");
            if name == "HOLDFAST_NODE_KEYSPACE_DOMAINS" {
                assert!(config.node.keyspace_domains.is_empty());
                assert!(warnings.contains("means an empty list"), "{warnings}");
            } else {
                assert_eq!((config, warnings), unset, "{name}");
            }
        }
    }
}
