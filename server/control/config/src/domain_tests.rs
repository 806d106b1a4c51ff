//! Tests of the settings `node.keyspace_domains` and `node.peer_routes`.

use super::{Config, load, tests::flags};

/// Loads the configuration of a single node with one additional flag.
fn load_with(flag: &str, text: &str) -> Result<Config, String> {
    let required = [("id", "1"), ("zone", "zone-a"), ("data-dir", "data")];
    let mut given = flags(&required);
    given.flags.insert(flag.to_owned(), text.to_owned());
    load(&given).map_err(|e| e.to_string())
}

#[test]
fn domains_of_keyspaces_are_names() {
    let with = |text: &str| load_with("keyspace-domains", text).map(|it| it.node.keyspace_domains);
    assert_eq!(
        with("example.com, localhost").unwrap(),
        ["example.com", "localhost"]
    );
    assert!(with("").unwrap().is_empty(), "no host names a keyspace");
    for wrong in [
        ".example.com",
        "example.com.",
        "a..b",
        "10.0.0.1",
        "a b",
        "-a.b",
    ] {
        let refused = with(wrong).unwrap_err();
        assert!(refused.contains("node.keyspace_domains = "), "{refused}");
    }
}

#[test]
fn a_route_replaces_the_advertised_url_of_a_peer() {
    let with = |routes: &str| load_with("peer-route", routes);
    let config = with("2=http://127.0.0.1:7380/, 3=http://tunnel:7381").unwrap();
    let own = "http://10.0.0.2:2380";
    assert_eq!(config.node.route(2, own), "http://127.0.0.1:7380");
    assert_eq!(config.node.route(4, own), own);
    let warnings = config.warnings().join("\n");
    assert!(warnings.contains("a route to node 2, which"), "{warnings}");
    for (wrong, part) in [
        ("2", "`2` must be ID=URL"),
        (
            "1=http://a:1",
            "peer_routes[0].id = 1 (from --peer-route): must be the number of another node",
        ),
        (
            "2=http://a:1,2=http://b:1",
            "peer_routes[1].id = 2 (from --peer-route): is given twice",
        ),
        (
            "2=http://a",
            "peer_routes[0].url = http://a (from --peer-route): has no port",
        ),
    ] {
        let refused = with(wrong).unwrap_err();
        assert!(refused.contains(part), "{refused}");
    }
}
