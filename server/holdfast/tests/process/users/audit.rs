//! The audit log of a cluster.

use std::fs;

use holdfast_client::Compare;
use serde_json::Value;

use super::{
    tokens::{CREATE, Stream},
    *,
};

#[test]
fn refusals_ends_of_streams_and_the_keys_of_a_revoked_lease_have_their_lines() {
    run(async |rng| {
        let (cluster, root) = start(rng, 1, |config| {
            config.audit.to = config.node.data_dir.with_extension("audit");
            config.audit.keys = true;
            let rules = ["log prefix=a/", "log prefix=b/", "skip"];
            config.audit.rules = rules.map(str::to_owned).into();
        })
        .await;
        let (own, foreign) = (root.lease_grant(600).await, root.lease_grant(600).await);
        let (own, foreign) = (own.unwrap().id, foreign.unwrap().id);
        root.put("a/1", "v").lease(own).await.unwrap();
        root.put("b/1", "v").lease(foreign).await.unwrap();
        let ann = through(&cluster, 1, "ann").await;
        let token = root.authenticate("ann", PASSWORD).await.unwrap();
        let wire = Wire::connect(cluster.node(1)).await;
        let beside = [(TOKEN, &*token), (KEYSPACE, "other")];
        for path in [RANGE, "/etcdserverpb.KV/Txn"] {
            wire.ask(path, &(), &beside).await.unwrap_err();
        }
        assert_denied(ann.lease_keep_alive_once(foreign).await);
        let renew = |id: i64| json!({"ID": id}).to_string();
        let (mut leases, _) =
            Stream::open(&cluster, "/v3/lease/keepalive", &token, &renew(own)).await;
        assert!(leases.ask(&renew(foreign)).await.contains("denied"));
        assert_denied(ann.lease_revoke(foreign).await);
        ann.lease_revoke(own).await.unwrap();
        root.lease_revoke(foreign).await.unwrap();
        let _watches = Stream::open(&cluster, "/v3/watch", &token, CREATE).await;
        root.user_revoke_role("ann", "ann").await.unwrap();

        let key = |access: &str, key: &str| json!([{"access": access, "key": key}]);
        let (denied, revoke) = ("PermissionDenied", "Lease/LeaseRevoke");
        let mut expected = vec![
            json!(["root", "KV/Put", "write", key("write", "a/1"), "OK"]),
            json!(["root", "KV/Put", "write", key("write", "b/1"), "OK"]),
            json!(["ann", "KV/Range", "read", null, denied]),
            json!(["ann", "KV/Txn", "write", null, denied]),
            json!(["ann", "Lease/LeaseKeepAlive", "write", null, denied]),
            json!(["ann", "Lease/LeaseKeepAlive", "write", null, denied]),
            json!(["ann", revoke, "write", key("write", "b/1"), denied]),
            json!(["ann", revoke, "write", key("write", "a/1"), "OK"]),
            json!(["root", revoke, "write", key("write", "b/1"), "OK"]),
            json!(["ann", "Watch/Watch", "read", key("read", "a/"), "OK"]),
            json!(["ann", "Watch/Watch", "read", key("read", "a/"), denied]),
        ];
        expected.sort_by_key(Value::to_string);
        until("the lines are written", PATIENCE, async || {
            let text = fs::read_to_string(&cluster.node(1).config.audit.to).unwrap();
            let lines = text
                .lines()
                .filter_map(|line| serde_json::from_str::<Value>(line).ok());
            let fields = ["user", "method", "kind", "keys", "result"];
            let summary = |it: Value| Value::from_iter(fields.map(|field| it[field].clone()));
            let mut lines: Vec<_> = lines
                .filter(|it| it["user"].is_string())
                .map(summary)
                .collect();
            lines.sort_by_key(Value::to_string);
            (lines == expected).then_some(()).ok_or(text)
        })
        .await;
    });
}

#[test]
fn a_line_has_the_object_the_branch_and_the_revision_and_rules_match_that_object() {
    run(async |rng| {
        let (cluster, root) = start(rng, 1, |config| {
            config.audit.to = config.node.data_dir.with_extension("audit");
            config.audit.keys = true;
            let rules = ["skip kind=status", "log keyspace=orders", "skip"];
            config.audit.rules = rules.map(str::to_owned).into();
        })
        .await;
        root.create_keyspace("orders", Default::default())
            .await
            .unwrap();
        let orders = root.keyspace("orders").unwrap();
        for _ in 0..2 {
            let inner = Txn::new().when([Compare::version("a").equal(0)]);
            let inner = inner.and_then([Put::new("a", "")]).or_else([Get::new("b")]);
            let claim = orders.txn().when([Compare::version("a").equal(0)]);
            claim
                .and_then([inner.clone()])
                .or_else([inner])
                .await
                .unwrap();
        }
        for _ in 0..2 {
            orders.delete("a").await.unwrap();
        }
        orders.get("a").revision(2).await.unwrap();
        orders.role_add("of-the-cluster").await.unwrap();
        root.drop_keyspace("orders", "orders", true).await.unwrap();

        let key = |access: &str, key: &str| json!({"access": access, "key": key});
        let (a, b, written) = (key("read", "a"), key("read", "b"), key("write", "a"));
        let expected = [
            json!(["Keyspaces/Create", "admin", null, null, null, null]),
            json!(["KV/Txn", "write", [a, a, written], "success", null, 2]),
            json!(["KV/Txn", "read", [a, a, b], "failure", null, 2]),
            json!(["KV/DeleteRange", "write", [written], null, 1, 3]),
            json!(["KV/DeleteRange", "write", [written], null, 0, 3]),
            json!(["KV/Range", "read", [a], null, null, 2]),
            json!(["Keyspaces/Drop", "admin", null, null, null, null]),
        ];
        until("the lines are written", PATIENCE, async || {
            let text = fs::read_to_string(&cluster.node(1).config.audit.to).unwrap();
            let lines = text.lines().flat_map(serde_json::from_str::<Value>);
            let fields = ["method", "kind", "keys", "branch", "deleted", "revision"];
            let summary = |it: Value| Value::from_iter(fields.map(|field| it[field].clone()));
            let lines = Vec::from_iter(lines.filter(|it| it["result"] == "OK").map(summary));
            (lines == expected).then_some(()).ok_or(text)
        })
        .await;
    });
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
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
            let ann = ann_in_orders(&cluster, without_replica).await;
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
                let is_of_ann =
                    |line: &&Value| line["user"] == "ann" && line["keyspace"] == "orders";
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
}
