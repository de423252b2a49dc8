//! Turns the events of an image build into lines of progress.

use ktcw_adapters::hosts::{Cpus, Shell};
use ktcw_image::{BuildOptions, ImageEvent};
use ktcw_model::event::{Event, Events, Stage};
use std::path::PathBuf;

/// Returns options whose estimates of the remaining time suit this computer.
pub fn build_options(cache: impl Into<PathBuf>) -> BuildOptions {
    BuildOptions { speed: measure_build_speed, ..BuildOptions::new(cache) }
}

/// Measures how fast this computer compiles, relative to the reference host.
fn measure_build_speed() -> f64 {
    // The Go compiler hardly gains from more cores.
    const MAX_CORES: u32 = 8;
    let cpus = Cpus::measure(&Shell::Local, MAX_CORES as usize).unwrap_or(Cpus::REFERENCE);
    cpus.speed * f64::from(cpus.cores.min(MAX_CORES)) / f64::from(Cpus::REFERENCE.cores)
}

/// Shows a line of a build in the progress of `up`.
pub(crate) fn report(events: &Events, text: &str) {
    events.send(Event::StepStatus { stage: Stage::Image, step: "image".to_owned(), node: None, status: text.to_owned() });
}

/// Formats a build event as one line.
pub fn line(event: &ImageEvent) -> String {
    match event {
        ImageEvent::Present { key } => format!("image {} exists", ktcw_image::short(key)),
        ImageEvent::Waiting { cache } => format!("another build is running in {}; waiting for it", cache.display()),
        ImageEvent::Plan { key, steps } => {
            format!("building image {} in {} steps: {}", ktcw_image::short(key), steps.len(), steps.join(", "))
        }
        ImageEvent::Started { index, total, step, remaining } => {
            format!("[{}/{total}] {step} … (about {} min left)", index + 1, remaining.as_secs().div_ceil(60).max(1))
        }
        ImageEvent::Detail { step, line } => format!("{step}: {line}"),
        ImageEvent::Finished { step, cached: true, bytes, .. } => format!("{step}: cached ({} MiB)", bytes >> 20),
        ImageEvent::Finished { step, bytes, elapsed, .. } => {
            format!("{step}: {} MiB in {:.1} s", bytes >> 20, elapsed.as_secs_f64())
        }
        ImageEvent::Built { key, bytes, elapsed } => {
            format!("image {} complete: {} MiB in {:.0} s", ktcw_image::short(key), bytes >> 20, elapsed.as_secs_f64())
        }
    }
}
