//! The built-in labs and drills. They are parsed once, and the tests of their crates prove that they can be.

use ktcw_judge::file::drill::Drill;
use ktcw_lab::format::Lab;
use std::sync::LazyLock;

pub(crate) fn labs() -> &'static [Lab] {
    static LABS: LazyLock<Vec<Lab>> =
        LazyLock::new(|| ktcw_lab::lookup::all(None).into_iter().flatten().map(|entry| entry.lab).collect());
    &LABS
}

pub(crate) fn drills() -> &'static [Drill] {
    static DRILLS: LazyLock<Vec<Drill>> = LazyLock::new(|| ktcw_judge::file::catalogue::built_in().unwrap_or_default());
    &DRILLS
}
