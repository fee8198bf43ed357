"""Prints the licences of the crates that the programs are built from, each text once."""

import json
import subprocess
from collections import defaultdict
from pathlib import Path


def cargo(arguments: str) -> str:
    return subprocess.check_output(["cargo", *arguments.split(), "--locked"], text=True)


def texts_of(folder: Path) -> list[str]:
    names = ("LICEN", "COPYING", "COPYRIGHT", "NOTICE")
    files = [path for path in sorted(folder.rglob("*")) if path.name.upper().startswith(names)]
    texts = [path.read_text(errors="replace").strip() for path in files if path.is_file()]
    # The licence of Lua is the last comment of its header.
    headers = sorted(folder.glob("lua-5.1*/lua.h"))
    return texts + ["/*" + path.read_text().rsplit("/*", 1)[1] for path in headers]


tree = cargo("tree --edges normal,build --prefix none")
used = {tuple(line.split()[:2]) for line in tree.splitlines()}
packages = json.loads(cargo("metadata --format-version 1 --filter-platform host-tuple"))["packages"]
crates_by_text: dict[str, list[str]] = defaultdict(list)
for package in packages:
    if package["source"] and (package["name"], "v" + package["version"]) in used:
        texts = texts_of(Path(package["manifest_path"]).parent)
        for text in texts or ["These crates name their licence, but don't include its text."]:
            crates_by_text[text].append("{name} {version} ({license})".format(**package))
for text, crates in crates_by_text.items():
    print("=" * 80, *crates, "", text, "", sep="\n")
