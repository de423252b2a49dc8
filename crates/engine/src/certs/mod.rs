//! A cluster's certificates: the stored ones, and those that its servers present.

pub(crate) mod served;
pub mod stored;
