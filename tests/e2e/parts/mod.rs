//! The list of all tests: the part of each, the cluster that it needs, and its estimated minutes on two cores without KVM.

mod core;
mod extended;

use crate::cases::creation;
use crate::support::rig::Rig;
use ktcw_runner::{Place, Shape, Suite, Test};

const ADDON_IMAGES: &str = r#"setup/images.sh "$KTCW_PROGRAM" --addons metrics,network-policies,load-balancer"#;
const OLD_VERSIONS: &str = r#"setup/images.sh "$KTCW_PROGRAM" --kubernetes 1.36 --etcd-version 3.6"#;
const REDIS: &str = "setup/container-images.sh examples/redis";

/// Controllers use most of the processor time, and three of them double the time dilation. So use this shape unless it cannot prove the point.
const PAIR: &Shape = &Shape { name: "pair", options: "--etcd 1 --workers 1", hosts: 0, needs: &[] };
const ADDONS: &Shape = &Shape {
    name: "addons",
    options: "--etcd 1 --workers 2 --addons storage,metrics,network-policies,load-balancer",
    hosts: 0,
    needs: &[ADDON_IMAGES],
};
const REPLICAS: &Shape = &Shape { name: "replicas", options: "--etcd 1 --workers 3", hosts: 0, needs: &[] };
const ETCD: &Shape = &Shape { name: "etcd", options: "--etcd 3 --workers 0", hosts: 0, needs: &[] };
/// The fourth host is a spare.
const HOSTS: &Shape = &Shape { name: "hosts", options: "--etcd 3 --workers 0 --addons none", hosts: 4, needs: &[] };
const OLD: &Shape = &Shape {
    name: "old",
    options: "--etcd 1 --workers 2 --addons storage,metrics,network-policies,load-balancer --kubernetes 1.36 --etcd-version 3.6",
    hosts: 0,
    needs: &[ADDON_IMAGES, OLD_VERSIONS],
};

pub(crate) fn suite() -> Suite {
    Suite { parts: core::parts().into_iter().chain(extended::parts()).collect() }
}

/// The test that creates a shared cluster.
fn up(shape: &'static Shape, minutes: f64) -> Test {
    Test::new(format!("up::{}", shape.name), Place::Creates(shape), minutes, || creation::create(shape))
}

/// A test on a shared cluster.
fn on(shape: &'static Shape, minutes: f64, body: impl Fn(&Rig) + 'static) -> Test {
    named(name_of(&body), shape, minutes, body)
}

/// The same for a body that several tests have.
fn named(name: String, shape: &'static Shape, minutes: f64, body: impl Fn(&Rig) + 'static) -> Test {
    Test::new(name, Place::Shared(shape), minutes, move || body(&Rig::shared()))
}

/// A test that creates its own clusters, if it needs any.
fn alone(minutes: f64, body: impl Fn() + 'static) -> Test {
    Test::new(name_of(&body), Place::Empty, minutes, body)
}

/// A test that creates its own namespaces.
fn on_host(minutes: f64, body: impl Fn() + 'static) -> Test {
    Test::new(name_of(&body), Place::Host, minutes, body)
}

/// `module::function`
pub(crate) fn name_of<T>(function: &T) -> String {
    let path: Vec<&str> = std::any::type_name_of_val(function).split("::").collect();
    path[path.len() - 2..].join("::")
}
