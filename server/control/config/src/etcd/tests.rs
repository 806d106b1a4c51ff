use std::{collections::BTreeMap, fs};

use super::{CommandLine, Effect, ROWS, load};
use crate::{Config, SnapshotFormat, settings::SETTINGS};

const THREE: &str =
    "--initial-cluster c=http://10.0.0.3:2380,a=http://10.0.0.1:2380,b=http://10.0.0.2:2380";

/// Loads a command line. Its words that look like `NAME=VALUE` with a capital name are environment variables.
fn load_as(line: &str, is_member: bool) -> Result<(Config, Vec<String>), String> {
    let is_variable = |word: &&str| word.starts_with(char::is_uppercase) && word.contains('=');
    let (variables, args): (Vec<_>, Vec<_>) = line.split_whitespace().partition(is_variable);
    let pairs = variables.iter().filter_map(|word| word.split_once('='));
    let environment: BTreeMap<_, _> = pairs.map(|(a, b)| (a.into(), b.into())).collect();
    let line = CommandLine::parse(args.into_iter().map(str::to_owned))?;
    let mut warnings = Vec::new();
    let config = load(&line, &environment, |_| is_member, &mut warnings);
    Ok((config.map_err(|error| error.to_string())?, warnings))
}

#[track_caller]
fn config(line: &str) -> Config {
    load_as(line, false).unwrap().0
}

#[track_caller]
fn refused(line: &str, why: &str) {
    let error = load_as(line, false).map(drop).expect_err(line);
    assert!(error.contains(why), "{line}: {error}");
}

fn with_file(text: impl AsRef<[u8]>, more: &str) -> Result<(Config, Vec<String>), String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, text).unwrap();
    load_as(
        &format!("--config-file {} {more}", file.path().display()),
        false,
    )
}

#[test]
fn without_flags_a_node_has_the_defaults_of_etcd() {
    let (config, warnings) = load_as("", false).unwrap();
    assert_eq!(warnings, [""; 0]);
    let node = &config.node;
    assert_eq!(
        (node.id, &*node.name, &*node.zone),
        (1, "default", "default")
    );
    assert_eq!(node.data_dir.to_str(), Some("default.etcd"));
    assert_eq!(node.client_listeners(), ["127.0.0.1:2379"]);
    assert_eq!(node.advertise_peer_url, "http://localhost:2380");
    assert_eq!(config.cluster.name, "etcd-cluster");
    assert_eq!(config.etcd.reported().to_string(), "3.7.1");
    assert_eq!(config.etcd.snapshot_format, SnapshotFormat::Etcd);
}

#[test]
fn flags_with_one_or_two_dashes_variables_and_the_file_mean_the_same() {
    let tls = "--key-file k --trusted-ca-file ca --listen-client-urls https://127.0.0.1:1";
    let expected = config(&format!(
        "--name=a --max-txn-ops 7 --cert-file c --client-cert-auth --experimental-watch-progress-notify-interval 10m0s {tls}"
    ));
    assert_eq!(expected.limits.txn_ops_max, 7);
    assert_eq!(expected.limits.watch_progress_notify_interval_ms, 600_000);
    assert!(expected.tls.client_cert_auth);
    for line in [
        "-name a -max-txn-ops=7 -cert-file c -client-cert-auth=T -watch-progress-notify-interval 10m",
        "ETCD_NAME=a ETCD_MAX_TXN_OPS=1 --max-txn-ops 7 ETCD_CERT_FILE=c ETCD_CLIENT_CERT_AUTH=true \
         ETCD_WATCH_PROGRESS_NOTIFY_INTERVAL=10m ETCD_WAL_DIR= ETCD_PROXY=off",
    ] {
        assert_eq!(config(&format!("{line} {tls}")), expected, "{line}");
    }
    let yaml = "name: 'a'\nmax-txn-ops: 7\nwal-dir:\nlisten-client-urls: https://127.0.0.1:1\n\
        watch-progress-notify-interval: 600000000000\nforce-new-cluster: false\npeer-transport-security:\n\
        client-transport-security:\n  cert-file: c\n  key-file: k\n  trusted-ca-file: ca\n  client-cert-auth: yes\n";
    let of_windows = format!("\u{feff}{}", yaml.replace('\n', "\r\n"));
    let in_utf16 = Vec::from_iter(of_windows.encode_utf16().flat_map(u16::to_le_bytes));
    for bytes in [yaml.as_bytes(), of_windows.as_bytes(), &in_utf16] {
        assert_eq!(with_file(bytes, "--name other").unwrap().0, expected);
    }
}

