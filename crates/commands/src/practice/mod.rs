//! Practise failures.

pub mod drill;
pub mod fault;
