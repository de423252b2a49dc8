//! Passes a fuzz target's input to the parser of the same name in `tests/hostile/targets.rs`. The test suite calls the same parsers.

#[path = "../tests/hostile/targets.rs"]
mod targets;

pub fn run(name: &str, bytes: &[u8]) {
    let parser = targets::ALL.iter().find(|(known, _)| *known == name);
    parser.expect("a parser of that name").1(bytes);
}
