//! Cases on the shared cluster that take minutes. Only `make e2e-full` runs them.

mod recovery;
mod settings;
