//! Finds the keys of Kubernetes Secrets that a drill refers to.

use super::drill::Drill;
use super::references::{Lookup, Reference, SecretKey, expand_in_url, placeholder};
use std::cell::RefCell;
use std::collections::BTreeSet;

impl Drill {
    /// The keys of Secrets that the client's URL refers to.
    pub fn secret_keys_of_url(&self) -> BTreeSet<SecretKey> {
        keys_looked_up_by(|lookup| drop(expand_in_url(self.client_url().unwrap_or_default(), lookup, &mut Vec::new())))
    }

    /// The keys of Secrets that the client's URL or a probe refers to.
    pub fn secret_keys(&self) -> BTreeSet<SecretKey> {
        let mut keys = keys_looked_up_by(|lookup| self.probes.iter().for_each(|probe| drop(probe.request(lookup))));
        keys.extend(self.secret_keys_of_url());
        keys
    }
}

/// Runs an expansion with placeholders, and returns the keys of Secrets that it has asked for.
fn keys_looked_up_by(expansion: impl FnOnce(Lookup)) -> BTreeSet<SecretKey> {
    let keys = RefCell::new(BTreeSet::new());
    expansion(&|reference| {
        if let Reference::Secret(secret, key) = reference {
            keys.borrow_mut().insert(SecretKey { secret: secret.to_owned(), key: key.to_owned() });
        }
        placeholder(reference)
    });
    keys.into_inner()
}
