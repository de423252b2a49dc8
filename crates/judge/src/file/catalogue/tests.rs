//! Tests the built-in drills, and finding and parsing drills.

use super::*;
use ktcw_fault::model::target::FaultTarget;
use std::collections::BTreeSet;

#[test]
fn all_built_in_drills_are_valid() {
    let all = built_in().expect("parses");
    for drill in &all {
        assert_eq!(problems(drill), Vec::<String>::new(), "{}", drill.name);
        assert!(!drill.story.is_empty() && !drill.title.is_empty(), "{}", drill.name);
    }
    let names: BTreeSet<&str> = all.iter().map(|d| d.name.as_str()).collect();
    let ids: BTreeSet<&str> = all.iter().map(|d| d.id.as_str()).collect();
    assert_eq!((names.len(), ids.len()), (all.len(), all.len()), "names and ids are unique");
    let documented = "leader-kill leader-stop move-leader leader-pause leader-freeze leader-power-off follower-kill rolling-restart quorum-loss \
                    blackout leader-flap isolate-leader isolate-follower split-all deaf-leader mute-leader bridge slow-link stalled-disk \
                    full-quota replace-member disaster-restore clock-skew apiserver-kill lease-holder-kill kubelet-stop worker-power-off \
                    control-plane-power-off cert-expiry";
    for name in documented.split_whitespace() {
        assert!(names.contains(name), "{name} is missing");
    }
}

/// With a shorter fault, the repair would end the gap within the limit, and the check would pass whatever the cluster does.
#[test]
fn faults_of_the_api_last_longer_than_the_allowed_gap() {
    use ktcw_fault::model::time_bounds::Timing;
    let slow = Timing { vip_ms: 5000, election_ms: 5000, latency_ms: 500, ..Timing::native() };
    let mut seen = 0;
    for drill in built_in().expect("parses") {
        // If every VM is off, the API can only recover after the repair.
        let Some(gap) = drill.expect.api_gap.as_ref().filter(|_| drill.target != Some(FaultTarget::Everything)) else { continue };
        seen += 1;
        for timing in [Timing { latency_ms: 100, ..Timing::native() }, slow.clone()] {
            assert!(
                drill.hold.as_ref().expect("a hold").of(&timing) >= gap.of(&timing),
                "{}: held for less than {gap}",
                drill.name
            );
        }
    }
    assert!(seen >= 3, "{seen}");
}

#[test]
fn drills_are_found_by_name_or_id_and_typos_get_suggestions() {
    assert_eq!(find("leader-kill").expect("there").id, "D01");
    assert_eq!(find("d01").expect("there").name, "leader-kill");
    let mut messages = Vec::new();
    for (slip, drill) in [
        ("kill-leader-now", Some("leader-kill")),
        ("leaderkill", Some("leader-kill")),
        ("quorumloss", Some("quorum-loss")),
        ("blackuot", Some("blackout")),
        ("xyzzy", None),
    ] {
        let error = find(slip).expect_err("not there");
        let CatalogueError::Unknown { near, .. } = &error else { panic!("{error}") };
        assert!(drill.map_or(near.is_empty(), |drill| near.contains(drill)), "{error}");
        messages.push(error.to_string());
    }
    insta::assert_snapshot!(messages.join("\n"));
    assert!(matches!(find("./nowhere.toml"), Err(CatalogueError::Unreadable { .. })));
}

#[test]
fn the_error_for_a_drill_file_lists_all_problems() {
    let text = toml::to_string(&find("bridge").expect("there")).expect("prints");
    assert_eq!(parse(&text).expect("reads its own print"), find("bridge").expect("there"));
    let wrong = text.replace("leader-and-follower", "leader").replace("\"bridge\"\nid", "\"My Bridge\"\nid");
    let error = parse(&wrong).expect_err("two problems");
    assert!(error.contains("target:") && error.contains("My Bridge"), "{error}");
    assert!(error.contains("leader-and-follower") && error.contains("two-followers"), "{error}");
    let typo = parse(&text.replace("hold", "hodl")).expect_err("unknown field");
    assert!(typo.contains("hodl"), "{typo}");
    let waived = parse(&text.replace("waive = []", "waive = [\"I1\"]")).expect_err("not waivable");
    assert!(waived.starts_with("expect.waive:"), "{waived}");
    insta::assert_snapshot!(format!("{waived}\n{error}"));
}

