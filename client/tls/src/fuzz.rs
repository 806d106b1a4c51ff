//! Fuzz test: the parsers of PEM files and certificates must not panic on any input.

use crate::{Certificate, pem};

const CERTIFICATE: &str = include_str!("../tests/testdata/ec.pem");
const KEY: &str = include_str!("../tests/testdata/ec-sec1.pem");

#[test]
fn fuzz_files_and_certificates() {
    let der = pem::certificates(CERTIFICATE).unwrap().remove(0).to_vec();
    let written = [der, CERTIFICATE.into(), KEY.into()];
    holdfast_testing::fuzz::check("certificate", written, |bytes| {
        let _ = Certificate::parse(bytes).map(|it| it.is_for_host("a.example"));
        if let Ok(text) = pem::clean(bytes) {
            let _ = (pem::certificates(&text), pem::key(&text));
        }
    });
}
