//! A backup whose restore brings back every write, so that only a read before the restore can prove the loss.

use crate::support::application::{Application, reasons};
use crate::support::rig::Rig;
use ktcw_judge::verdict::DrillOutcome::{Invalid, Pass};

/// Passes the requests on, and keeps each written value in the file `archive`, as an archive of logs would.
const ARCHIVER: &str = r#"
import json, sys
for line in sys.stdin:
    request = json.loads(line)
    if request["op"] == "add":
        with open("archive", "a") as archive:
            print(request["value"], file=archive)
    print(line, end="", flush=True)
"#;

/// Adds the archive to every read, as if the data had survived outside the claim.
const SURVIVOR: &str = r#"
import json, sys
for line in sys.stdin:
    reply = json.loads(line)
    if "values" in reply:
        reply["values"] = sorted({*reply["values"], *map(int, open("archive"))})
    print(json.dumps(reply), flush=True)
"#;

fn application<'a>(rig: &'a Rig, name: &str) -> Application<'a> {
    let application = Application::with_claims(rig, name, 1, "serve");
    for (file, text) in [("archiver.py", ARCHIVER), ("survivor.py", SURVIVOR), ("archive", "")] {
        std::fs::write(application.directory.path().join(file), text).expect("written");
    }
    application
}

fn drill(restore: &str, client: &str) -> String {
    format!(
        "load.interval_ms = 200\nprobe = [{{ tcp = 'db:80' }}]\nclient = {{ command = '{client}', settle = '2 s' }}
        backup = {{ take = 'true', restore = '{restore}', continuous = true }}"
    )
}

pub(crate) fn a_restore_passes_only_if_the_data_was_gone(rig: &Rig) {
    let client = "python3 archiver.py | python3 client.py";
    let replay = r#"kubectl exec -i db-0 -- sh -c "cat >>/data/values" <archive"#;
    application(rig, "replayed").gets(Pass, &drill(replay, client));
    let report = application(rig, "survived").gets(Invalid, &drill("true", &format!("{client} | python3 survivor.py")));
    assert_eq!(reasons(&report).len(), 1);
    assert!(report.judgement.reasons[0].contains("before the restore"), "{:?}", report.judgement.reasons);
}