#[test]
fn each_form_that_etcd_follows_closes_the_client_port() {
    let start = "listen-client-urls: https://127.0.0.1:1\n\
        x-open: &open {cert-file: c, key-file: k, trusted-ca-file: ca, client-cert-auth: false}\n\
        x-closed: &closed {<<: *open, client-cert-auth: true}\n";
    let files = "cert-file: c, key-file: k, trusted-ca-file: ca";
    let expected = config(
        "--listen-client-urls https://127.0.0.1:1 --cert-file c --key-file k --trusted-ca-file ca --client-cert-auth",
    );
    for form in [
        "client-transport-security: *closed",
        "client-transport-security: {<<: *closed}",
        "client-transport-security: {!!merge <<: *closed}",
        "client-transport-security: {<<: [*closed, *open]}",
        "client-transport-security: {cert-file: c, <<: *closed}",
        "client-transport-security: {<<: *open, client-cert-auth: On}",
        "client-transport-security: *closed\nclient-cert-auth:\ntrusted-ca-file: ''",
        "<<: {client-transport-security: *closed}",
        &format!("Client-Transport-Security: {{{files}, CLIENT-CERT-AUTH: true}}"),
    ] {
        let loaded = with_file(format!("{start}{form}"), "").expect(form);
        assert_eq!(loaded.0, expected, "{form}");
    }
}

#[test]
fn ordinary_yaml_means_what_it_means_in_etcd() {
    let expected = config("--name a --quota-backend-bytes 8000000000");
    for text in [
        &b"name: b\nquota-backend-bytes: 8000000000\nname: a\n"[..],
        b"---\nname: a\nquota-backend-bytes: 8_000_000_000\n---\n# the end\n",
        b"name: !own a # Z\xfcrich\nquota-backend-bytes: 8e9\n...\n",
    ] {
        assert_eq!(with_file(text, "").unwrap().0, expected);
    }
    assert_eq!(with_file("# nothing\n", "").unwrap().0, config(""));
    let error = with_file(b"name: a\ndata-dir: Z\xfcrich", "").unwrap_err();
    assert!(error.contains("line 2: the text is not UTF-8"), "{error}");
}

#[test]
fn a_wrong_file_is_refused_with_its_cause() {
    let large = "#".repeat(2 << 20);
    for (text, more, why) in [
        ("name: [a", "", "line 1"),
        ("name: a\n<<: {name: b}", "", "put << first"),
        ("<<: a", "", "needs a mapping"),
        ("&a {<<: *a}", "", "limit exceeded"),
        ("name: a\n---\nname: b", "", "have no effect"),
        ("!!binary bmFtZQ==: a", "", "!!binary"),
        ("ClientTLSInfo: {CRLFile: a}", "", "client-crl-file"),
        (
            "client-transport-security: {client-cert-auth: true}\nclient-cert-auth: false",
            "",
            "two different values",
        ),
        ("[node]\nid = 1", "", "is refused"),
        (&large, "", "larger than"),
        (
            "peer-transport-security:\n  auto-tls: true\n  trusted-ca-file: ca",
            "",
            "would check no node",
        ),
        (
            "client-transport-security:\n  allowed-hostname: [a]",
            "",
            "a CA of its own",
        ),
        ("name: a", "--client-cert-auth", "put it into the file"),
    ] {
        let error = with_file(text, more).map(drop).expect_err(why);
        assert!(error.contains(why), "{error}");
    }
}

