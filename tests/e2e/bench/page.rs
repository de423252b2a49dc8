//! How soon the page shows a new leader, and what its server costs. `tests/page/bench.mjs` measures.

use super::{SIZE, judged};
use crate::cases::page::node;
use crate::support::rig::Rig;
use serde_json::Value;

pub(crate) fn the_page_is_prompt_and_light() {
    let rig = Rig::native("bench");
    rig.up(&SIZE).exits(0);
    let measured = node(&rig, &["bench.mjs"]).exits(0).json();
    rig.run(&["down", "--yes"]).exits(0);
    let number = |value: &Value| value.as_f64().expect("a number");
    let delays = measured["cuts"].as_array().expect("a list").iter().map(|cut| number(&cut["after_shown_s"]));
    // The packets of two samples differ by a few per cent, and the allocator keeps some pages.
    let figures = [
        ("latest leader on the page, after etcdctl", delays.fold(f64::NAN, f64::max), 1.0, " s"),
        ("processor time with one page", number(&measured["one"]["cpu_percent"]), 5.0, " %"),
        ("packets to VMs, five pages / one", number(&measured["five"]["packets"]) / number(&measured["one"]["packets"]), 1.1, ""),
        ("memory an hour later / when warm", number(&measured["after_an_hour_mb"]) / number(&measured["warm_mb"]), 1.1, ""),
    ];
    judged("page", measured, &figures);
}
