//! Calls every method of every service, once unauthenticated and once as a user without the role `root`.
//!
//! The expectations come from the table in `docs/security.md`. A method that the table omits must require `root`.

use holdfast_proto::FILE_DESCRIPTOR_SET;
use prost::Message;
use prost_types::FileDescriptorSet;

use super::*;

const DOCUMENT: &str = include_str!("../../../../../docs/security.md");

/// Returns whether the table row that begins with `row` names the method or its whole service.
fn row_has(row: &str, service: &str, method: &str) -> bool {
    let row = DOCUMENT
        .lines()
        .find(|line| line.starts_with(row))
        .expect(row);
    row.contains(&format!("`{service}`")) || row.contains(&format!("`{service}.{method}`"))
}

#[test]
fn every_method_admits_only_the_callers_that_the_manual_names() {
    run(async |rng| {
        let (cluster, root) = start(rng, 1, |_| {}).await;
        let token = root.authenticate("ann", PASSWORD).await.unwrap();
        let wire = Wire::connect(cluster.node(1)).await;
        let files = FileDescriptorSet::decode(FILE_DESCRIPTOR_SET).unwrap().file;
        let mut methods = 0;
        for (file, service) in files
            .iter()
            .flat_map(|file| file.service.iter().map(move |it| (file, it)))
        {
            for method in &service.method {
                let (service, method) = (service.name(), method.name());
                let path = format!("/{}.{service}/{method}", file.package());
                let ask = async |beside: &[(&str, &str)]| {
                    // A permitted streaming call would never end, so give every call a deadline.
                    let beside = [beside, &[(metadata::TIMEOUT, "3S")]].concat();
                    let answer =
                        tokio::time::timeout(Duration::from_secs(1), wire.ask(&path, &(), &beside))
                            .await;
                    answer.ok()?.err()
                };
                let (anonymous, user) = (ask(&[]).await, ask(&[(TOKEN, &token)]).await);
                let is = |status: &Option<tonic::Status>, text| {
                    status
                        .as_ref()
                        .is_some_and(|it| it.message().contains(text))
                };
                if file.package().starts_with("holdfast.peer") {
                    assert!(
                        is(&anonymous, "not supported") && is(&user, "not supported"),
                        "{path}"
                    );
                    continue;
                }
                let is_for_root = row_has("| Only `root`", service, method);
                let is_open = !is_for_root && row_has("| Anybody", service, method);
                let is_for_users = !is_for_root
                    && (row_has("| Every user", service, method)
                        || row_has("| A user with", service, method));
                assert_eq!(
                    is(&anonymous, "user name is empty"),
                    !is_open,
                    "{path}: {anonymous:?}"
                );
                // Permission for these methods depends on the request's content, and the request here is empty.
                if !matches!(method, "UserGet" | "RoleGet" | "Sizes" | "ListKeys")
                    && !["Lock", "Election"].contains(&service)
                {
                    assert_eq!(
                        is(&user, "permission denied"),
                        !is_open && !is_for_users,
                        "{path}: {user:?}"
                    );
                }
                methods += 1;
            }
        }
        assert!(methods > 70, "{methods}");
    });
}
