//! An interrupted import is completed without overwriting what clients have written.

use std::fs::{self, File};

use super::{Import, import, node, save, server, url};
use crate::differential::{REDIS_8, ask};
use crate::export::{numbered, run};

#[test]
fn only_the_same_file_with_the_same_options_completes_an_import_without_replace() {
    let Some((theirs, mut client)) = server(REDIS_8, &[]) else { return };
    let (cluster, address, mut ours) = node(&[]);
    let path = |name| cluster.dir.path().join(name).display().to_string();
    fs::copy(save(&mut client), path("other")).unwrap();
    run(&mut client, &format!("MSET balance old {}", numbered(999, |i| format!("key{i} v"))));
    let whole = fs::read(save(&mut client)).unwrap();
    fs::write(path("whole"), &whole).unwrap();
    fs::write(path("half"), &whole[..whole.len() / 2]).unwrap();

    Import::start(&address, &["-"], File::open(path("half")).unwrap()).ends(1, &["were written"]);
    run(&mut ours, "SET balance new");

    let choices = ["--finish", "With --replace, that overwrites", "Without it, they stay"];
    import(&address, &[&url(&theirs)]).ends(4, &choices);
    import(&address, &[&path("other")]).ends(4, &choices);
    import(&address, &[&path("whole"), "--match", "key1"]).ends(4, &choices);

    import(&address, &[&path("whole")]).ends(4, &["repeats an unfinished import", "imported"]);
    assert_eq!(ask(&mut ours, "DBSIZE").integer(), Some(1000));
    assert_eq!(ask(&mut ours, "GET balance").text(), "$new");
    import(&address, &["--finish"]).ends(0, &["no import was unfinished"]);
}
