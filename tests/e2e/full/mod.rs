//! Only in `make e2e-full`: long series, every fault and every lab, other sizes, and two clusters at a time.
//! Each test has a cluster of its own.

mod backups;
mod docs;
mod drills;
mod forks;
mod growth;
mod hosts;
mod labs;
mod memory_images;
mod outages;
mod sizes;
mod upgrades;
mod workloads;
