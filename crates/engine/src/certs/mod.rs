//! A cluster's certificates and keys: the stored ones, and those that its servers use.

pub mod encryption;
pub(crate) mod served;
pub mod stored;
