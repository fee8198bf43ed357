//! The manual's table of Redis' settings.

use std::fs;

use raftcache::server::config::redis::rows_for_manual;

use crate::docs::{read, root};

const PAGE: &str = "src/docs/use/redis-conf.md";
const TABLE_HEAD: &str = "| setting | it is | meaning, reason or advice |\n|---|---|---|\n";

#[test]
fn the_table_of_redis_settings_is_that_of_the_node() {
    let rows = rows_for_manual();
    let page = read(PAGE);
    let (before, recorded) = page.split_once(TABLE_HEAD).unwrap();

    if std::env::var_os("RECORD").is_some() {
        fs::write(root().join(PAGE), [before, TABLE_HEAD, &rows].concat()).unwrap();
    } else {
        assert_eq!(recorded, rows, "if this is intended, run `make docs`");
    }
}
