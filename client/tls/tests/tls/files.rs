//! Tests that common variants of PEM files are read, and that unusable files are refused with the cause.
//!
//! The files in `testdata/` were made with OpenSSL for these tests alone. Their keys protect nothing.

use std::{fs, path::Path};

use holdfast_tls::{Credentials, Files};

fn sample(name: &str) -> String {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/testdata");
    fs::read_to_string(dir.join(format!("{name}.pem"))).unwrap()
}

/// Loads a certificate and a key. Returns the certificate's common name, or the error message.
fn load(cert: impl AsRef<[u8]>, key: impl AsRef<[u8]>) -> Result<String, String> {
    let dir = tempfile::tempdir().unwrap();
    let write = |name: &str, bytes: &[u8]| {
        fs::write(dir.path().join(name), bytes).unwrap();
        Some(dir.path().join(name))
    };
    let files = Files {
        cert: write("cert", cert.as_ref()),
        key: write("key", key.as_ref()),
        ca: write("ca", cert.as_ref()),
    };
    let loaded = Credentials::load(files).map_err(|error| error.to_string())?;
    Ok(loaded.certificate().unwrap().common_name)
}

#[test]
fn every_usual_key_is_read_however_it_was_saved() {
    let changes: [fn(String) -> String; 7] = [
        |text| text,
        |text| text.replace('\n', "\r\n"),
        |text| format!("\u{feff}{text}"),
        |text| format!("Bag Attributes\n  friendlyName: é\n{text}\n\nthe end"),
        |text| text.replace('\n', " \n\n    "),
        |text| text.trim_end().to_owned(),
        |text| text.trim_end().to_owned() + &sample("ed25519"),
    ];
    for (cert, key) in [
        ("rsa", "rsa-pkcs1"),
        ("rsa", "rsa-pkcs8"),
        ("ec", "ec-sec1"),
        ("ed25519", "ed25519-pkcs8"),
    ] {
        for change in changes {
            let loaded = load(change(sample(cert)), change(sample(key)));
            assert_eq!(loaded.as_deref(), Ok(cert), "{}", change(sample(cert)));
        }
        let both = sample(key) + &sample(cert);
        assert_eq!(load(&both, &both).as_deref(), Ok(cert));
    }
}

#[test]
fn a_file_that_cannot_work_is_refused_with_the_cause() {
    let (cert, key) = (sample("ec"), sample("ec-sec1"));
    let refused = |cert: &[u8], key: &str, cause: &str| {
        let error = load(cert, key).unwrap_err();
        assert!(error.contains(cause), "{error}");
    };
    for (key, cause) in [
        (
            "rsa-pkcs8",
            "key: the key does not belong to the first certificate",
        ),
        ("ec-encrypted", "key: the key is encrypted"),
        ("ec-encrypted-pkcs8", "key: the key is encrypted"),
        ("ec", "key: has a certificate, but no private key"),
    ] {
        refused(cert.as_bytes(), &sample(key), cause);
    }
    let utf16 = format!("\u{feff}{cert}");
    let utf16: Vec<u8> = utf16.encode_utf16().flat_map(u16::to_le_bytes).collect();
    assert_eq!(load(&utf16, &key).as_deref(), Ok("ec"));
    for (cert, cause) in [
        (&b""[..], "cert: is empty"),
        (
            key.as_bytes(),
            "cert: has a private key, but no certificate",
        ),
        (&cert.as_bytes()[..200], "cert: is cut short"),
        (
            cert.replacen("MII", "AII", 1).as_bytes(),
            "cert: a certificate is damaged",
        ),
        (&utf16[2..], "cert: the text is not UTF-8"),
        (&[0x30, 0x82, 1, 2], "cert: is binary"),
        (&vec![b'a'; 5 << 20], "cert: is larger than 4 MiB"),
    ] {
        refused(cert, &key, cause);
    }
}
