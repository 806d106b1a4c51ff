//! Fuzzes the parsing of credentials and of the policy record.

use std::{panic::AssertUnwindSafe, time::SystemTime};

use base64::{Engine, prelude::BASE64_STANDARD};
use holdfast_config::AuthConfig;
use holdfast_proto::{authpb::Permission, registry::PolicyRecord};
use holdfast_testing::fuzz;
use prost::Message;

use crate::{Change, Identity, Mode, Policy, Tokens, password, policy::tests::enabled};

/// Returns a policy record with a fixed secret, so that every run has the same inputs.
fn record() -> PolicyRecord {
    PolicyRecord {
        secret: vec![7; 32].into(),
        ..enabled().record().clone()
    }
}

#[test]
fn fuzz_credentials() {
    let (policy, now) = (Policy::new(record()), SystemTime::UNIX_EPOCH);
    let tokens = AssertUnwindSafe(Tokens::load(&AuthConfig::default()).unwrap());
    let ann = Identity::of_certificate("ann");
    let token = tokens.issue(&policy, "ann", now).unwrap();
    let caller = policy.sign_caller(&ann).unwrap();
    let client_id = policy.sign_client_id("17", &ann);
    let hash = bcrypt::hash_with_salt("x", 4, [1; 16]).unwrap().to_string();
    let seeds = [&token, &caller, &client_id, &hash].map(|text| text.clone().into_bytes());
    fuzz::check("credentials", seeds, |bytes| {
        let is_believed = |identity| identity != Identity::Invalid;
        assert_eq!(
            is_believed(tokens.identify(&policy, bytes, now)),
            bytes == token.as_bytes()
        );
        assert_eq!(
            is_believed(policy.verify_caller(bytes)),
            bytes == caller.as_bytes()
        );
        let text = String::from_utf8_lossy(bytes);
        assert_eq!(
            policy.verify_client_id(&text, &ann).is_some(),
            text == client_id
        );
        let _ = password::parse_hash(&BASE64_STANDARD.encode(bytes));
    });
}

#[test]
fn fuzz_policies() {
    let (mut record, role) = (record(), || "r".to_owned());
    let permission = Permission {
        perm_type: 2,
        key: "a".into(),
        range_end: "b".into(),
    };
    let keyspace = "default".to_owned();
    for change in [
        Change::AddRole { role: role() },
        Change::GrantPermission {
            role: role(),
            keyspace,
            permission,
        },
        Change::GrantRole {
            user: "ann".into(),
            role: role(),
        },
    ] {
        change.apply(&mut record).unwrap();
    }
    fuzz::check("policy", [record.encode_to_vec()], |bytes| {
        if let Ok(record) = PolicyRecord::decode(bytes) {
            let ann = Identity::of_certificate("ann");
            let _ =
                Policy::new(record).check(&ann, |grants| grants.allows_all("default", Mode::Read));
        }
    });
}