#[test]
fn each_flag_is_translated_or_gets_one_warning_or_is_refused() {
    let mut names = Vec::new();
    for row in ROWS {
        for name in row.names() {
            assert!(!names.contains(&name), "{name} has two rows");
            names.push(name);
            let line = format!("--{name}=true");
            match row.effect {
                Effect::Same => assert!(SETTINGS.iter().any(|it| it.flag == name), "{name}"),
                Effect::Renamed(ours) => assert!(SETTINGS.iter().any(|it| it.flag == ours)),
                Effect::Derived(_) => assert_ne!(load_as(&line, false), load_as("", false)),
                Effect::Ignored(why) => {
                    let warning = format!("{name} (from --{name}) is ignored: {why}");
                    assert_eq!(load_as(&line, false).unwrap(), (config(""), vec![warning]));
                }
                Effect::Refused(why) => refused(&line, why),
            }
        }
    }
    refused("--nmae a", "--nmae is a flag of neither");
    refused("--client-cert-auth true", "is not a flag");
    refused("--name", "needs a value");
}

#[test]
fn founders_agree_on_ids_and_members_in_any_order_and_any_zones() {
    let b = config(&format!(
        "--name b {THREE} --zone west --initial-cluster-token a/b"
    ));
    let c = config(
        "--name c HOLDFAST_ZONE=east --initial-cluster-token a/b \
         --initial-cluster a=http://10.0.0.1:2380,b=http://10.0.0.2:2380,c=http://127.0.0.1:2380,c=http://10.0.0.3:2380/",
    );
    assert_eq!((b.node.id, &*b.node.zone), (2, "west"));
    assert_eq!((c.node.id, &*c.node.zone), (3, "east"));
    assert_eq!(b.cluster, c.cluster);
    assert_eq!(b.cluster.members[2].name.as_deref(), Some("c"));
    assert_ne!(
        b.cluster.name,
        config("--initial-cluster-token a/c").cluster.name
    );
    refused(&format!("--name d {THREE}"), "lacks this node");
    let moved = format!("--name a {THREE} --initial-advertise-peer-urls http://10.0.0.9:2380");
    refused(&moved, "(from --initial-advertise-peer-urls)");
}

#[test]
fn a_member_ignores_the_flags_of_the_founding() {
    let joiner = config(&format!(
        "--name c {THREE} --initial-cluster-state existing"
    ));
    assert_eq!((joiner.node.id, &*joiner.cluster.name), (0, ""));
    assert_eq!(joiner.cluster.join_peers.len(), 3);
    let restarted = load_as(
        &format!("--name c {THREE} --initial-cluster-token other"),
        true,
    );
    let mut restarted = restarted.unwrap().0;
    // `--initial-cluster-token` matters only for an import of etcd's directory.
    restarted.etcd_directory.as_mut().unwrap().cluster_name = None;
    assert_eq!(restarted, joiner);
}

