//! Practise failures.

pub mod drill;
pub mod lab;
pub mod tour;
