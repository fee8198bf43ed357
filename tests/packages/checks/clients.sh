#!/usr/bin/env bash
# Installs each client into a new project outside the checkout, by the command in the manual, and lets
# a program write a key with it. ONLY selects some languages.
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

# Runs the manual's command that begins with this program.
install_with() {
    local command
    command=$(grep -oP "\`\\K$1 [^\`]*CHECKOUT[^\`]*" "$checkout/src/docs/deploy.md")
    eval "${command//CHECKOUT/${checkout@Q}}" >/dev/null
}

check_python() {
    python3 -m venv environment
    PATH=$PWD/environment/bin:$PATH install_with pip
    environment/bin/python -c "from raftcache import Client; Client(['$address']).set('python', 'works')"
}

check_node() {
    local tools=$TARGET/linters/node/node_modules
    echo '{}' >package.json
    install_with npm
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
    install_with go
    cat >main.go <<END
package main

import "raftcache"

func main() {
	raftcache.New(raftcache.Options{}, "$address").Set(raftcache.K("go"), []byte("works"), raftcache.SetOptions{})
}
END
    go run .
}

check_rust() {
    cargo init --quiet --vcs none --name example
    cp "$checkout/Cargo.lock" .
    install_with cargo
    cargo add --quiet tokio
    cat >src/main.rs <<END
#[tokio::main(flavor = "current_thread")]
async fn main() {
    let mut client = raftcache::client::Client::new(["$address"]);
    client.set(raftcache::request::Key::new("rust"), "works".into()).await.unwrap();
}
END
    cargo run --quiet --target-dir "$TARGET/clients/rust-alone"
    if cargo tree | grep mlua; then return 1; fi
}

for language in ${ONLY:-python node go rust}; do
    mkdir "$work/$language"
    cd "$work/$language"
    "check_$language"
    [[ $(cli get "$language") == works ]]
    echo "The client for $language can be installed, and works."
done
