//! Practise failures.

pub mod drill;
pub mod fault;
pub mod lab;
pub mod tour;
