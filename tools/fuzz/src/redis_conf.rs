//! A `redis.conf`. Its errors and warnings must not depend on the ends of its lines, on a byte order
//! mark, or on the password. `include` is refused, and the values of `bind` and `dir` aren't looked up.

use raftcache::server::config::redis::{check_isolated, rows_for_manual};

pub fn check(input: &[u8]) {
    let plain = [&b"requirepass first\n"[..], input].concat();

    let mut from_windows = Vec::from("\u{feff}requirepass second");
    for line in input.split(|&byte| byte == b'\n') {
        from_windows.extend_from_slice(b"\r\n");
        from_windows.extend_from_slice(line);
    }

    assert_eq!(check_isolated(&plain), check_isolated(&from_windows));
}

pub fn seeds() -> Vec<Vec<u8>> {
    let files = [
        "# A comment.\nport 7000\nrequirepass \"a\\x41\\n\"\nlogfile 'a b'\nsave 900 1\n",
        "maxmemory 2gb\nmaxmemory-policy allkeys-lru\nloglevel notice\nlog-format json\n",
        "port 0\ntls-port 7000\ntls-cert-file a\ntls-key-file b\ntls-auth-clients no\n",
        "client-output-buffer-limit pubsub 32mb 8mb 60\nnotify-keyspace-events KEA\n",
    ];
    let mut seeds = Vec::from(files.map(|file| file.as_bytes().to_vec()));

    // The table has the name of each setting between backticks.
    for name in rows_for_manual().split('`').skip(1).step_by(2) {
        seeds.push(format!("{name} 1\n").into_bytes());
    }
    seeds
}
