//! The live view of `ktcw-vm top`. `frame` draws a state into a buffer, `screen` shows it on the terminal.

pub(crate) mod frame;
pub(crate) mod screen;

pub(crate) use frame::{frame, full_height, plain};
