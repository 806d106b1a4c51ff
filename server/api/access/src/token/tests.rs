use std::time::Duration;

use super::*;
use crate::policy::tests::enabled;

fn at(seconds: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(seconds)
}

fn load(token: &str) -> Result<Tokens, KeyError> {
    Tokens::load(&AuthConfig {
        token: token.to_owned(),
        ..AuthConfig::default()
    })
}

#[test]
fn a_simple_token_lives_while_it_is_used() {
    let (policy, here, elsewhere) = (enabled(), load("simple").unwrap(), load("simple").unwrap());
    let token = here.issue(&policy, "ann", at(0)).unwrap();
    let is_valid = |node: &Tokens, time| {
        node.identify(&policy, token.as_bytes(), at(time))
            .user()
            .is_some()
    };
    assert!(is_valid(&here, 200) && is_valid(&here, 450) && !is_valid(&here, 751));
    assert!(!is_valid(&elsewhere, 301));
    let of_other_cluster = load("simple")
        .unwrap()
        .identify(&enabled(), token.as_bytes(), at(0));
    assert_eq!(of_other_cluster, Identity::Invalid);
}

#[test]
fn a_restart_keeps_the_extension_of_a_token_and_revives_none() {
    let (policy, before) = (enabled(), load("simple").unwrap());
    let [used, idle] = ["ann", "root"].map(|user| before.issue(&policy, user, at(0)).unwrap());
    let is_valid = |node: &Tokens, token: &str, time| {
        node.identify(&policy, token.as_bytes(), at(time)) != Identity::Invalid
    };
    assert!(is_valid(&before, &idle, 50) && is_valid(&before, &used, 250));
    let restart = |node: &Tokens, time| {
        let saved = node.extensions(at(time));
        load("simple").unwrap().resume(saved, at(time))
    };
    let after = restart(&restart(&before, 260), 400);
    assert_eq!(after.extensions(at(400)).len(), 1);
    assert!(!is_valid(&restart(&after, 400), &used, 551));
    assert!(is_valid(&after, &used, 550) && !is_valid(&after, &idle, 400));
}

#[test]
fn a_rotation_ends_a_remembered_token_that_was_forged_for_a_later_revision() {
    let (before, tokens) = (enabled(), load("simple").unwrap());
    let mut record = before.record().clone();
    record.revision += 1;
    let forged = tokens.issue(&Policy::new(record), "ann", at(0)).unwrap();
    let identify = |policy, token: &str| tokens.identify(policy, token.as_bytes(), at(0));
    assert!(identify(&before, &forged).user().is_some());

    let mut record = before.record().clone();
    Change::RotateSecret.apply(&mut record).unwrap();
    let after = Policy::new(record);
    assert_eq!(identify(&after, &forged), Identity::Invalid);
    let new = tokens.issue(&after, "ann", at(0)).unwrap();
    assert!(after.grants(&identify(&after, &new)).is_ok());
}

#[test]
fn a_private_key_is_enough_in_each_form_that_openssl_writes() {
    let (policy, dir) = (enabled(), concat!(env!("CARGO_MANIFEST_DIR"), "/testdata"));
    for (method, key, certificate) in [
        ("RS256", "rsa-pkcs1", Some("rsa")),
        ("PS512", "rsa-pkcs8", Some("rsa")),
        ("ES256", "p256-sec1", Some("p256")),
        ("ES384", "p384-sec1", None),
        ("EdDSA", "ed25519", None),
    ] {
        let signer = load(&format!(
            "jwt,sign-method={method},priv-key={dir}/{key}.key"
        ));
        let signer = signer.unwrap();
        let token = signer.issue(&policy, "ann", at(0)).unwrap();
        let verifier = certificate.map(|name| {
            load(&format!(
                "jwt,sign-method={method},pub-key={dir}/{name}.crt"
            ))
            .unwrap()
        });
        for node in verifier.iter().chain([&signer]) {
            let identity = node.identify(&policy, token.as_bytes(), at(0));
            assert!(identity.user().is_some(), "{key}");
        }
    }
    let other_curve = load(&format!(
        "jwt,sign-method=ES384,priv-key={dir}/p256-sec1.key"
    ));
    assert!(other_curve.is_err());
}

#[test]
fn other_secrets_have_other_marks() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let config = AuthConfig {
        token: format!("jwt,sign-method=HS256,priv-key={}", file.path().display()),
        ..AuthConfig::default()
    };
    let mark = |secret| {
        std::fs::write(&file, secret).unwrap();
        Tokens::load(&config).unwrap().key_marks()
    };
    assert_eq!(mark("one"), mark("one"));
    assert_ne!(mark("one"), mark("one\n"));
}

