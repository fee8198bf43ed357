//! The clock of the tool's machine decides nothing.

use super::{save, server, url};
use crate::differential::{REDIS_8, ask, follower};
use crate::export::run;
use crate::support::processes::{cachecli_command, command_for};
use crate::support::resp_client::RespClient;
use crate::support::tools::find;

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "it preloads a library in the way of Linux")]
fn a_wrong_clock_of_the_tool_changes_no_expiry_time() {
    let Some(faketime) = find("faketime") else { return };
    let Some((theirs, mut client)) = server(REDIS_8, &[]) else { return };
    let (_cluster, address) = follower();
    let ours = &mut RespClient::to(&address);
    run(&mut client, "SET k v EX 1800; HSETEX h EX 1800 FIELDS 1 f v");
    run(&mut client, "ACL SETUSER scanner on >secret ~* +@all -sync -psync");
    let scanned = format!("redis://scanner:secret@{}", theirs.address);
    let file = save(&mut client).display().to_string();

    for source in [url(&theirs), scanned, file] {
        for offset in ["+1h", "-1h"] {
            let import = |flags: &[&str], expected: &str| {
                let mut command = command_for(&faketime);
                command.env("FAKETIME_DONT_FAKE_MONOTONIC", "1").args(["-f", offset]);
                command.arg(cachecli_command().get_program());
                command.args(["--addr", &address, "import", &source]).args(flags);
                let output = command.output().unwrap();
                let said = String::from_utf8_lossy(&output.stdout);
                assert!(said.contains(expected), "{source}, {offset}: {output:?}");
            };

            import(&["--verify"], "0 keys are equal, 2 differ");
            import(&[], "imported 2 keys");
            assert!(
                matches!(ask(ours, "TTL k").integer(), Some(1500..=1801)),
                "{source}, {offset}"
            );
            import(&["--verify"], "2 keys are equal, 0 differ");
            run(ours, "FLUSHALL");
        }
    }
}
