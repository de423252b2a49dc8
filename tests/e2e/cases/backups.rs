//! A backup outlives its cluster. The import has only the file, and uses another name and subnet, as on another host.

use crate::support::rig::{Rig, step};
use crate::support::shop::{self, Shop};
use ktcw_engine::Reason;

pub(crate) fn an_application_moves_to_a_new_cluster(old: &Rig) {
    let new = Rig::native("new");
    old.run(&["image", "load", &shop::archive()]).exits(0);
    old.run(&["kubectl", "create", "secret", "generic", "pin", "--from-literal=pin=123"]).exits(0);
    let mut shop = Shop::deploy(old);
    shop.order(5);

    let place = tempfile::tempdir().expect("a directory");
    let [file, right, wrong] = ["shop.backup", "right", "wrong"].map(|name| place.path().join(name).display().to_string());
    std::fs::write(&right, "sesame\n").expect("written");
    std::fs::write(&wrong, "barley\n").expect("written");
    let export = ["snapshot", "export", &file, "--passphrase-file", &right];
    let exported = old.run(&export).exits(0);
    step(&format!("{} in {:.1} s", exported.out.trim(), exported.took.as_secs_f64()));
    old.refuses(&export, Reason::AlreadyExists).exits(2);
    // The database works again after it was frozen.
    let saved = shop.has_all_orders();
    shop.order(1);
    let mut import = vec!["snapshot", "import", &file, "--passphrase-file", &right, "--subnet", "192.168.66.0/24"];
    import.extend(new.accel().iter().map(String::as_str));
    old.refuses(&import, Reason::AlreadyExists).exits(2).mentions(&format!("down -c {}", old.cluster));
    old.run(&["down", "--yes"]).exits(0);

    new.refuses(&["snapshot", "import", &file, "--passphrase-file", &wrong], Reason::WrongPassphrase).exits(2);
    assert!(!new.dir().exists());
    for moment in ["start controller-0", "restoring the data on every member"] {
        new.killed_at(&import, moment);
        new.refuses(&["up"], Reason::Unfinished).exits(1).mentions("snapshot import FILE");
    }
    new.run(&import).exits(0);
    assert_eq!(new.run(&["kubectl", "get", "secret", "pin", "-o", "jsonpath={.data.pin}"]).exits(0).out, "MTIz");
    shop.url = new.run(&["open", "web"]).exits(0).out.trim().to_owned();
    assert_eq!(shop.url, "http://192.168.66.201:80/");
    shop.acknowledged = saved.clone();
    assert_eq!(shop.has_all_orders(), saved);
    shop.order(1);
}
