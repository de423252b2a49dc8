//! The order in which `lab list` and the page list labs.

use crate::format::{Lab, Level, Topic};
use std::fmt;

/// A part of the list. The variants are in the order of the list.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Section {
    /// The lessons.
    Course,
    /// The incidents with this topic.
    About(Topic),
    /// The incidents without a topic.
    Others,
}

impl Section {
    /// The section of a lab.
    pub fn of(lab: &Lab) -> Section {
        if lab.is_lesson() { Section::Course } else { lab.topic.map_or(Section::Others, Section::About) }
    }
}

impl fmt::Display for Section {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Section::Course => f.write_str("course"),
            Section::About(topic) => topic.fmt(f),
            Section::Others => f.write_str("others"),
        }
    }
}

/// The key for a stable sort. The course keeps its own order, and incidents go from easy to hard.
pub fn place(lab: &Lab) -> (Section, Option<Level>) {
    (Section::of(lab), (!lab.is_lesson()).then_some(lab.level))
}
