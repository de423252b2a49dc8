//! Failure drills: inject a fault into a running cluster, confirm that it took effect, measure the effects and judge them.
//!
//! The core does not depend on libvirt, SSH or a terminal. It reaches them through `Injector`, `Kube` and a progress callback.
//!
//! ```text
//! catalogue ─► target ─► script ─► run (load · telemetry · injector · fault log) ─► record ─► judge ─► report
//!   data        pure      pure      effects                                          value     pure
//! ```

#![cfg_attr(test, expect(clippy::disallowed_methods, reason = "tests start processes, sleep and read the clock"))]

pub mod application;
pub mod inject;
pub mod judge;
pub mod model;
pub mod report;
pub mod run;
