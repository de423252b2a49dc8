//! Only in `make e2e-full`: long series, every fault and every lab, other sizes, and two clusters at a time.
//! Each test has a cluster of its own, except in `shipped` and `verdicts`.

mod applications;
mod backups;
mod clients;
mod disks;
mod docs;
mod drills;
mod forks;
mod growth;
mod hosts;
mod labs;
mod memory_images;
mod nodes;
mod outages;
mod searches;
mod shipped;
mod sizes;
mod software;
mod upgrades;
mod verdicts;
mod workloads;
