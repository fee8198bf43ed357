#!/usr/bin/env bash
# Installs each client into a new project outside the checkout, by the commands in its README, and runs
# the example there. ONLY selects some languages.
set -euo pipefail
checkout=$PWD
work=$(mktemp -d "${TMPDIR:-/tmp}/raftcache-clients.XXXXXX")
NODES=1 HOST=127.0.0.1 PORT_BASE=1 PEER_BASE=2 DATA=$work/data CACHED=cached CACHECLI=cachecli
source tools/nodes.sh
trap 'stop_everything; rm -rf "$work"' EXIT
find_ports
start_node 1 >"$work/log"
wait_for "the node" all_ready
address=$(client_address 1)

# Prints the block of code in the client's README that is marked with this name.
block() {
    awk -v start='```'"$1" '$0 == "```" { inside = 0 } inside; $0 == start { inside = 1 }' \
        "$checkout/tools/clients/$language/README.md" | sed "s/127\.0\.0\.1:300[1-3]/$address/g"
}

install_client() {
    local commands
    commands=$(block sh)
    eval "${commands//CHECKOUT/${checkout@Q}}" >/dev/null
}

check_python() {
    python3 -m venv environment
    PATH=$PWD/environment/bin:$PATH install_client
    block python >example.py
    environment/bin/python example.py >printed
}

check_node() {
    local tools=$TARGET/linters/node/node_modules
    echo '{}' >package.json
    install_client
    block js >example.mjs
    node example.mjs >printed

    cat >main.mts <<END
import { Client, CacheError, request } from 'raftcache';
const cache = new Client(['$address'], { session: true });
const [count, item] = await cache.pipeline([request.incr('count'), request.get('count')]);
if (item instanceof CacheError || count !== 1n || item?.value.toString() !== '1') throw new Error('wrong');
// @ts-expect-error: A value is a string or bytes.
const unused = () => cache.set('node', 1);
await cache.set('node', 'works', { ttlMs: 3_600_000 });
cache.close();
END
    # The compiler refuses these lines if the module has a name that the types lack.
    node --input-type=module >>main.mts <<'END'
import * as all from 'raftcache';
const methods = Object.getOwnPropertyNames(all.Client.prototype);
console.log(`import * as all from 'raftcache';`, ...Object.keys(all).map((name) => `all.${name};`));
console.log(...Object.keys(all.request).map((name) => `request.${name};`), ...methods.map((name) => `cache.${name};`));
END
    "$tools/.bin/tsc" --strict --target es2022 --module nodenext --typeRoots "$tools/@types" main.mts
    node main.mjs
}

check_go() {
    export GOTOOLCHAIN=local GOPROXY=off
    go mod init example 2>/dev/null
    install_client
    block go >main.go
    go run . >printed
}

check_rust() {
    cargo init --quiet --vcs none --name example
    cp "$checkout/Cargo.lock" .
    install_client
    block rust >src/main.rs
    cargo run --quiet --target-dir "$TARGET/clients/rust-alone" >printed
    if cargo tree | grep mlua; then return 1; fi
}

for language in ${ONLY:-python node go rust}; do
    mkdir "$work/$language"
    cd "$work/$language"
    "check_$language"
    [[ $(<printed) == 'hello, visitor 1' && $(cli hget user:1 name) == Ada ]]
    cli flushall >/dev/null
    echo "The client for $language can be installed, and works."
done