#[test]
fn the_error_for_a_reserved_name_suggests_another() {
    insta::assert_snapshot!(reserved("leader-kill").expect("reserved"));
}

#[test]
fn target_names_match_their_serialized_form() {
    for drill in built_in().expect("parses") {
        assert_eq!(serde_json::to_value(&drill.target).expect("a word"), drill.target.as_ref().expect("a target").as_str());
    }
    // No built-in drill uses it.
    assert_eq!(serde_json::to_value(FaultTarget::Minority).expect("a word"), FaultTarget::Minority.as_str());
}

#[test]
fn every_built_in_drill_matches_the_schema() {
    let schema = schema().to_value();
    let validator = jsonschema::validator_for(&schema).expect("a schema");
    for drill in built_in().expect("parses") {
        let value = serde_json::to_value(&drill).expect("prints");
        let errors: Vec<String> = validator.iter_errors(&value).map(|e| e.to_string()).collect();
        assert_eq!(errors, Vec::<String>::new(), "{}", drill.name);
    }
}

const WITH_PROBE: &str = "name = 'mine'\n[[probe]]\ncommand = 'true'\n";

fn read(text: &str) -> Result<Drill, CatalogueError> {
    let dir = tempfile::tempdir().expect("a directory");
    std::fs::write(dir.path().join("mine.toml"), text).expect("written");
    read_file(&dir.path().join("mine.toml"))
}

#[test]
fn a_drill_from_windows_has_the_same_commands() {
    let text = "name = 'mine'\n[[probe]]\ncommand = \"\"\"\ntest a != a\n\"\"\"\n";
    for saved in [text.to_owned(), format!("\u{feff}{}", text.replace('\n', "\r\n"))] {
        assert_eq!(read(&saved).expect("valid").commands(), ["test a != a\n"]);
    }
}

#[test]
fn paths_may_start_at_the_home_directory() {
    let setup =
        "[setup]\nmanifests = ['~/a.yaml', 'b.yaml']\ninstall = [{ chart = '~/db', release = 'db', values = ['~/c.yaml'] }]";
    let setup = read(&format!("{WITH_PROBE}{setup}")).expect("valid").setup.expect("a setup");
    let home = std::env::home_dir().expect("a home");
    assert_eq!(setup.manifests, [home.join("a.yaml"), "b.yaml".into()]);
    let chart = setup.charts().next().expect("a chart");
    assert_eq!(Path::new(&chart.reference), home.join("db"));
    assert_eq!(chart.values, [home.join("c.yaml")]);
}

#[test]
fn an_error_names_the_place_of_a_password_but_does_not_show_it() {
    for (rest, place) in [
        ("[setup]\ncommand = \"\"\"\nmysql -psesame -e \\G\n\"\"\"", "line 6, "),
        ("[[setup.install]]\nchart = '.'\nrelease = 'a'\nset = 'root=sesame'", "line 7, column 7: setup.install.set: "),
        ("[probe.headers]\nCookie = sesame", "line 5, "),
        ("[client]\ncommand = 'a'\nallow_outside = ['redis://me:sesame@db:1']", "client.allow_outside: "),
        ("[client]\ncommand = 'a'\nallow_outside = ['me:sesame@db:1']", "client.allow_outside: "),
    ] {
        let error = parse(&format!("{WITH_PROBE}{rest}")).expect_err(rest);
        assert!(error.starts_with(place) && !error.contains("sesame"), "{error}");
    }
}

fn with_steps(count: usize, hold: &str) -> Result<Drill, String> {
    let step = |at| format!("[[then]]\nat = '{at}s'\nfault.type = 'freeze'\ntarget.node = 'worker-0'\nhold = '{hold}'\n");
    parse(&(1..=count).map(step).fold(WITH_PROBE.to_owned(), |text, step| text + &step))
}

#[test]
fn the_number_of_steps_has_a_limit() {
    assert_eq!(with_steps(1000, "1s").expect("valid").then.len(), 1000);
    assert_eq!(with_steps(1001, "1s").expect_err("too many"), "then: 1001 steps are too many; accepted: up to 1000");
}

#[test]
fn only_the_first_overlaps_are_shown() {
    let error = with_steps(1000, "1h").expect_err("all overlap");
    assert_eq!(error.matches("it overlaps").count(), 20, "{error}");
    assert!(error.contains("then at 2 s: it overlaps with the fault at 1 s") && error.ends_with("first 20 are shown"), "{error}");
}