#[test]
fn a_jwt_needs_keys_that_fit_and_ends_at_its_time() {
    let (dir, policy) = (tempfile::tempdir().unwrap(), enabled());
    let write = |name: &str, pem: String| {
        let text = format!("\u{feff}a note\n{pem}").replace('\n', "\r\n");
        std::fs::write(dir.path().join(name), text).unwrap();
        dir.path().join(name).display().to_string()
    };
    let [pair, other] =
        [(); 2].map(|()| rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap());
    let public = write("public", pair.public_key_pem());
    let verifier = format!("jwt,pub-key={public},sign-method=ES256,ttl=1m");
    let signer = |key: &rcgen::KeyPair| {
        load(&format!(
            "{verifier},priv-key={}",
            write("private", key.serialize_pem())
        ))
    };
    assert!(
        signer(&other)
            .err()
            .unwrap()
            .to_string()
            .contains("does not match")
    );
    let token = signer(&pair).unwrap().issue(&policy, "ann", at(0)).unwrap();
    let verifier = load(&verifier).unwrap();
    assert_eq!(verifier.issue(&policy, "ann", at(0)), None);
    let identify = |token: &str, time| verifier.identify(&policy, token.as_bytes(), at(time));
    assert_eq!(identify(&token, 50).user().map(|name| &**name), Some("ann"));
    assert_eq!(identify(&token, 61), Identity::Invalid);
    let simple = load("simple")
        .unwrap()
        .issue(&policy, "ann", at(0))
        .unwrap();
    assert_eq!(identify(&simple, 0), Identity::Invalid);
}

/// OpenSSL has signed these tokens with the keys beside them.
#[test]
fn each_method_accepts_the_signature_of_another_program_and_no_other() {
    let (policy, dir) = (enabled(), concat!(env!("CARGO_MANIFEST_DIR"), "/testdata"));
    let lines = include_str!("../../testdata/tokens.txt").lines();
    assert_eq!(lines.clone().count(), 12);
    for line in lines {
        let [method, key, foreign] = line.split(' ').collect::<Vec<_>>()[..] else {
            panic!("{line}");
        };
        let node = load(&format!("jwt,sign-method={method},priv-key={dir}/{key}")).unwrap();
        let is_valid = |token: &str| {
            node.identify(&policy, token.as_bytes(), at(0))
                .user()
                .is_some()
        };
        let own = node.issue(&policy, "root", at(0)).unwrap();
        assert!(is_valid(foreign) && is_valid(&own), "{method}");

        let (claims, _) = own.rsplit_once('.').unwrap();
        let (_, signature) = foreign.rsplit_once('.').unwrap();
        assert!(!is_valid(&format!("{claims}.{signature}")), "{method}");
    }
}

#[test]
fn the_token_of_another_issuer_is_judged_by_the_claims_that_etcd_reads() {
    let (policy, dir) = (enabled(), concat!(env!("CARGO_MANIFEST_DIR"), "/testdata"));
    let node = load(&format!("jwt,sign-method=HS256,priv-key={dir}/hmac.key")).unwrap();
    let secret = include_bytes!("../../testdata/hmac.key");
    let key = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, secret);
    let is_valid = |header: &str, claims: &str, time| {
        let signed = [header, claims].map(|it| BASE64_URL_SAFE_NO_PAD.encode(it));
        let signed = signed.join(".");
        let signature = BASE64_URL_SAFE_NO_PAD.encode(ring::hmac::sign(&key, signed.as_bytes()));
        let token = format!("{signed}.{signature}");
        let identity = node.identify(&policy, token.as_bytes(), at(time));
        policy.grants(&identity).is_ok()
    };
    let (header, revision) = (r#"{"alg":"HS256"}"#, policy.record().revision);
    let with = |more: &str| format!(r#"{{"username":"ann","revision":{revision}{more}}}"#);
    for (more, at_99_100_101) in [
        ("", [true; 3]),
        (r#","aud":"etcd","iss":"me","sub":7,"jti":{}"#, [true; 3]),
        (r#","aud":["a",1],"iat":99"#, [true; 3]),
        (r#","iat":110"#, [false, true, true]),
        (r#","iat":"0""#, [false; 3]),
        (r#","exp":0,"nbf":-1"#, [true; 3]),
        (r#","exp":100"#, [true, false, false]),
        (r#","exp":100.9"#, [true, false, false]),
        (r#","exp":1.01e2"#, [true, true, false]),
        (r#","nbf":100"#, [false, true, true]),
        (r#","nbf":100.5,"exp":101"#, [false, true, false]),
        (r#","exp":-1"#, [false; 3]),
        (r#","exp":"500""#, [false; 3]),
        (r#","exp":null"#, [false; 3]),
        (r#","nbf":"0""#, [false; 3]),
        (r#","username":7"#, [false; 3]),
        (r#","revision":"4""#, [false; 3]),
    ] {
        let verdicts = [99, 100, 101].map(|time| is_valid(header, &with(more), time));
        assert_eq!(verdicts, at_99_100_101, "{more}");
    }
    assert!(is_valid(header, &with(".0"), 0));
    assert!(!is_valid(header, r#"{"username":"ann"}"#, 0));
    assert!(is_valid(r#"{"alg":"HS256","kid":7}"#, &with(""), 0));
    for header in ["{}", r#"{"alg":"none"}"#, r#"{"alg":"HS384"}"#] {
        assert!(!is_valid(header, &with(""), 0), "{header}");
    }
}
