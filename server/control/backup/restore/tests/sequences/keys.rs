//! The keys of simulated backups. They are classic ones, because post-quantum keys are slow in a debug build.

#![allow(deprecated, reason = "age discourages classic keys")]

use age::{secrecy::ExposeSecret, x25519::Identity};
use holdfast_backup::encryption::{Identities, Recipients};

#[derive(Default)]
pub struct Keys {
    pub public: Recipients,
    pub newest: Identities,
    pub all: Identities,
    file: String,
}

impl Keys {
    pub fn change(&mut self) {
        let key = Identity::generate();
        let line = format!("{}\n", key.to_string().expose_secret());
        self.file.insert_str(0, &line);
        self.public = Recipients::parse(&[key.to_public().to_string()]).unwrap();
        (self.newest, self.all) = (read(&line), read(&self.file));
    }
}

fn read(text: &str) -> Identities {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    Identities::read(file.path()).unwrap()
}
