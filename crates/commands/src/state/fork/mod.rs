//! Forks: independent clusters that continue from a snapshot of another one. See docs/decisions/forks-continue-from-memory.md.

mod check;
mod copy;
pub mod create;
mod identity;
pub mod run;

#[cfg(test)]
mod tests;
