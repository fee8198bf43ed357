#!/usr/bin/env python3
"""Prints a Rust module that imports each public item of the library by each of its paths.

Run it in a checkout of a release, and keep its output in tests/compatibility/rust_api. Its
arguments go to cargo, as in `tools/public_items.py --no-default-features`.
"""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

# An item in the JSON output of rustdoc, and all items by their ids.
Item = dict[str, Any]
Index = dict[str, Item]


def document(cargo_arguments: list[str]) -> tuple[Index, Item]:
    """Runs rustdoc, and returns the items of the library and its root module."""
    command = ["cargo", "rustdoc", "--locked", "--lib", *cargo_arguments, "--"]
    command += ["-Zunstable-options", "--output-format=json", "--document-hidden-items"]
    # A stable compiler writes JSON only with this variable.
    subprocess.run(command, check=True, env={**os.environ, "RUSTC_BOOTSTRAP": "1"})

    target = Path(os.environ.get("CARGO_TARGET_DIR", "target"))
    crate = json.loads((target / "doc/raftcache.json").read_text())
    index: Index = crate["index"]
    return index, index[str(crate["root"])]


def exports(index: Index, module: Item) -> Iterator[tuple[str, Item | None]]:
    """Yields each name that a module exports, with its item unless another crate defines that."""
    for item_id in module["inner"]["module"]["items"]:
        item = index[str(item_id)]
        if item["visibility"] != "public":
            continue

        reexport = item["inner"].get("use")
        if reexport is None:
            yield item["name"], item
        elif reexport["is_glob"]:
            yield from exports(index, index[str(reexport["id"])])
        else:
            yield reexport["name"], index.get(str(reexport["id"]))


def print_imports(index: Index, module: Item, path: str) -> None:
    """Prints one import for this module, and one for each module below it."""
    exported = sorted(exports(index, module), key=lambda export: export[0])
    names = sorted({name for name, _ in exported})
    if names:
        print(f"use {path}::{{{', '.join(f'{name} as _' for name in names)}}};")

    for name, item in exported:
        if item is not None and "module" in item["inner"]:
            print_imports(index, item, f"{path}::{name}")


def main() -> None:
    index, root = document(sys.argv[1:])
    print("//! Each public path of a release. `tools/public_items.py` has written this file.\n")
    print('#![expect(unused_imports, reason = "the check is that these paths resolve")]\n')
    print_imports(index, root, "raftcache")


if __name__ == "__main__":
    main()
