//! The files in `labs/`: parsing, templates and scores. The record of an open lab contains its definition.

pub mod catalogue;
pub mod grade;
pub mod templates;
