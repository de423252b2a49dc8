//! The live view of `ktcw-vm top`. `frame` draws a state into a buffer, `screen` shows it on the terminal.

pub mod frame;
pub mod screen;

pub use frame::{frame, full_height, plain};
