//! Which certificates the folder of a node refuses after each command.

use holdfast_tls::authority::{self, Authority};

use super::*;

impl Desk {
    fn certificate(&self, name: &str) -> Certificate {
        let holder = Credentials::load(authority::files(&self.path("ca"), name));
        holder.unwrap().certificate().unwrap()
    }

    fn is_refused_by(&self, node: &str, certificate: &Certificate) -> bool {
        let list = self.0.path().join(self.node(node).0.tls.peer_crl_file);
        let files = authority::files(&self.path("ca"), node);
        let own = Credentials::load_with_revocations(files, Some(list)).unwrap();
        own.is_revoked(certificate)
    }

    fn edit(&self, file: &str, change: impl FnOnce(String) -> String) {
        let text = fs::read_to_string(self.path(file)).unwrap();
        fs::write(self.path(file), change(text)).unwrap();
    }

    /// Puts a new CA beside the old one into `ca.pem`, and replaces the key.
    fn change_ca(&self) {
        let new = TempDir::new().unwrap();
        Authority::open(new.path()).unwrap();
        let read = |name| fs::read_to_string(new.path().join(name)).unwrap();
        self.edit("ca/ca.pem", |old| read("ca.pem") + &old);
        self.edit("ca/ca-key.pem", |_| read("ca-key.pem"));
    }
}

#[test]
fn a_machine_that_leaves_the_cluster_loses_all_its_certificates() {
    let _shared = MACHINE.read();
    let desk = Desk::new();
    desk.init(THREE);
    // An older `init` wrote no list into the settings.
    desk.edit("node-2/holdfast.toml", |text| {
        String::from_iter(text.split_inclusive('\n').filter(|it| !it.contains("crl")))
    });
    let first = desk.certificate("node-3");
    desk.init("prod --renew");
    let [lost, renewed] = ["node-1", "node-3"].map(|it| desk.certificate(it));
    desk.init("prod --remove node-3");
    for node in ["node-1", "node-2"] {
        let refused = [&first, &renewed, &lost].map(|it| desk.is_refused_by(node, it));
        assert_eq!(refused, [true, true, false], "{node}");
    }

    desk.init("prod a=10.1.0.1 --restore-from /mnt/a");
    let all = [
        first,
        lost,
        desk.certificate("node-1"),
        desk.certificate("root"),
    ];
    let refused = all.map(|it| desk.is_refused_by("node-1", &it));
    assert_eq!(refused, [true, true, false, false]);
}

#[test]
fn a_change_of_the_ca_lifts_no_revocation() {
    let _shared = MACHINE.read();
    for loses_records in [false, true] {
        let desk = Desk::new();
        desk.init(THREE);
        let leaked = desk.certificate("node-3");
        desk.init("prod --remove node-3");
        desk.change_ca();
        if loses_records {
            fs::remove_dir_all(desk.path("ca/revoked")).unwrap();
            fs::remove_file(desk.path("ca/revoked.crl")).unwrap();
        }
        desk.init("prod --add c=10.0.0.4");
        desk.init("prod --renew");
        for node in ["node-1", "node-4"] {
            assert!(desk.is_refused_by(node, &leaked), "{node}");
        }
        let before = desk.files();
        let error = desk.holdfast("init prod --remove node-2", 1);
        assert!(error.contains("cannot revoke"), "{error}");
        assert!(before == desk.files());
    }
}
