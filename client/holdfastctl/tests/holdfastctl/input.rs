//! Tests of unusual input: empty, truncated, saved by another editor, or written for etcdctl.

use serde_json::json;

use crate::cluster::Cluster;

#[test]
fn empty_or_cut_input_is_reported() {
    let cluster = Cluster::start(&["a"]);
    for (input, command, code, message) in [
        ("", "put k", 0, "standard input was empty"),
        ("", "txn", 0, "standard input was empty"),
        (r"\nput k val", "txn", 0, "line 2 has no line end"),
        (
            r"\n\n\nput no v\n",
            "txn",
            0,
            "the text after it is ignored",
        ),
        (r#"\nput no "val"#, "txn", 2, "not closed"),
        (
            r"\nput no gr\303",
            "txn",
            2,
            "line 2: the text is not UTF-8",
        ),
        (
            r#"{"success": [{"put": {"key": "no", "value": "va"#,
            "txn --json -",
            2,
            "EOF",
        ),
    ] {
        let ran = cluster.exits(code, &format!("printf '{input}' | holdfastctl {command}"));
        assert!(ran.stderr.contains(message), "{input}: {ran:?}");
    }
    cluster.exits(5, "holdfastctl get no");
    assert_eq!(cluster.exits(0, "holdfastctl put k ''").stderr, "");
}

#[test]
fn a_transaction_may_have_a_byte_order_mark_and_crlf() {
    let cluster = Cluster::start(&["a"]);
    for (input, options) in [
        (r"ver(a) = 0\r\n\r\nput a 1\r\n", ""),
        (r"\r\nput b 2\r\n\r\n\r\n", ""),
        (
            r#"{"success": [{"put": {"key": "c", "value": "3"}}]}\r\n"#,
            "--json -",
        ),
    ] {
        let script = format!(r"printf '\357\273\277{input}' | holdfastctl txn {options}");
        assert_eq!(cluster.exits(0, &script).stderr, "");
    }
    assert_eq!(cluster.output("holdfastctl get a z"), "a\n1\nb\n2\nc\n3\n");
}

#[test]
fn empty_variables_and_list_entries_count_as_not_set() {
    let cluster = Cluster::start(&["a"]);
    cluster.output("HOLDFAST_KEYSPACE= HOLDFAST_ZONE= holdfastctl put k v");
    let found = cluster.output(r#"holdfastctl get k --endpoints " $HOLDFAST_ENDPOINTS, ""#);
    assert_eq!(found, "k\nv\n");
}

#[test]
fn zone_is_not_mistaken_for_zones() {
    let cluster = Cluster::start(&["a"]);
    let ran = cluster.exits(2, "holdfastctl keyspace create orders --zone a,b");
    assert!(ran.stderr.contains("--zones"), "{ran:?}");
    let ran = cluster.exits(0, "holdfastctl keyspace create orders --zone a");
    assert!(ran.stderr.contains("--zones"), "{ran:?}");
    let ran = cluster.exits(0, "HOLDFAST_ZONE=a holdfastctl keyspace create carts");
    assert_eq!(ran.stderr, "");
}

#[test]
fn a_list_of_unset_variables_does_not_allow_all_zones() {
    let cluster = Cluster::start(&["a"]);
    let ran = cluster.exits(2, "holdfastctl keyspace alter default --zones ,");
    assert!(ran.stderr.contains("names no zone"), "{ran:?}");
    cluster.output("holdfastctl keyspace alter default --zones ''");
}

/// The expected output is that of etcdctl 3.5.
#[test]
fn commands_of_etcdctl_print_what_etcdctl_prints() {
    let cluster = Cluster::start(&["a"]);
    let header = &cluster.json("holdfastctl -w json put k v")["header"];
    let kvs = json!([{"key": "aw==", "create_revision": 2, "mod_revision": 2, "version": 1, "value": "dg=="}]);
    assert_eq!(
        cluster.json("holdfastctl get k --write-out=json"),
        json!({"header": header, "kvs": kvs, "count": 1})
    );
    let txn = cluster.json(r"printf '\nget k\n\n\n' | holdfastctl txn -w json");
    assert_eq!(
        txn["responses"][0]["Response"]["response_range"]["kvs"],
        kvs
    );
    assert_eq!(cluster.output("holdfastctl -w simple get k"), "k\nv\n");
    assert_eq!(
        cluster.json("holdfastctl -w json del k --prev-kv")["prev_kvs"],
        kvs
    );
    assert_eq!(
        cluster.output("holdfastctl compaction 2"),
        "compacted revision 2\n"
    );

    let url = format!("http://{}", cluster.endpoint(1));
    let line = cluster.output("holdfastctl member list");
    assert!(line.starts_with("1, started, "), "{line}");
    assert!(line.ends_with(&format!(", {url}, false\n")), "{line}");
    let member = &cluster.json("holdfastctl member list -w json")["members"][0];
    assert_eq!(
        (&member["ID"], &member["clientURLs"]),
        (&json!(1), &json!([url]))
    );
}
