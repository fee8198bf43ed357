//! A restored or recovered cluster requires the password of its node.

use super::disasters::shell;
use crate::support::processes::Cluster;

const RESTORE: &str = "rm -r node1 && cached restore f --data-dir node1";
const RECOVER: &str = "cached recover --unsafe-new-cluster --data-dir node1";

/// Sets a user in a cluster without a password, runs `command` on its stopped node, and starts that
/// with a password for `node_user`. Also returns what the command has printed.
fn bring_back(rules: &str, command: &str, node_user: &str) -> (Cluster, String) {
    let mut cluster = Cluster::one(&["--segment-bytes", "1mb"]);
    cluster.user().set("k", "v").unwrap();
    shell(&cluster, &format!("cachecli acl setuser {rules} && cachecli backup f"), 0);
    cluster.nodes[0].sigterm();

    let said = shell(&cluster, command, 0);
    let node = &mut cluster.nodes[0];
    node.start_with_variables(&[
        ("CACHED_USER", node_user),
        ("CACHED_PASSWORD", "the-new-password"),
    ]);
    node.wait_log("bootstrapped the new cluster");
    (cluster, said)
}

#[test]
fn the_password_is_required_if_only_other_users_were_changed() {
    for (command, node_user) in [(RESTORE, "default"), (RECOVER, "default"), (RESTORE, "app")] {
        let (cluster, said) = bring_back("app on '>old' '~*' +@read", command, node_user);
        assert!(said.contains("unless the first node is started with a password"), "{said}");
        cluster.nodes[0].wait_log("clients have to log in");
        let refusal = cluster.user().get("k").unwrap_err().to_string();
        assert!(refusal.contains("Authentication required"), "{refusal}");

        for login in
            ["CACHECLI_PASSWORD=the-new-password", "CACHECLI_USER=app CACHECLI_PASSWORD=old"]
        {
            assert_eq!(shell(&cluster, &format!("{login} cachecli get k"), 0), "v\n");
        }
    }
}

#[test]
fn a_changed_default_user_keeps_its_rules_and_gets_the_password_of_the_node() {
    for (command, rules) in [(RESTORE, "default nopass"), (RECOVER, "default -flushall")] {
        let (cluster, said) = bring_back(rules, command, "default");
        assert!(said.contains("can reach the keys at a node without a password"), "{said}");
        cluster.nodes[0].wait_log("clients have to log in");
        let refusal = cluster.user().get("k").unwrap_err().to_string();
        assert!(refusal.contains("Authentication required"), "{refusal}");

        let cli = "CACHECLI_PASSWORD=the-new-password cachecli";
        assert_eq!(shell(&cluster, &format!("{cli} get k"), 0), "v\n");
        let users = shell(&cluster, &format!("{cli} acl list"), 0);
        assert_eq!(users.contains("-flushall"), rules.contains("-flushall"), "{users}");
    }
}
