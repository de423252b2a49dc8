//! A fleet of fake hosts. Their shell scripts would run on this computer, so tests must not change the fleet's network.

#![expect(clippy::expect_used, reason = "used only by tests")]

use super::FakeHost;
use crate::hosts::{HostEntry, Shell, SshUri};
use crate::libvirt::fleet::Member;
use crate::libvirt::{Fleet, Host};
use ktcw_model::plan::samples::host;
use std::sync::Arc;

/// A host at an address for documentation (RFC 5737).
pub fn entry(name: &str, number: u8) -> HostEntry {
    HostEntry {
        name: host(name),
        uri: SshUri::parse(&format!("qemu+ssh://root@{name}/system")).expect("a URI"),
        host_key: "ssh-ed25519 AAAA".to_owned().try_into().expect("a key"),
        address: [192, 0, 2, number].into(),
        zone: None,
        power_off: None,
        power_on: None,
        drained: false,
    }
}

/// A fleet of empty hosts with addresses from 192.0.2.1 up, and the fake behind each, in the order of `names`.
pub fn fleet(names: &[&str]) -> (Fleet, Vec<Arc<FakeHost>>) {
    let fakes: Vec<Arc<FakeHost>> = names.iter().map(|_| Arc::new(FakeHost::new())).collect();
    let member = |((name, fake), number): ((&&str, &Arc<FakeHost>), u8)| {
        let fake: Arc<dyn Host> = fake.clone();
        Member::new(entry(name, number), Shell::Local, Box::new(move || Ok(fake.clone())))
    };
    (Fleet::new(names.iter().zip(&fakes).zip(1..).map(member).collect(), Vec::new()), fakes)
}
