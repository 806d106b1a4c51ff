//! Fuzz test: the parsers of PEM files, certificates and revocation lists must not panic on any input.

use holdfast_testing::certificates::recipe;
use rustls::{RootCertStore, pki_types::UnixTime};

use crate::{
    Certificate, pem,
    revocation::Lists,
    verifier::{Authorities, Purpose},
};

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

#[test]
fn fuzz_chains_and_revocation_lists() {
    let der = |name| pem::certificates(recipe(name)).unwrap().remove(0);
    let ca = Certificate::parse(&der("ca.pem")).unwrap();
    let cas = Authorities::new(RootCertStore::empty(), vec![ca], None);
    let cas = std::panic::AssertUnwindSafe(cas);
    let valid = ["v1.pem", "ca-true.pem"].map(|name| der(name).to_vec());
    let lists = ["version-1.crl", "version-2.crl"].map(|name| recipe(name).as_bytes());
    let lists = lists.map(|text| pem::revocation_lists(text).unwrap());
    holdfast_testing::fuzz::check("certificate", [valid, lists].concat(), |bytes| {
        let _ = cas.verify_chain(&bytes.into(), &[], Purpose::Client, UnixTime::now());
        let _ = Lists::parse(bytes, &Vec::from_iter(cas.parsed()));
    });
}