#[test]
fn the_scheme_of_each_client_url_decides_on_tls() {
    let urls = "--listen-client-urls http://127.0.0.1:1,https://0.0.0.0:2,unix:///run/A.sock \
        --advertise-client-urls http://127.0.0.1:1,https://db:2";
    let node = config(&format!("{urls} --cert-file c --key-file k")).node;
    assert_eq!(
        node.client_listeners(),
        ["0.0.0.0:2", "127.0.0.1:1", "unix:///run/A.sock"]
    );
    assert_eq!(node.plain_client_urls, ["http://127.0.0.1:1"]);
    assert_eq!(node.advertise_client_url, "https://db:2");
    refused(urls, "needs --cert-file");
    let unused = "--cert-file c --key-file k --trusted-ca-file ca";
    assert_eq!(config(unused), config(""));
    refused(
        &format!("{unused} --client-cert-auth"),
        "would check no client",
    );
    let overridden = "--listen-client-urls https://127.0.0.1:1 --client-addr 127.0.0.1:2";
    assert!(
        config(&format!("{unused} {overridden}"))
            .tls
            .is_required_of_clients()
    );
    let for_metrics = config(&format!(
        "{unused} --listen-metrics-urls https://127.0.0.1:3"
    ))
    .tls;
    assert!(for_metrics.serves_clients() && !for_metrics.is_required_of_clients());
    refused("--listen-client-urls unixs://a:1", "without TLS");

    let mut only_socket = config("--listen-client-urls unix://a:1");
    // A TOML file cannot hold the names of members, or the settings for importing etcd's directory.
    only_socket.etcd_directory = None;
    only_socket.cluster.members[0].name = None;
    assert_eq!(only_socket.node.client_addrs(), []);
    assert_eq!(
        Config::from_toml(&only_socket.to_toml()).unwrap(),
        only_socket
    );
    let any = "--listen-client-urls http://0.0.0.0:1 --advertise-client-urls http://0.0.0.0:1";
    assert_eq!(config(any).node.advertise_client_url, "http://localhost:1");
}

#[test]
fn the_peer_url_that_etcd_has_recorded_counts_unless_it_is_the_default() {
    let url = |recorded: &str| super::imported_peer_url(&[recorded.to_owned()], "http://flag:1");
    assert_eq!(url("http://recorded:1"), "http://recorded:1");
    assert_eq!(url("http://localhost:2380"), "http://flag:1");
}

#[test]
fn a_peer_port_with_http_stays_open_unless_a_flag_promises_to_close_it() {
    let files = "--peer-cert-file c --peer-key-file k";
    let open = config(files);
    let files = format!("{files} --peer-trusted-ca-file ca");
    assert!(config(&files).tls.is_required_of_peers());
    assert!(open.tls.serves_peers() && !open.tls.is_required_of_peers());
    assert_eq!(open.node.advertise_peer_url, "http://localhost:2380");
    for closing in ["--peer-client-cert-auth", "--peer-cert-allowed-cn a"] {
        assert!(
            config(&format!("{files} {closing}"))
                .tls
                .is_required_of_peers()
        );
        refused(
            &format!("--peer-auto-tls {closing}"),
            "--peer-trusted-ca-file",
        );
    }
}

#[test]
fn a_refused_flag_passes_where_etcd_ignores_it_too() {
    load_as("--discovery-srv example.com", true).unwrap();
    let secure = "--host-whitelist a --auto-tls --listen-client-urls https://127.0.0.1:1";
    config(secure);
    refused(&format!("{secure},http://127.0.0.1:2"), "Host header");
}

#[test]
fn a_self_signed_certificate_replaces_no_given_one_and_none_of_etcd() {
    let dir = tempfile::tempdir().unwrap();
    let line = format!("--peer-auto-tls --data-dir {}", dir.path().display());
    let of_etcd = dir.path().join("fixtures/peer");
    assert_eq!(config(&line).tls.peer_key_file, of_etcd.join("key.pem"));
    fs::create_dir_all(&of_etcd).unwrap();
    fs::write(of_etcd.join("key.pem"), "BEGIN EC PRIVATE KEY").unwrap();
    assert_eq!(
        config(&line).tls.peer_key_file,
        of_etcd.join("holdfast/key.pem")
    );
    let given = config(&format!("{line} --peer-cert-file c --peer-key-file k"));
    assert!(!given.tls.peer_cert_self_signed);
}

#[test]
fn a_port_0_is_advertised_as_the_port_that_was_chosen() {
    let url = "http://127.0.0.1:0";
    let node = config(&format!("--listen-peer-urls {url} --initial-advertise-peer-urls {url} --initial-cluster default={url}/")).node;
    assert_ne!(node.peer_addr.port(), 0);
    assert_eq!(
        node.advertise_peer_url,
        format!("http://{}", node.peer_addr)
    );
}
