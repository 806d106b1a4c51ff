//! The audit log of a cluster.

use std::fs;

use serde_json::Value;

use super::*;

#[test]
fn each_request_has_one_line_with_its_user_and_keys_and_no_value() {
    run(async |rng| {
        let (cluster, root) = start(rng, 4, |config| {
            config.audit.to = config.node.data_dir.with_extension("audit");
            config.audit.keys = true;
            config.audit.rules = vec!["skip kind=status".into(), "skip prefix=a/tmp".into()];
        })
        .await;
        let [_, without_replica] = create_orders(&root).await;
        grant(&root.keyspace("orders").unwrap(), "a/").await;
        let ann = through(&cluster, without_replica, "ann")
            .await
            .keyspace("orders")
            .unwrap();
        ann.put("a/tmp", "hidden-value").await.unwrap();
        ann.put("a/\"\n", "hidden-value").await.unwrap();
        assert_denied(ann.get("b").prefix().await);
        drop(ann.watch("a/w").await.unwrap());
        root.authenticate("nobody", "hidden-value")
            .await
            .unwrap_err();

        let mut expected = vec![
            json!(["KV/Put", "write", [{"access": "write", "key": "a/\"\n"}], "OK"]),
            json!(["KV/Range", "read", [{"access": "read", "key": "b", "end": "c"}], "PermissionDenied"]),
            json!(["Watch/Watch", "read", [{"access": "read", "key": "a/w"}], "OK"]),
        ];
        expected.sort_by_key(Value::to_string);
        until("the lines are written", PATIENCE, async || {
            let files = cluster
                .nodes
                .iter()
                .map(|node| fs::read_to_string(&node.config.audit.to).unwrap());
            let text: String = files.collect();
            assert!(!text.contains("hidden-value") && !text.contains(PASSWORD));
            let lines = text.lines().map(serde_json::from_str::<Value>);
            let lines = lines
                .collect::<Result<Vec<_>, _>>()
                .map_err(|error| error.to_string())?;
            let is_of_ann = |line: &&Value| line["user"] == "ann" && line["keyspace"] == "orders";
            let summary = |line: &Value| {
                assert!(
                    line["from"].as_str().unwrap().starts_with("127.0.0.1:"),
                    "{line}"
                );
                json!([line["method"], line["kind"], line["keys"], line["result"]])
            };
            let mut of_ann: Vec<_> = lines.iter().filter(is_of_ann).map(summary).collect();
            of_ann.sort_by_key(Value::to_string);
            let has = |about: &str, result: &str| {
                lines
                    .iter()
                    .any(|it| it["about"] == about && it["result"] == result)
            };
            let has_others = has("user nobody", "InvalidArgument")
                && has("keyspace orders", "OK")
                && has("grant role ann to user ann", "OK");
            (of_ann == expected && has_others).then_some(()).ok_or(text)
        })
        .await;
    });
}
